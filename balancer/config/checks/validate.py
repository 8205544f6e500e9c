"""Checks of settings that must fit together, after the schema has checked each value.

The checks run on the valid parts of a file, so that one run finds all problems. References are checked against all
names in the file, so a pool with an error still counts as existing.
"""

import ipaddress
from collections.abc import Callable, Iterable, Iterator
from functools import wraps
from typing import Final, NamedTuple

from balancer.config import model
from balancer.config.checks.access import check_access
from balancer.config.checks.access_log import check_access_logs
from balancer.config.checks.acme import check_acme, without_certificates
from balancer.config.checks.cache import check_cache
from balancer.config.checks.claims import check_claims
from balancer.config.checks.compression import check_compression
from balancer.config.checks.containers import check_containers
from balancer.config.checks.coordination import check_coordination, check_registered, member_binds
from balancer.config.checks.cors import cors
from balancer.config.checks.errors import check_error_pages
from balancer.config.checks.floating import check_floating
from balancer.config.checks.forward_auth import check_forward_auth
from balancer.config.checks.functions import check_functions
from balancer.config.checks.headers import edits, hosts
from balancer.config.checks.http3 import check_http3
from balancer.config.checks.match import check_conditions
from balancer.config.checks.pools import check_former_pools, check_grpc_health, check_pool, check_scripts
from balancer.config.checks.proxy_protocol import check_proxy_protocol
from balancer.config.checks.rate_limits import check_rate_limits
from balancer.config.checks.routes import check_routes
from balancer.config.checks.scopes import Check, Scope
from balancer.config.checks.sticky import check_sticky
from balancer.config.checks.tables import check_tables
from balancer.config.checks.tcp import check_tcp
from balancer.config.checks.tokens import check_tokens, has_oidc
from balancer.config.checks.udp import check_udp
from balancer.config.checks.verified_user import check_verified_user
from balancer.config.convert import plain_bind
from balancer.config.reading.habits import PROTOCOL_KEYS
from balancer.config.reading.source import KEY, Path, Source
from balancer.config.schema import addresses
from balancer.config.schema.fields import located
from balancer.config.schema.file import File
from balancer.config.schema.listeners import BindForm, Listener, ListenerTls
from balancer.config.schema.scalars import shown
from balancer.config.schema.suggestions import did_you_mean
from balancer.config.schema.tcp_pools import http_pools, tcp_pools, udp_pools
from balancer.errors import Problem

type Run = Callable[[File, Source, str], Iterable[Problem]]
"""Gets the file, its source, and the directory for relative paths."""


def check(file: File, source: Source, base: str) -> list[Problem]:
    """Run CHECKS, which are at the end of this module."""
    return [problem for each in CHECKS for problem in each.run(file, source, base)]


def _listeners(file: File, source: Source) -> Iterator[Problem]:
    for name, listener in file.listeners.items():
        yield from _listener(name, listener, source)


def _pools(file: File, source: Source, base: str) -> Iterator[Problem]:
    for name, pool in file.pools.items():
        yield from check_pool(name, pool, source, base)


def _coordination(file: File, source: Source) -> Iterator[Problem]:
    return check_coordination(file.coordination, source)


def _whole(file: File, source: Source) -> Iterator[Problem]:
    if not _is_only_member(file, source) and not source.awaits_shared:
        yield from _traffic(file, source)
    if not file.admin.bind:
        yield source.problem(("admin", "bind"), "needs an address, such as 127.0.0.1:9901")
    if file.metrics is not None and not file.metrics.bind:
        yield source.problem(("metrics", "bind"), "needs an address, such as 0.0.0.0:9910")
    if file.notify is not None and not source.damaged(("notify",)):
        if file.notify.url is None and file.notify.url_file is None:
            example = "write, for example, url: https://chat.example.com/hooks/KEY"
            yield source.problem(("notify",), f"is missing: the webhook; {example}", missing="url")
        elif file.notify.url is not None and file.notify.url_file is not None:
            yield source.problem(("notify", "url_file"), "url is set too; remove one of the two")
    sections = ("admin",), ("coordination", "embedded"), ("coordination", "etcd")
    has_token = any(source.given((*section, "token_file")) for section in sections)
    if file.admin.read_token_file is not None and not has_token:
        yield source.problem(
            ("admin", "read_token_file"), "needs token_file as well, with another token for commands that make changes"
        )
    elif not has_token:
        for bind in file.admin.bind:
            if bind.address is None or ipaddress.ip_address(addresses.bind_address(bind.address)[0]).is_loopback:
                continue
            yield source.problem(
                ("admin", "bind"),
                f"{bind.address} can be reached from other machines, so token_file is required; add it, "
                'or bind to 127.0.0.1. For Prometheus and probes, metrics: {bind: "0.0.0.0:9910"} is enough',
            )


def _is_only_member(file: File, source: Source) -> bool:
    traffic = any(source.given((section,)) for section in ("routes", "pools", "containers"))
    listens = bool(file.listeners) or (source.given(("listeners",)) and source.damaged(("listeners",)))
    return source.given(("coordination", "embedded")) and not listens and not traffic


def _is_udp(listener: str, source: Source) -> bool:
    """This also holds if the section has an error, and so is missing in the model."""
    return source.given(("listeners", listener, "udp"))


def _traffic(file: File, source: Source) -> Iterator[Problem]:
    if not source.given(("listeners",)):
        yield source.problem(
            (),
            "is missing: addresses to listen on, by name; write, for example, "
            'listeners: {web: {bind: "0.0.0.0:8080", pool: app}}; '
            "a file that another one includes is checked with that one",
            missing="listeners",
        )
    elif not file.listeners and not source.damaged(("listeners",)):
        yield source.problem(("listeners",), 'is empty; write at least one, such as web: {bind: "0.0.0.0:8080"}')
    names = source.names(("listeners",))
    in_need = [name for name in names if _needs_routes(name, source)]
    needed = (bool(in_need) or not names) and not source.given(("containers",))
    if needed and not source.given(("routes",)):
        yield from (_without_pool(name, source) for name in _not_redirecting(in_need, source) or in_need)
    elif needed and not file.routes and not source.damaged(("routes",)):
        yield source.problem(("routes",), "is empty; write at least one, such as - {name: everything, pool: web}")
    elif needed and not source.damaged(("routes",)):
        for name in _not_redirecting(in_need, source):
            listener = file.listeners.get(name)
            if listener is not None and listener.routes is None and listener.served is not None and not listener.served:
                yield _without_pool(name, source)


def _needs_routes(listener: str, source: Source) -> bool:
    """This is not so if the listener names its pool, or has an unknown key whose hint says how to name it."""
    keys = source.names(("listeners", listener))
    return bool(keys) and {"pool", "tcp", "udp", "pools", "backends", "servers", *PROTOCOL_KEYS}.isdisjoint(keys)


def _not_redirecting(listeners: list[str], source: Source) -> list[str]:
    """A key that the schema has refused, such as `redirect`, also counts as a redirect."""
    return [name for name in listeners if not any("redirect" in key for key in source.names(("listeners", name)))]


def _without_pool(listener: str, source: Source) -> Problem:
    pool = next(iter(source.names(("pools",))), "app")
    message = f"is missing: where requests go; write, for example, pool: {pool}, or give the file `routes`"
    return source.problem(("listeners", listener), message, missing="pool")


# A mark describes an occupied address, for finding conflicts. It is ("address", IP address, port) or ("path", path, 0).
# For 0.0.0.0 and [::], it is ("every", IP version, port). ("some", IP version, port) means that at least one address of
# this version is occupied.
type _Mark = tuple[str, str, int]


class _Claim(NamedTuple):
    """The owner of an address, and the position of this address in the file."""

    owner: str
    path: Path
    udp: bool = False


def _binds(file: File, source: Source, base: str) -> Iterator[Problem]:
    """Check that each address is complete and used only once. 0.0.0.0 includes all IPv4 addresses."""
    forms = [
        (form, _Claim(f"listener {name}", ("listeners", name, "bind", index), _is_udp(name, source)))
        for name, listener in file.listeners.items()
        for index, form in enumerate(listener.bind)
    ]
    forms += [
        (BindForm(address=form.address), _Claim(f"HTTP/3 of listener {name}", ("listeners", name, "http3"), udp=True))
        for name, listener in file.listeners.items()
        for form in listener.bind
        if listener.http3 is not None and listener.is_http and form.address is not None
    ]
    if file.metrics is not None:
        forms += [(form, _Claim("the metrics port", ("metrics", "bind"))) for form in file.metrics.bind]
    forms += [(form, _Claim("the admin API", ("admin", "bind"))) for form in file.admin.bind]
    for address, what, path in member_binds(file.coordination):
        forms.append((BindForm(address=address), _Claim(what, path)))
    by_protocol: dict[bool, dict[_Mark, _Claim]] = {False: {}, True: {}}
    for form, claim in forms:
        taken = by_protocol[claim.udp]
        wrong = list(_bind_form(form, claim.path, source, base))
        yield from wrong
        if wrong or (form.address is None and form.path is None):
            continue
        bind = plain_bind(form, base)
        takes, clashes = _taken_by(bind)
        other = next((taken[mark] for mark in clashes if mark in taken), None)
        if other is None:
            taken.update((mark, claim) for mark in takes if mark not in taken)
            continue
        yield _taken_twice(bind, claim, other, source)


def _taken_twice(bind: model.Bind, claim: _Claim, other: _Claim, source: Source) -> Problem:
    if claim.path != ("admin", "bind") or source.given(claim.path):
        line = source.line(other.path, seen_from=claim.path)
        message = f"{bind.text} is already bound by {other.owner} in {line}; use another port or address"
        return source.problem(claim.path, message)
    return source.problem(
        other.path, f"{bind.text} is where the admin API listens by default; use another port, or set admin.bind"
    )


def _bind_form(form: BindForm, path: Path, source: Source, base: str) -> Iterator[Problem]:
    if form.address is not None and form.path is not None:
        yield source.problem(path, "has both address and path; write one of the two for each entry")
    elif form.path is not None:
        try:
            addresses.unix_path(located(form.path, base))
        except ValueError as error:
            yield source.problem(path, str(error))
    elif form.mode is not None:
        yield source.problem((*path, "mode"), "mode is for Unix sockets; remove it")
    elif form.address is None and not source.damaged(path):
        yield source.problem(path, "has no address; write address: host:port or path: /a/socket")


def _taken_by(bind: model.Bind) -> tuple[list[_Mark], list[_Mark]]:
    """Return the marks that `bind` occupies, and the marks that must be free. 0.0.0.0 occupies all IPv4 addresses."""
    if bind.path:
        return [("path", bind.path, 0)], [("path", bind.path, 0)]
    if bind.port == 0:
        return [], []  # port 0 means any free port, so there is no conflict
    address = ipaddress.ip_address(bind.host)
    own = ("address", bind.host, bind.port)
    every = ("every", str(address.version), bind.port)
    some = ("some", str(address.version), bind.port)
    if address.is_unspecified:
        return [every, some], [some]
    return [own, some], [own, every]


def _listener(name: str, listener: Listener, source: Source) -> Iterator[Problem]:
    place: Path = ("listeners", name)
    if not listener.bind and not source.damaged((*place, "bind")):
        yield source.problem((*place, "bind"), "is empty; write at least one address, such as 0.0.0.0:8080")
    if listener.tls is not None:
        yield from _listener_tls(listener.tls, (*place, "tls"), source)
    if listener.pool is not None and listener.redirects_the_rest:
        message = "has no effect, because redirect_to_https answers these requests; remove one of the two"
        yield source.problem((*place, "pool"), message, warning=True)
    limits = listener.limits
    if limits.uri_bytes > limits.head_bytes and source.given((*place, "limits", "uri_bytes")):
        yield source.problem(
            (*place, "limits", "uri_bytes"),
            "is above head_bytes, so it is never reached; make it smaller",
            warning=True,
        )
    yield from _unix_peers(listener, place, source)
    yield from _trusted_for(listener, (*place, "trusted_for"), source)
    yield from edits(listener.headers, (*place, "headers"), source)
    yield from cors(listener, place, source)


def _trusted_for(listener: Listener, place: Path, source: Source) -> Iterator[Problem]:
    if not source.given(place) or source.damaged(place) or not listener.is_http:
        return
    if "address" not in listener.trusted_for:
        yield source.problem(place, "a trusted proxy always reports the client's address; add address")


def _unix_peers(listener: Listener, place: Path, source: Source) -> Iterator[Problem]:
    """Warn about keys that need the address of a client. Clients of Unix sockets have no address."""
    if any(form.path is None for form in listener.bind) or not listener.bind or "unix" in listener.trusted_proxies:
        return
    if listener.trusted_proxies:
        yield source.problem(
            (*place, "trusted_proxies"),
            "no proxy is trusted here: peers on Unix sockets belong to no network; add unix, which means all of them",
            warning=not listener.deny,  # without addresses, no ban would apply
        )
    elif listener.limits.max_connections_per_client is not None:
        yield source.problem(
            (*place, "limits", "max_connections_per_client"),
            "has no effect: peers on Unix sockets have no address; if a proxy connects there, add "
            "trusted_proxies: [unix], otherwise remove this",
            warning=True,
        )


def _redirects(file: File, source: Source) -> Iterator[Problem]:
    """Warn about `redirect_to_https` if no listener speaks https at its port, or if all clients use https already."""
    addresses = [bind.address for each in file.listeners.values() if each.tls is not None for bind in each.bind]
    ports = [int(address.rpartition(":")[2]) for address in addresses if address]
    speaks_https = any(listener.tls is not None for listener in file.listeners.values())
    for name, listener in file.listeners.items():
        place: Path = ("listeners", name, "redirect_to_https")
        if listener.redirect_to_https is None or listener.trusted_proxies or source.damaged(("listeners",)):
            continue
        if listener.tls is not None:
            yield source.problem(place, "has no effect: every request here comes by https; remove it", warning=True)
        elif not speaks_https:
            yield source.problem(
                place,
                "no listener speaks https; add one with tls. If a proxy in front speaks https, name it in "
                "trusted_proxies, because its clients would be redirected without end",
                warning=True,
            )
        elif ports and 0 not in ports and listener.redirect_to_https not in ports:
            yield source.problem(
                place,
                f"it leads to port {listener.redirect_to_https}, where no listener speaks https; write "
                f"redirect_to_https: {ports[0]}, unless a container or firewall maps that port",
                warning=True,
            )


def _listener_tls(tls: ListenerTls, place: Path, source: Source) -> Iterator[Problem]:
    if not tls.certificates and tls.acme is None and not source.damaged((*place, "certificates")):
        yield from without_certificates(place, source)
    if source.given((*place, "client_auth")) and not source.given((*place, "client_ca")):
        yield source.problem(
            (*place, "client_auth"), "has no effect without client_ca; add client_ca, or remove client_auth"
        )


def _routes_of_listeners(file: File, source: Source) -> Iterator[Problem]:
    order = {name: index for index, name in reversed(list(enumerate(source.names_under(("routes",), "name"))))}
    for name, listener in file.listeners.items():
        if listener.routes is not None:
            yield from _listener_routes(listener.routes, order, ("listeners", name, "routes"), source)


def _listener_routes(routes: list[str], order: dict[str, int], place: Path, source: Source) -> Iterator[Problem]:
    has_pool = source.given((*place[:-1], "pool"))
    if not routes and not has_pool and not source.damaged(place):
        yield source.problem(place, "is empty, so every request would get 404; remove the key to serve every route")
    seen: set[str] = set()
    last = -1
    for index, name in enumerate(routes):
        spot = (*place, index)
        if name not in order and not source.given(("routes",)):
            continue  # another check has reported this
        if name not in order:
            yield source.problem(spot, f"there is no route {shown(name)}; {did_you_mean(name, order)}")
        elif name in seen:
            yield source.problem(spot, f"{shown(name)} occurs twice; remove one of the two")
        elif order[name] < last:
            yield source.problem(
                spot,
                f"{shown(name)} comes earlier in `routes`, and that order decides which route wins; "
                "list the names in the same order",
                warning=True,
            )
        seen.add(name)
        last = max(last, order.get(name, -1))


def _name_servers(file: File, source: Source) -> Iterator[Problem]:
    services = [one for pool in file.pools.values() for one in pool.backends if one.address.startswith(model.SERVICE)]
    if file.dns.servers and not services and not source.damaged(("pools",)):
        yield source.problem(
            ("dns", "servers"),
            "no backend is an srv:NAME, and other names are looked up by the system's resolver; remove this, or write "
            "the servers into /etc/resolv.conf",
            warning=True,
        )


def _unused(file: File, source: Source) -> Iterator[Problem]:
    if source.damaged(("routes",)) or source.damaged(("listeners",)):
        return  # the invalid parts may use pools and routes that seem to be unused
    if not file.routes and any(listener.is_http for listener in file.listeners.values()):
        return  # another check has reported the missing pool of the listener
    used = {*source.names_under(("routes",), "pool"), *source.names_under(("routes",), "fallback")}
    # `names_under` returns names as they are written, such as `${NAME}`. `http_pools` and `tcp_pools` add the same
    # names with their variables replaced.
    used |= http_pools(file) | tcp_pools(file) | udp_pools(file)
    misspelled = not used <= {"", *file.pools}  # an unknown name may be a misspelling of a pool that seems to be unused
    for name in file.pools:
        if name not in used and not misspelled and file.containers is None:  # containers may use the pool
            yield source.problem(
                ("pools", name, KEY), "no route leads to this pool; add one, or remove it", warning=True
            )
    listeners = file.listeners.values()
    if any(listener.served is None for listener in listeners):
        return
    served = {name for listener in listeners for name in listener.served or ()}
    names = {*(route.name for route in file.routes), *source.omitted_routes}
    if not served <= names or any(listener.routes == [] for listener in listeners):
        # Another check has reported the unknown name or the empty list. An unknown name may be a misspelling of a route
        # that seems to be unused.
        return
    if not served:
        return  # another check has reported the cause: there are no listeners, or they only redirect to https
    for index, route in enumerate(file.routes):
        if route.name not in served and not source.is_listener_pool(("routes", index)):
            yield source.problem(
                ("routes", index, "name"), "no listener serves this route; add it to one, or remove it", warning=True
            )


def _switched_off(file: File, source: Source) -> Iterator[Problem]:
    if source.damaged(("routes",)):
        return
    off = {route.name for route in file.routes if not route.enabled}
    places: list[Path] = [
        ("listeners", name, "routes") for name, one in file.listeners.items() if one.routes and not one.pool
    ]
    if off and len(off) == len(file.routes):
        places = [("routes",)]
    for place in places:
        names = off if place == ("routes",) else set(file.listeners[str(place[1])].routes or ())
        if names and names <= off:
            yield source.problem(
                place, "every route here is switched off, so every request gets 404; enable one", warning=True
            )


def _without_base(run: Callable[[File, Source], Iterable[Problem]]) -> Run:
    return wraps(run)(lambda file, source, _: run(file, source))


CHECKS: Final[tuple[Check[Run], ...]] = (
    Check(_without_base(_whole), Scope.RELATED_PARTS),
    Check(_binds, Scope.ONE_PART),
    Check(_without_base(_listeners), Scope.ONE_PART),
    Check(_without_base(_routes_of_listeners), Scope.RELATED_PARTS),
    Check(_without_base(check_conditions), Scope.RELATED_PARTS),
    Check(_without_base(check_routes), Scope.RELATED_PARTS),
    Check(_without_base(check_error_pages), Scope.RELATED_PARTS),
    Check(_without_base(check_tables), Scope.RELATED_PARTS),
    Check(_pools, Scope.ONE_PART),
    Check(_without_base(hosts), Scope.RELATED_PARTS),
    Check(_without_base(check_cache), Scope.RELATED_PARTS),
    Check(_without_base(check_compression), Scope.ONE_PART),
    Check(_without_base(check_scripts), Scope.RELATED_PARTS),
    Check(_without_base(check_former_pools), Scope.RELATED_PARTS),
    Check(_without_base(check_grpc_health), Scope.ONE_PART),
    Check(_without_base(_coordination), Scope.ONE_PART),
    Check(_without_base(check_floating), Scope.ONE_PART),
    Check(_without_base(check_registered), Scope.RELATED_PARTS),
    Check(_without_base(check_access_logs), Scope.RELATED_PARTS),
    Check(_without_base(check_access), Scope.ONE_PART),
    Check(_without_base(check_acme), Scope.RELATED_PARTS),
    Check(_without_base(check_containers), Scope.RELATED_PARTS),
    Check(_without_base(check_forward_auth), Scope.ONE_PART),
    Check(check_tokens, Scope.RELATED_PARTS, has_oidc),
    Check(_without_base(check_claims), Scope.RELATED_PARTS),
    Check(_without_base(check_verified_user), Scope.RELATED_PARTS),
    Check(_without_base(check_functions), Scope.RELATED_PARTS),
    Check(_without_base(check_proxy_protocol), Scope.ONE_PART),
    Check(_without_base(check_rate_limits), Scope.RELATED_PARTS),
    Check(_without_base(check_sticky), Scope.RELATED_PARTS),
    Check(_without_base(check_tcp), Scope.RELATED_PARTS),
    Check(_without_base(check_udp), Scope.RELATED_PARTS),
    Check(_without_base(check_http3), Scope.ONE_PART),
    Check(_without_base(_redirects), Scope.ONE_PART),
    Check(_without_base(_unused), Scope.RELATED_PARTS),
    Check(_without_base(_switched_off), Scope.RELATED_PARTS),
    Check(_without_base(_name_servers), Scope.RELATED_PARTS),
)
