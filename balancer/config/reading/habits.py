"""Usual forms of single sections that are more than another name for a key, such as `host` and `port` for an address.

Each function edits the entries of one mapping, whose keys already have our spelling. A form without one clear meaning
is reported here, or stays for the schema to report.
"""

import re
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from balancer.config.reading.key_aliases import folded, our_key
from balancer.config.reading.yaml_nodes import Entries, Mapping, Node, Scalar, Sequence
from balancer.config.schema.base import Base
from balancer.config.schema.file import File, Metrics
from balancer.config.schema.listeners import Certificate, Listener, ListenerTls
from balancer.config.schema.match import Match
from balancer.config.schema.pool_tls import PoolTls
from balancer.config.schema.pools import Backend, Pool, PoolTimeouts
from balancer.config.schema.resilience import HealthCheck, Retry
from balancer.config.schema.routes import Route
from balancer.config.schema.scalars import NULLS, is_off, shown
from balancer.config.schema.sticky import Sticky

type Report = Callable[[Scalar, str], None]
"""Takes a key of the mapping, and what is wrong with it."""

PROTOCOL_KEYS: Final = ("protocol", "mode", "type")
_TRUE: Final = ("true", "yes", "on")
_HOST_KEYS: Final = ("host", "hostname", "ip")
_ONLY_PORT: Final = re.compile(r"(?:\*?:)?([0-9]{1,5})|\*?:(\$\{[^}]+\})")
_IPV6: Final = re.compile(r"[0-9a-fA-F]*:[0-9a-fA-F]*:[0-9a-fA-F:.]*")
_ENDS_IN_PORT: Final = re.compile(r"(?:^|:)[0-9]+/?$")
_PLAIN_PATH: Final = re.compile(r"(?=/)((?:/[\w.~-]+)*)(?:/\*{0,2})?")
_RETRIES: Final = re.compile(r"[0-9]")  # `retry.attempts` is at most 10
_POOL_PROTOCOLS: Final = {"http": "http1", "grpc": "http2"}
_STATUS: Final = re.compile(r"[0-9]{3}")
_NUMBER: Final = re.compile(r"[0-9]+(?:\.[0-9]+)?")
_KEY_WITH_UNIT: Final = re.compile(r"(.+?)(ms|seconds|secs?)")
_CHECK_TIMES: Final = ("interval", "fast_interval", "timeout")
_SECONDS_MAX: Final = 60  # a larger number without a unit may well be milliseconds, as in HAProxy


def spelled_twice(key: Scalar, other: Scalar) -> str:
    return f"{shown(key.text)} and {shown(other.text)} in line {other.line} are the same key; remove one of the two"


def _listener_address(entries: Entries, report: Report) -> None:
    """A port alone means all addresses. The admin API has no such habit, because it must not open by one."""
    port = _find(entries, "port")
    if _text(entries, port) and not _find(entries, "bind", *_HOST_KEYS):
        key, value = entries[port]
        entries["bind"] = key, Scalar(value.line, value.column, "0.0.0.0")
    _join_address(entries, "bind", report)
    if "bind" in entries:
        key, value = entries["bind"]
        entries["bind"] = key, _with_ip_address(value)


def _with_ip_address(node: Node) -> Node:
    if isinstance(node, Sequence):
        return replace(node, items=[_with_ip_address(item) for item in node.items])
    if isinstance(node, Scalar) and (port := _ONLY_PORT.fullmatch(node.text)):
        return replace(node, text=f"0.0.0.0:{port[1] or port[2]}")
    if isinstance(node, Scalar) and node.text.startswith("localhost:"):
        return replace(node, text=node.text.replace("localhost", "127.0.0.1", 1))
    return node


def _backend_address(entries: Entries, report: Report) -> None:
    _join_address(entries, "address", report)


def _join_address(entries: Entries, target: str, report: Report) -> None:
    if target not in entries and (host_key := _find(entries, *_HOST_KEYS)):
        entries[target] = entries.pop(host_key)
    port_name = _find(entries, "port")
    host = _text(entries, target)
    port = _text(entries, port_name)
    if not port_name or target not in entries or not isinstance(entries[target][1], Scalar):
        return
    port_key, port_node = entries.pop(port_name)
    if not host:
        return  # `Source` reports the empty value
    key, host_node = entries[target]
    if _IPV6.fullmatch(host):
        host = f"[{host}]"
    if _ENDS_IN_PORT.search(host) or host.startswith(("unix:", "srv:")):
        report(port_key, f"{shown(host)} is a whole address; remove `port`, or write only the host there")
        return
    is_port = port.isdecimal() and len(port) <= 5 and int(port) <= 65535
    blamed = host_node if is_port else port_node
    entries[target] = key, Scalar(blamed.line, blamed.column, f"{host}:{port}")


def _listener_protocol(entries: Entries, report: Report) -> None:
    name = _find(entries, *PROTOCOL_KEYS)
    protocol = _text(entries, name).lower()
    carried = _find(entries, "tcp", "udp")
    if protocol in ("http", "https") and not carried:
        key, _ = entries.pop(name)
        is_misplaced = any(our_key(Certificate, word) for word in entries)  # the schema reports these, and `ssl`
        if protocol == "https" and not _find(entries, "tls", "ssl") and not is_misplaced:
            report(key, "https needs a certificate; add tls: {cert: site.pem, key: site.key}")
    elif protocol in ("tcp", "udp") and not carried and "pool" in entries:
        del entries[name]
        entries[protocol] = entries.pop("pool")
    elif protocol == "grpc" and not carried:
        key, _ = entries.pop(name)
        report(key, "the pool decides this; remove it here, and make sure that the pool has protocol: grpc")
    elif carried and protocol == carried:
        del entries[name]


def _only_certificate(entries: Entries, _report: Report) -> None:
    names = [name for name in entries if our_key(Certificate, name)]
    if not names or "certificates" in entries:
        return
    key, _ = entries[names[0]]
    certificate = Mapping(key.line, key.column, {name: entries.pop(name) for name in names})
    entries["certificates"] = key, Sequence(key.line, key.column, [certificate])


def _only_status(entries: Entries, _report: Report) -> None:
    if _STATUS.fullmatch(_text(entries, "respond")):
        key, status = entries["respond"]
        entries["respond"] = key, Mapping(status.line, status.column, {"status": (key, status)})


def _pool_protocol(entries: Entries, _report: Report) -> None:
    if ours := _POOL_PROTOCOLS.get(_text(entries, "protocol").lower()):
        _set_text(entries, "protocol", ours)


def _retries(entries: Entries, report: Report) -> None:
    """Never valid, because products differ in which attempts they count."""
    if _RETRIES.fullmatch(number := _text(entries, "retries")):
        key, _ = entries.pop("retries")
        advice = f"write retry: {{attempts: {int(number) + 1}}}, which includes the first attempt"
        report(key, f"unknown key `retries`; {advice}")


def _websocket(entries: Entries, _report: Report) -> None:
    name = _find(entries, "websocket", "websockets")
    if _text(entries, name).lower() in _TRUE:
        del entries[name]


def _route_host(entries: Entries, _report: Report) -> None:
    """Beside a written `match`, a host may also mean the Host field for the backends."""
    name = _find(entries, "host", "hosts")
    has_written_match = "match" in entries and folded(entries["match"][0].text) == "match"
    if name and not has_written_match:
        _put(entries, "match", "hosts", entries.pop(name))


def _route_path(entries: Entries, report: Report) -> None:
    """Never valid, because it may or may not include the paths below. It is read so that no further errors follow."""
    path = _text(entries, "path")
    found = _PLAIN_PATH.fullmatch(path)
    if found is None or "path_prefix" in _inner(entries, "match"):
        return
    prefix = found[1] or "/"
    advice = f"write path_prefix: {prefix} for this path and all below it"
    if not path.endswith("*"):
        advice += f", or match: {{path: {path}}} for this path alone"
    report(entries["path"][0], f"unknown key `path`; {advice}")
    _set_text(entries, "path", prefix)
    _put(entries, "match", "path_prefix", entries.pop("path"))


def _strip_matched_prefix(entries: Entries, _report: Report) -> None:
    """`strip_prefix: true` is clear if the route matches a single prefix."""
    match = {our_key(Match, name) or name: entry for name, entry in _inner(entries, "match").items()}
    prefix = _text(match, "path_prefix").rstrip("/")
    rewrite = _inner(entries, "rewrite")
    if prefix and _text(rewrite, "strip_prefix").lower() in _TRUE:
        _set_text(rewrite, "strip_prefix", prefix)
        _put(entries, "rewrite", "strip_prefix", rewrite["strip_prefix"])


def _locations(entries: Entries, report: Report) -> None:
    """Never valid, because their order means something else. They are read for the problems inside them."""
    if "locations" in entries and "routes" not in entries:
        entries["routes"] = entries.pop("locations")
        advice = "write routes, with the longest prefix first: unlike in nginx, the first match wins"
        report(entries["routes"][0], f"unknown key `locations`; {advice}")


def _version(entries: Entries, _report: Report) -> None:
    if _NUMBER.fullmatch(_text(entries, "version")):
        del entries["version"]


def _prefix(entries: Entries, _report: Report) -> None:
    """Products agree on `/api/`, but not on whether `/api` matches `/api-docs`."""
    if _text(entries, "prefix").endswith("/") and "path_prefix" not in entries:
        entries["path_prefix"] = entries.pop("prefix")


def _affinity(entries: Entries, _report: Report) -> None:
    if folded(_text(entries, "sticky")) in ("clientip", "sourceip"):
        _set_text(entries, "sticky", "address")


def _cookie_name(entries: Entries, _report: Report) -> None:
    _, cookie = entries.get("cookie", (None, None))
    if isinstance(cookie, Mapping) and list(cookie.entries) == ["name"]:
        entries["cookie"] = cookie.entries["name"]


def _server_timeout(entries: Entries, _report: Report) -> None:
    """HAProxy's `timeout server` limits each silence of a backend."""
    if _text(entries, "server")[-1:].isalpha() and entries.keys().isdisjoint(("first_byte", "body_idle")):
        entries["first_byte"] = entries["body_idle"] = entries.pop("server")


def _checked_backends(entries: Entries, _report: Report) -> None:
    """`check: true` at all backends only repeats what `health_check` says."""
    if "backends" not in entries or "health_check" not in entries or is_off(_text(entries, "health_check")):
        return
    key, backends = entries["backends"]
    if not isinstance(backends, Sequence):
        return
    items: list[Node] = []
    for backend in backends.items:
        if not isinstance(backend, Mapping) or _text(backend.entries, "check").lower() not in _TRUE:
            return
        rest = {name: entry for name, entry in backend.entries.items() if name != "check"}
        items.append(replace(backend, entries=rest))
    entries["backends"] = key, replace(backends, items=items)


def _haproxy_check(entries: Entries, _report: Report) -> None:
    """Read `httpchk: GET /health`, and `inter`, whose default unit is milliseconds."""
    request = _text(entries, "httpchk").split()
    if len(request) == 2 and entries.keys().isdisjoint(("method", "path")):
        entries["method"] = entries["path"] = entries.pop("httpchk")
        _set_text(entries, "method", request[0])
        _set_text(entries, "path", request[1])
    if "inter" in entries and "interval" not in entries:
        entries["interval"] = entries.pop("inter")
        if _NUMBER.fullmatch(number := _text(entries, "interval")):
            _set_text(entries, "interval", f"{number}ms")


def _check_type(entries: Entries, _report: Report) -> None:
    if "type" not in entries and _text(entries, "protocol").lower() in ("http", "tcp", "grpc"):
        entries["type"] = entries.pop("protocol")


def _check_times(entries: Entries, report: Report) -> None:
    """Read `interval: 10` and `timeout_ms: 500`."""
    for name, (key, _) in list(entries.items()):
        number = _text(entries, name)
        if not _NUMBER.fullmatch(number):
            continue
        if name in _CHECK_TIMES and 0 < float(number) <= _SECONDS_MAX:
            _set_text(entries, name, f"{number}s")
        parts = _KEY_WITH_UNIT.fullmatch(folded(name))
        if parts is None or (ours := our_key(HealthCheck, parts[1]) or "") not in _CHECK_TIMES:
            continue
        entry = entries.pop(name)
        if ours in entries:
            report(key, spelled_twice(key, entries[ours][0]))
            continue
        entries[ours] = entry
        unit = "ms" if parts[2] == "ms" else "s"
        _set_text(entries, ours, number + unit)


def _enabled(entries: Entries, _report: Report) -> None:
    """These sections are on as soon as they are written."""
    name = _find(entries, "enabled")
    if _text(entries, name).lower() in _TRUE:
        del entries[name]


def _find(entries: Entries, *words: str) -> str:
    """Return the first key that is one of `words` in any case, or ""."""
    return next((name for name in entries if name.lower() in words), "")


def _text(entries: Entries, name: str) -> str:
    """Return the value of a key, or "" unless it has a single value."""
    value = entries[name][1] if name and name in entries else None
    return value.text if isinstance(value, Scalar) and value.text not in NULLS else ""


def _inner(entries: Entries, section: str) -> Entries:
    """Return a copy of the entries of `section`, because YAML aliases may share the original."""
    _, value = entries.get(section, (None, None))
    return dict(value.entries) if isinstance(value, Mapping) else {}


def _put(entries: Entries, section: str, name: str, entry: tuple[Scalar, Node]) -> None:
    """Set a key of `section`. A section that is no mapping stays for the schema to report."""
    key, _ = entry
    section_key, value = entries.get(section, (key, Mapping(key.line, key.column)))
    if isinstance(value, Mapping):
        entries[section] = section_key, replace(value, entries={**value.entries, name: entry})


def _set_text(entries: Entries, name: str, text: str) -> None:
    key, value = entries[name]
    entries[name] = key, Scalar(value.line, value.column, text)


HABITS: Final[dict[type[Base], tuple[Callable[[Entries, Report], None], ...]]] = {
    File: (_version,),
    Metrics: (_enabled, _listener_address),
    Listener: (_listener_address, _listener_protocol, _locations, _websocket),
    ListenerTls: (_enabled, _only_certificate),
    Route: (_only_status, _websocket, _route_host, _route_path, _strip_matched_prefix),
    Match: (_prefix,),
    Pool: (_pool_protocol, _affinity, _checked_backends, _retries, _websocket),
    PoolTimeouts: (_server_timeout,),
    Backend: (_backend_address,),
    HealthCheck: (_enabled, _haproxy_check, _check_type, _check_times),
    PoolTls: (_enabled,),
    Sticky: (_enabled, _cookie_name),
    Retry: (_enabled,),
}
