"""Converts backends of HAProxy into pools (its manual, sections 4.2 and 5.2)."""

import math
import re
from typing import Any, Final

from msgspec.structs import replace

from balancer.migration.ciphers import usable_ciphers
from balancer.migration.haproxy.checks import OF_SERVERS, health_check
from balancer.migration.haproxy.options import PROXY_HEADERS, Options, number
from balancer.migration.haproxy.sections import Line, Section, milliseconds
from balancer.migration.haproxy.tls import TlsReader
from balancer.migration.http2 import NO_PROXY_HEADER
from balancer.migration.names import clean
from balancer.migration.plan import Loss, Plan, Pool
from balancer.migration.stickiness import of_haproxy
from balancer.migration.units import at_most, duration, present
from balancer.migration.variables import filled, has_reference, with_port
from balancer.migration.words import flag, use

SERVERS: Final = {"default-server": 0, "server": 2, "server-template": 3}
"""The position of the first option in each kind of line."""
_OF_POOLS: Final = (*SERVERS, "balance", "cookie", "stick", "http-check", "tcp-check", "retries", "retry-on")
_ADDRESS: Final = re.compile(r"(?i)(?:\w+@)?(?:[\d.]+(?::[+-]?\d*)?|\[?[\da-f]*:[\da-f]*:.*|(?:unix:)?/.*)")
_STRATEGIES: Final = {"leastconn": "least_connections", "random": "random"}
_OF_TLS: Final = (
    "ssl",
    "verify",
    "verifyhost",
    "sni",
    "ca-file",
    "crt",
    "ciphers",
    "renegotiate",
    "check-sni",
    "check-ssl",
)
_FAILURES: Final[dict[str, list[str | int]]] = {
    "conn-failure": ["connect_failure"],
    **{word: ["reset"] for word in ("empty-response", "junk-response")},
    "response-timeout": ["timeout"],
    "0rtt-rejected": [],
    "all-retryable-errors": ["connect_failure", "reset", "timeout", 500, 502, 503, 504],
    **{str(status): [status] for status in (401, 403, 404, 408, 421, 425, 429, 500, 501, 502, 503, 504)},
}
"""The words of `retry-on`, with those of `retry.when`."""
_RETRIES: Final = 3  # the default of `retries`
_NO_ALPN: Final = (
    "a pool for TCP offers no protocol by ALPN; if the servers need h2, write a route to a pool with `protocol: http2`"
)


def is_address(text: str) -> bool:
    """Whether a server has an IP address or a Unix socket, and no host name."""
    return _ADDRESS.fullmatch(filled(text)) is not None


def servers_of(section: Section) -> list[tuple[Line, Options]]:
    """Return the servers of a backend. Each has the options of the `default-server` lines before it."""
    found: list[tuple[Line, Options]] = []
    usual: list[list[str]] = []
    for line in section.each(*SERVERS):
        if line.name == "default-server":
            usual.append(line.args)
        else:
            found.append((line, Options(*usual, line.args[SERVERS[line.name] :])))
    return found


def with_one_server(section: Section, server: Line) -> Section:
    """Return the backend without its other servers, and without the lines that choose between servers."""
    dropped = ("server", "server-template", "dispatch", "balance", "cookie", "stick")
    lines = [line for line in section.lines if line is server or line.name not in dropped]
    return replace(section, kind="backend", name=f"{section.name}-{server.args[0]}", place=server.place, lines=lines)


def pool_of(section: Section, tls: TlsReader, port: int, plan: Plan, *, tcp: bool) -> Pool:
    """Return the pool for a backend. Servers without a port get `port`, the port of the listener."""
    servers = servers_of(section)
    backends = [_backend(line, words, port, plan) for line, words in servers]
    for line in section.all("dispatch"):
        backends.append({"name": "dispatch", "address": use(*line.args[:1])})
    settings = _strategy(section, backends, plan, tcp=tcp)
    _order(section, list(zip([line for line, _ in servers], backends, strict=False)), settings, plan, tcp=tcp)
    settings |= _failback(servers, backends)
    settings["backends"] = backends
    if len(backends) == 1 and len(backends[0]) == 2:
        settings["backends"] = [backends[0]["address"]]
    settings |= _connections(section, servers, tls, plan, tcp=tcp)
    protocol = _http_version(section, servers, plan, tcp=tcp)
    if protocol == "h2":
        settings["protocol"] = "http2"
        if settings.pop("proxy_protocol", None):
            plan.omit(section.place, NO_PROXY_HEADER, Loss.BROKEN)
    settings |= _timeouts(section, backends, plan, tcp=tcp) | _retry(section, plan, tcp=tcp)
    if any("backup" in each for each in backends) and (retry := section.last("retry-on")) and retry.args != ["none"]:
        plan.omit(retry.place, "a request that failed at all other servers also goes to the backups")
    place = section.place
    if section.kind == "listen":  # the section also becomes a listener
        place = replace(place, text=f"servers of {place.text}")
        for line in section.all(*_OF_POOLS):
            plan.blocks[line.place.file, line.place.line] = [place]
    return Pool(settings, place, negotiates=protocol == "either")


def _backend(line: Line, words: Options, port: int, plan: Plan) -> dict[str, Any]:
    """Return one backend. That of a `server-template` uses all addresses of its host name, whatever their number is."""
    name, *_, address = [*line.args[: SERVERS[line.name]], "", ""][: SERVERS[line.name]]
    use(*line.args[: SERVERS[line.name]])
    address = re.sub(r"^(?:ipv[46]|(?:mp)?tcp[46]?|unix)@", "", address)
    if local := re.fullmatch(r"(?:\*|0\.0\.0\.0|)(:\d+)", address):
        plan.omit(line.place, "HAProxy connects to the address that the client used; here it is 127.0.0.1")
        address = f"127.0.0.1{local[1]}"
    kind = {"_": "srv", "/": "unix"}.get(address[:1])
    made: dict[str, Any] = {
        "name": clean(name, "server") if has_reference(name) else name,
        "address": f"{kind}:{address}" if kind else with_port(address, port),
    }
    if (weight := words.parsed("weight", number)) is not None:
        made["weight"] = weight
    checked_at = words.parsed("port", number)
    made |= present(max_connections=words.parsed("maxconn", number), check_port="check" in words and checked_at)
    words.take("cookie")  # the balancer's cookie has values of its own
    return made | ({"weight": 0} if words.flag("disabled") else {}) | present(backup=words.flag("backup"))


def _order(
    section: Section, servers: list[tuple[Line, dict[str, Any]]], settings: dict[str, Any], plan: Plan, *, tcp: bool
) -> None:
    """Translate `balance first` into `settings`, and let the backups serve one at a time, as in HAProxy."""
    working = [(line, each) for line, each in servers if each.get("weight") != 0]
    regular = [line for line, each in working if "backup" not in each]
    backups = [(line, each) for line, each in working if "backup" in each]
    balance = section.last("balance")
    fills = balance is not None and bool(flag(balance.args[:1], "first"))
    has_several = len(backups) > 1 or any(line.name != "server" for line, _ in backups)
    one_backup = section.option("allbackups") is None and has_several
    # A website keeps its strategy, because `first` rules out deployments. A database must not be left by a guess.
    may_be_database = tcp and len(regular) == 1 and regular[0].name == "server"
    if fills or (one_backup and (may_be_database or not regular)):
        for key in ("hash_by", "hash_balance_factor", *["sticky"] * (settings.get("sticky") == "address")):
            settings.pop(key, None)
        settings["strategy"] = "first"
        plan.remark("`balancer deploy` refuses a pool with `strategy: first`. To change its servers, reload.")
        for _, each in working:
            each.pop("weight", None)
    elif one_backup:
        settings["ordered_backups"] = True
    if all("backup" in each for _, each in servers):  # a pool needs a regular backend
        for _, each in backups[:1] if one_backup and backups else servers:
            del each["backup"]


def _failback(servers: list[tuple[Line, Options]], backends: list[dict[str, Any]]) -> dict[str, bool]:
    """HAProxy obeys `on-marked-up` only at regular servers."""
    closes = False
    for (_, words), backend in zip(servers, backends, strict=False):
        if words.get("on-marked-up") == "shutdown-backup-sessions":
            words.take("on-marked-up")
            closes = closes or "backup" not in backend
    return present(close_on_failback=closes and any("backup" in each for each in backends))


def _strategy(section: Section, backends: list[dict[str, Any]], plan: Plan, *, tcp: bool) -> dict[str, Any]:
    """Return the strategy and the stickiness. A single backend needs them, too, if its name has several addresses."""
    balance, cookie, stick = section.last("balance"), section.last("cookie"), section.all("stick")
    is_single = len(backends) == 1 and not section.all("server-template") and is_address(backends[0]["address"])
    if cookie is not None and (tcp or is_single):
        use(*cookie.args)
        plan.skip(f"cookie of {section.name}", "it uses TCP, or has only one server")
        cookie = None
    elif cookie is not None and "nocache" not in cookie.args:
        plan.remark("Responses that set the cookie of a pool get `Cache-Control: private`, as with `nocache`.")
    words = balance.args if balance is not None else []
    made = of_haproxy(words, cookie.args if cookie is not None else (), [line.args for line in stick])
    if isinstance(made, str):
        line = next(line for line in (cookie, *stick, balance) if line is not None)
        use(*line.args)
        plan.omit(line.place, made)
        made = {}
    if stick and made.get("sticky") == "address":
        plan.remark(
            "`stick on src` becomes a hash of the address: nothing expires, and clients return after an outage."
        )
    elif "header" in made.get("sticky", ()):
        plan.warn("The balancer adds a code to the field of new sessions. Present ones can reach another server.")
    elif made.get("sticky", "address") != "address":
        plan.warn("The balancer sets a cookie with its own values, so present sessions can move to another server.")
    if "hash_by" in made:
        made |= _balance_factor(section)
    flag(words[:1], "roundrobin", "static-rr")
    if made.get("sticky") != "address" and "strategy" not in made:
        has_weights = any(each.get("weight", 1) > 1 or each["address"].startswith("srv:") for each in backends)
        strategy = _STRATEGIES.get(re.sub(r"\(\d+\)$", "", "".join(words[:1])), "")
        use(*words[: bool(strategy)])
        weighted = {"": "weighted", "random": "weighted_random"} if has_weights else {}
        made |= present(strategy=weighted.get(strategy, strategy))
    return made


def _balance_factor(section: Section) -> dict[str, int]:
    """HAProxy bounds the load only with `hash-type consistent`, and the factor 0 means off."""
    factor, hash_type = section.last("hash-balance-factor"), section.last("hash-type")
    if factor is None or hash_type is None or "consistent" not in hash_type.args:
        return {}
    percent = "".join(factor.args[:1])
    return {"hash_balance_factor": int(percent)} if re.fullmatch(r"[1-9][0-9]{2,3}", percent) else {}


def _connections(
    section: Section, servers: list[tuple[Line, Options]], tls: TlsReader, plan: Plan, *, tcp: bool
) -> dict[str, Any]:
    """Return the settings that HAProxy has for each server, and the balancer for a whole pool."""
    spoken = [_protocols(words, tls) for _, words in servers]
    made: dict[str, Any] = dict(next(filter(None, spoken), {}))
    if any(each != spoken[0] for each in spoken):
        plan.omit(section.place, "all servers of a pool get the same `tls` and `proxy_protocol`, or none")
    if "tls" in made and not made["tls"].keys() & {"verify", "server_name"}:
        plan.advise("Unlike in HAProxy, a backend's certificate must have its name or address, or `tls.server_name`.")
    if checked := [words for _, words in servers if "check" in words]:
        first, *others = (_check_tls(words, made.get("tls"), tls) for words in checked)
        if any(each != first for each in others) and all(each == spoken[0] for each in spoken):
            plan.omit(section.place, "all health checks of a pool get the same `tls`, or none")
        check = health_check(section, checked[0], plan) | first
        made["health_check"] = check
        if "role" not in check:
            made["panic_threshold"] = "off"  # HAProxy never uses a server whose check fails
    else:
        options = [["option", name] for name in ("httpchk", "tcp-check", "redis-check", "mysql-check")]
        section.ignore(*options, ["http-check"], ["tcp-check"])
    for line, words in servers:
        if any(word in words for word in PROXY_HEADERS if "-ssl" in word):
            plan.omit(line.place, "the PROXY protocol reports only addresses, and nothing about TLS")
        if not words.flag("check"):
            words.take(*OF_SERVERS)
            if checked:
                plan.omit(line.place, "all backends of a pool get its health check, also this one")
        elif words is not checked[0]:
            words.agree(checked[0], *OF_SERVERS)
        words.agree(servers[0][1], *(("slowstart", "error-limit") if words is not servers[0][1] else ()))
    for _, words in servers[:1]:
        if time := words.parsed("slowstart", milliseconds):
            made["slow_start"] = duration(time)
        if (failures := words.parsed("error-limit", number)) and "observe" in words:
            made["outlier_detection"] = {"consecutive_failures": at_most(failures, 1000)}
    if section.choice(["http-reuse"], "never", "safe", "aggressive", "always") == "never" and not tcp:
        made["keepalive"] = {"max_idle": "off"}
    return made


def _http_version(section: Section, servers: list[tuple[Line, Options]], plan: Plan, *, tcp: bool) -> str:
    """Return what the servers get: `h1`, `h2`, or `either` if they choose. Without `ssl`, `alpn` has no effect."""
    found = set()
    for line, words in servers:
        forced, offered = words.take("proto"), set(words.take("alpn").split(",")) - {""}
        offered = offered if "ssl" in words else set()
        if tcp and offered:
            plan.omit(line.place, _NO_ALPN, Loss.BROKEN if offered == {"h2"} else Loss.DETAIL)
        elif not tcp and forced not in ("", "h1", "h2"):
            plan.omit(
                line.place, f"`proto {forced}` is left out; for FastCGI, write `fastcgi` of the pool", Loss.BROKEN
            )
        found.add("h1" if tcp else _server_protocol(forced, offered))
    if {"h1", "h2"} <= found:
        advice = "all servers of a pool get HTTP/1.1; write those for HTTP/2 into a pool with `protocol: http2`"
        plan.omit(section.place, advice, Loss.BROKEN)
        return "h1"
    if "h2" in found:
        return "h2"
    return "either" if "either" in found else "h1"


def _server_protocol(forced: str, offered: set[str]) -> str:
    if forced:
        return "h2" if forced == "h2" else "h1"
    if "h2" not in offered:
        return "h1"
    return "h2" if offered == {"h2"} else "either"


def _protocols(words: Options, tls: TlsReader) -> dict[str, Any]:
    """Return the settings for the PROXY header and the TLS handshake, which come before the first request."""
    versions = {"v2" if "-v2" in word else "v1" for word in PROXY_HEADERS if words.flag(word)}
    made = present(proxy_protocol=max(versions, default=""))
    if not words.flag("ssl"):
        words.take(*(() if "check-ssl" in words and "check" in words else _OF_TLS))  # they have no effect
        return made
    words.take(*(() if "check" in words else ("check-sni", "check-ssl")))
    return {"tls": _tls(words, tls), **made}


def _tls(words: Options, tls: TlsReader) -> dict[str, Any]:
    own, authority = tls.located(words.take("crt"), "crt-base"), tls.located(words.take("ca-file"), "ca-base")
    sent = words.parsed("sni", _server_name) or ""
    name = words.take("verifyhost") or sent
    verify = words.parsed("verify", {"none": False, "required": True}.get)
    handshake = present(ciphers=words.parsed("ciphers", usable_ciphers), renegotiation=words.flag("renegotiate"))
    if verify is False or (verify is None and tls.globals.value("ssl-server-verify") == "none"):
        return {"verify": False, **present(server_name=name, cert=own, key=own), **handshake}
    return present(ca=authority, server_name=name, cert=own, key=own) | handshake


def _server_name(text: str) -> str | None:
    if re.fullmatch(r"(?i)ssl_fc_sni|(?:req\.)?f?hdr\(host\)(?:,(?:lower|host_only|field\(1,:\)))*", text):
        return "{host}"
    return text[4:-1] if re.fullmatch(r"str\([^)]*\)", text) else None


def _check_tls(words: Options, of_pool: dict[str, Any] | None, tls: TlsReader) -> dict[str, Any]:
    """Return the key `tls` for the health check of a server, or nothing if the check needs the TLS of its pool.

    In HAProxy, a check with its own `port` or `addr` does not inherit `ssl`.
    """
    inherits = "ssl" in words and not any(word in words for word in ("no-check-ssl", "port", "addr"))
    name = words.take("check-sni")
    if not words.flag("check-ssl") and not inherits:
        return {} if of_pool is None else {"tls": "off"}
    made = _tls(words, tls) | present(server_name=name)
    return {} if made == of_pool else {"tls": made}


def _timeouts(section: Section, backends: list[dict[str, Any]], plan: Plan, *, tcp: bool) -> dict[str, Any]:
    """Return the timeouts that differ from our defaults. A pool for TCP connections gets no timeout for answers."""
    connect, answer, tunnel, queue = map(section.timeout, ("connect", "server", "tunnel", "queue"))
    answers = duration(answer) if answer else "off"
    if tcp or answer == 60:
        answers = ""
    if not tunnel and answer:  # without `timeout tunnel`, the other timeouts apply to tunnels, too
        tunnel = max(answer, 3600)
        if tcp and answer < 3600:
            plan.remark("`timeout server` closes quiet TCP connections. Here they stay for an hour (`tunnel_idle`).")
    queue = queue or connect or math.inf  # as in HAProxy
    waits = queue != 5 and any("max_connections" in each for each in backends)
    return present(
        timeouts=present(connect=connect and duration(connect, most=600), first_byte=answers, body_idle=answers),
        tunnel_idle=tunnel != 3600 and duration(tunnel, most=2592000) if tunnel else "off",
        queue_timeout=waits and duration(queue, most=3600),
    )


def _retry(section: Section, plan: Plan, *, tcp: bool) -> dict[str, Any]:
    retries, line = section.parsed(["retries"], number), section.last("retry-on")
    words = [use(word) for word in (line.args if line is not None else ()) if word in (*_FAILURES, "none")]
    if retries == 0 or ("none" in words and not tcp):
        return {"retry": "off"}
    listed = list(dict.fromkeys(each for word in words for each in _FAILURES[word]))
    when = [] if tcp else listed or _FAILURES["conn-failure"]
    if set(when) - {"connect_failure"}:
        retries = retries or _RETRIES
        plan.warn("`retry-on` also repeats POST. Here only routes with `retry_non_idempotent: true` do.")
    return present(retry=present(attempts=retries and at_most(retries + 1, 10), when=when))
