"""Translates the global options of Caddy that concern the whole process, or single listeners (`servers`)."""

import re
from typing import Final

from balancer.migration.caddy.blocks import Directive, inside, size, use_all
from balancer.migration.caddy.matchers import networks
from balancer.migration.http2 import choose_http2
from balancer.migration.plan import Http3Offer, Listener, Loss, Plan, accept_proxy_protocol, limit_trust, note_proxy
from balancer.migration.units import byte_size, duration, seconds
from balancer.migration.variables import filled
from balancer.migration.words import flag, use

_FROM_PROXY: Final = re.compile(
    r"(?i)(?<!_)header(?:[ .]|_regexp (?:\w+ )?)"
    r"(?:x-forwarded-(?:for|port|proto|ssl)|x-real-ip|cf-connecting-ip|true-client-ip)\b"
)
"""Finds header fields in which a proxy in front of Caddy reports the address of the client."""
_OF_PEER: Final = re.compile(r"\{(?:http\.request\.)?(?:remote(?:.host)?|scheme)\}|(?i:x-forwarded-for) \{\S*client_ip")
"""Finds fields that Caddy fills from the connection, or with a single address."""
_OF_FILE: Final = {"grace_period": ("shutdown_grace", 86400), "shutdown_delay": ("shutdown_delay", 3600)}
_TIMEOUTS: Final = {
    "read_header": ("head", 3600),
    "read_body": ("body_idle", 86400),
    "write": ("send", 86400),
    "idle": ("keepalive_idle", 86400),
}
"""Both tables map a duration of Caddy to our key, and to its longest value in seconds."""


def apply_to_file(options: list[Directive], plan: Plan) -> None:
    for each in options:
        if each.name == "debug":
            plan.settings["log"] = {"level": "debug"}
    plan.settings |= _durations(options, _OF_FILE)


def _durations(lines: list[Directive], keys: dict[str, tuple[str, int]]) -> dict[str, str]:
    made = {}
    for line in lines:
        if line.name in keys and line.args and (time := seconds(filled(line.args[0]))):
            key, most = keys[use(line.name, line.args[0])]
            made[key] = duration(time, most=most)
    return made


def apply_to_listeners(options: list[Directive], sites: list[list[Directive]], plan: Plan) -> None:
    """Apply the option `servers`. `sites` has the sites of each listener, because they can name proxies, too."""
    servers = [each for each in options if each.name == "servers"]
    unused = list(servers)
    for listener, blocks in zip(plan.listeners, sites, strict=True):
        port = filled(listener.bind[0]).rpartition(":")[2]
        own = [each for each in servers if each.args and filled(use(each.args[0])).rpartition(":")[2] == port]
        own = own or [each for each in servers if not each.args]  # Caddy uses only the most specific block
        unused = [each for each in unused if each not in own]
        for line in (line for each in own for line in each.block):
            _apply(line, listener, plan)
        _trust(listener, list(inside(blocks)), plan)
    for each in unused:
        use_all(each)
        plan.skip("servers", "no site has its address")


def _apply(line: Directive, listener: Listener, plan: Plan) -> None:
    name, args, settings = line.name, line.args, listener.settings
    if name == "trusted_proxies" and flag(args[:1], "static"):
        settings.setdefault("trusted_proxies", []).extend(networks(args[1:]))
    elif name == "trusted_proxies":
        use_all(line)
        plan.omit(line.place, "write the networks of the proxies as `trusted_proxies`", Loss.BROKEN)
    elif name == "trusted_proxies_unix":
        settings.setdefault("trusted_proxies", []).append("unix")
    elif name == "protocols" and args:  # h2 needs TLS, and h2c is HTTP/2 without TLS
        flag(args, "h1", "h2", "h2c")
        choose_http2(listener, wanted=("h2" if listener.secure else "h2c") in args)
        if flag(args, "h3") and listener.secure:
            plan.http3 |= dict.fromkeys(listener.bind, Http3Offer(line.place))
        if "h1" not in args:
            plan.omit(line.place, "clients can always use HTTP/1.1")
    elif name == "max_header_size" and args and (most := size(args[0])):
        use(args[0])
        settings.setdefault("limits", {})["head_bytes"] = byte_size(most)
    elif name == "timeouts" and (timeouts := _durations(line.block, _TIMEOUTS)):
        settings["timeouts"] = timeouts
        if timeouts.keys() & {"body_idle", "send"}:
            plan.remark("`read_body` and `write` limit a whole transfer in Caddy. Here they limit each pause in it.")
    for wrapper in line.block if name == "listener_wrappers" else ():
        if wrapper.name == "proxy_protocol":
            allowed = [each for each in wrapper.block if flag([each.name], "allow")]
            accept_proxy_protocol(listener, networks([arg for each in allowed for arg in each.args]))


def _trust(listener: Listener, lines: list[Directive], plan: Plan) -> None:
    """Add the trusted proxies that sites name, and the notes about proxies. `lines` are all lines of the sites."""
    proxies = networks([arg for line in lines if line.name == "trusted_proxies" for arg in line.args])
    if proxies := list(dict.fromkeys([*proxies, *listener.settings.pop("trusted_proxies", [])])):
        listener.settings["trusted_proxies"] = proxies
        limit_trust(listener, scheme=True, host=True)
        for line in lines:
            if line.name == "remote_ip" or (line.name.startswith(("@", "not")) and "remote_ip" in line.args):
                plan.omit(line.place, "behind `trusted_proxies`, it tests the reported client and not the proxy")
            elif line.name in ("header_up", "request_header") and _OF_PEER.search(" ".join(line.args)):
                plan.omit(line.place, "behind `trusted_proxies`, backends get what the proxy reports")
    if any(re.search(r"\{(?:http\.request\.)?remote\}", arg) for line in lines for arg in line.args):
        plan.remark("{remote} becomes the address of the client, without its port.")
    signs = [line.place for line in lines if _FROM_PROXY.search(" ".join((line.name, *line.args)))]
    if signs:
        note_proxy(listener, signs[0], plan)
