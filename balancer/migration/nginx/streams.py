"""Converts the servers in the `stream` block of nginx into listeners for TCP and UDP."""

from typing import Any, Final

from balancer.migration.logins import close
from balancer.migration.names import unique
from balancer.migration.nginx.access import certificates, client_certificates, networks
from balancer.migration.nginx.blocks import Directive, Scope, host_and_port, whole_number
from balancer.migration.nginx.clients import min_version
from balancer.migration.nginx.conditions import hosts
from balancer.migration.nginx.directives import STREAM, closing, dismiss, note_omissions, why_closed
from balancer.migration.nginx.pools import Target, Upstreams, target, timeouts
from balancer.migration.nginx.text import Context
from balancer.migration.nginx.udp import NOTES, forwarding
from balancer.migration.plan import Listener, Loss, Place, accept_proxy_protocol
from balancer.migration.units import duration, present, seconds
from balancer.migration.words import flag, use

_SERVER_NAME: Final = "$ssl_preread_server_name"
_CLIENT: Final = ("$binary_remote_addr", "$remote_addr")
_USUAL_IDLE: Final = 3600  # the default of `tunnel_idle`, in seconds


def read_streams(stream: Scope, context: Context) -> None:
    """Add a listener for each server in the block `stream`."""
    upstreams, of_udp = Upstreams(stream), Upstreams(stream)  # the two protocols need different settings of a pool
    maps = {each.args[1]: each for each in stream.own("map") if len(each.args) > 1}
    for block in stream.own("server"):
        scope = Scope(block.block or [], stream)
        to = scope.one("proxy_pass")
        listens = [each for each in scope.own("listen") if each.args]
        if to is None or not to.args:
            continue
        for_udp = [each for each in listens if flag(each.args, "udp")]
        listens = [each for each in listens if "udp" not in each.args]
        if listens and (tcp := _destination(to, maps, scope, context, upstreams)) is not None:
            block.is_read = True
            context.plan.streams.append(_listener(block, listens, scope, tcp, context))
        if for_udp:
            _add_udp(block, for_udp, scope, context, of_udp)
    dismiss([each for each in stream.directives if each.block is None])
    note_omissions(stream.directives, context.plan, STREAM)


def _listener(
    block: Directive, listens: list[Directive], scope: Scope, tcp: dict[str, Any], context: Context
) -> Listener:
    name = tcp.get("pool") or next(iter(tcp["server_names"].values()))
    words = [word for each in listens for word in each.args[1:]]
    secure = bool(flag(words, "ssl"))
    if secure and (protocols := [use(name) for each in scope.all("ssl_alpn") for name in each.args]):
        tcp = {**tcp, "alpn": protocols}
    listener = Listener(
        name=unique(str(name), [each.name for each in context.plan.streams]),
        bind=_addresses(listens),
        secure=secure,
        place=block.place,
        settings={"tcp": tcp["pool"] if list(tcp) == ["pool"] else tcp},
    )
    if listener.secure:
        listener.certificates += certificates(scope, context, block.place)
        listener.tls.update(client_certificates(scope, context) | min_version(scope))
    dismiss(scope.own("set_real_ip_from", "ssl_preread"))
    if flag(words, "proxy_protocol"):
        accept_proxy_protocol(listener, [use(each.args[0]) for each in scope.all("set_real_ip_from") if each.args])
    listener.settings |= present(limits=_limits(scope))
    _restrict(listener, scope, context)
    return listener


def _add_udp(block: Directive, listens: list[Directive], scope: Scope, context: Context, upstreams: Upstreams) -> None:
    to, bind = scope.all("proxy_pass")[0], _addresses(listens)
    found = target(use(to.args[0]))
    if found is None:
        context.plan.omit(to.place, "variables cannot choose the pool for UDP; write a listener for each", Loss.BROKEN)
        return
    block.is_read = True
    pool = upstreams.pool(found, context, to.place, scope=scope)
    udp = forwarding(pool, bind, scope, context.plan)
    name = unique(pool, [each.name for each in context.plan.streams])
    notes = [note] if (note := NOTES.get(udp.get("mode", "session"))) else []
    context.plan.streams.append(listener := Listener(name, bind, settings={"udp": udp}, place=block.place, notes=notes))
    _restrict(listener, scope, context)


def _addresses(listens: list[Directive]) -> list[str]:
    addresses = [host_and_port(use(each.args[0])) for each in listens]
    return [f"{host}:{port}" if port else host for host, port in addresses]


def _restrict(listener: Listener, scope: Scope, context: Context) -> None:
    """Add `allow` and `deny`. Close the listener if a rule for its clients has no counterpart."""
    found = networks(scope)
    listener.settings.update({"deny": ["all"]} if found is None else found)
    for each in closing(scope, STREAM):
        if each.args[:1] != ["off"]:
            close(listener, each.place, why_closed(each, STREAM), context.plan)


def _limits(scope: Scope) -> dict[str, int]:
    """Translate a `limit_conn` that counts the connections of each client."""
    zones = [each.args for each in scope.all("limit_conn_zone") if len(each.args) == 2]
    by_client = [zone.removeprefix("zone=").partition(":")[0] for key, zone in zones if key in _CLIENT]
    for each in scope.all("limit_conn"):
        each.is_read = True
        if len(each.args) == 2 and each.args[0] in by_client and (count := whole_number(each.args[1])):
            use(*each.args)
            return {"max_connections_per_client": count}
    return {}


def _destination(
    to: Directive, maps: dict[str, Directive], scope: Scope, context: Context, upstreams: Upstreams
) -> dict[str, Any] | None:
    """Return the key `tcp` of the listener. Return None if a value other than the server name chooses the backend."""
    table = maps.get(use(to.args[0]))
    entries = [Directive("default", to.args, to.place)]
    if table is not None and table.args[0] == _SERVER_NAME:
        entries = [each for each in table.block or () if each.args]
        scope.is_on("ssl_preread")
    elif "$" in to.args[0]:
        context.plan.omit(
            to.place, "only the server name of a TLS client can choose the pool; write `server_names`", Loss.TASK
        )
        return None
    names: dict[str, str] = {}
    made: dict[str, Any] = {}
    for each in entries:
        if (each.name, each.args) == ("default", [""]):  # unknown names are rejected
            continue
        found = target(each.args[0])
        if found is None or each.name.startswith("~"):
            advice = "patterns and variables cannot choose a pool; list the names, such as *.example.com"
            context.plan.omit(each.place, advice, Loss.BROKEN)
        elif each.name == "default":
            made["pool"] = _pool(found, each.place, scope, context, upstreams)
        else:
            names |= dict.fromkeys(hosts([each.name]).hosts, _pool(found, each.place, scope, context, upstreams))
    return {**made, **({"server_names": names} if names else {})} or None


def _pool(to: Target, place: Place, scope: Scope, context: Context, upstreams: Upstreams) -> str:
    to.scheme = "https" if scope.is_on("proxy_ssl") else "http"
    name = upstreams.pool(to, context, place, scope=scope)
    upstreams.configure(name, scope, scope.all("proxy_pass")[0], context.plan, tcp=True)
    settings = context.plan.pools[name].settings
    settings |= present(timeouts=timeouts(scope, "proxy", context.plan))
    idle = scope.parsed("proxy_timeout", seconds)
    if idle and idle != _USUAL_IDLE:
        settings["tunnel_idle"] = duration(idle, most=2592000)
    elif not idle:
        context.plan.remark("nginx closes quiet TCP connections after 10 minutes. Here `tunnel_idle` is an hour.")
    if scope.is_on("proxy_protocol"):
        settings["proxy_protocol"] = "v1"
    return name
