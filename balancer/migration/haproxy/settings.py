"""Converts the settings of HAProxy's frontends that are no rules: limits, timeouts, logs, compression, error pages."""

import os
import re
from collections.abc import Mapping
from typing import Any, Final

from balancer.config.checks.log_variables import variables
from balancer.migration.defaults import LONGEST_PAUSE
from balancer.migration.haproxy.options import Options, number
from balancer.migration.haproxy.sections import Line, Section, milliseconds
from balancer.migration.names import of_rate_limit
from balancer.migration.plan import Listener, Plan, limit_trust
from balancer.migration.units import byte_size, duration, present, size
from balancer.migration.words import flag, use

_FULL: Final = (
    "Connections above `maxconn` wait in HAProxy. Here they replace idle ones, or are refused (`max_connections`)."
)
_TOO_FAST: Final = "Connections above a rate for all clients wait in HAProxy. Here they are refused (`rate_limits`)."
_CHAIN: Final = (
    "HAProxy passes on the X-Forwarded-For of all clients. Here only `trusted_proxies` of a listener can send it, so "
    "write the networks of a CDN or proxy in front there."
)
_INNER: Final = (
    "If a proxy stands in front, write its network into `trusted_proxies` of the listener. Otherwise backends get its "
    "address in X-Forwarded-For, where HAProxy passed on that of the visitor."
)
_CLIENT_FIELDS: Final = ("X-Forwarded-For", "X-Real-IP")
_CHANGES_CLIENT: Final = re.compile(
    r"(?i)forwardfor|x-forwarded-for|x-real-ip|del-header .* -m|-header \S*\$|^reqi?(?:del|rep)|\blua\."
)
_CODE: Final = re.compile(r"%(?:\{[^}]*\})?(?:[A-Za-z]+|\[[^]]*\])")  # a value in a log format
_SIZES: Final = {"head_bytes": 65536, "uri_bytes": 8192}  # our defaults in `limits`
BUFFER_BYTES: Final = 16384  # the default of `tune.bufsize`


def read_globals(globals_: Section, plan: Plan) -> None:
    plan.ran_as(globals_.take("user") or globals_.take("uid"), globals_.take("group") or globals_.take("gid"))
    if most := globals_.parsed(["maxconn"], number):
        plan.settings["max_connections"] = most
        plan.remark(_FULL)
    if (delay := globals_.parsed(["grace"], milliseconds)) is not None:
        plan.settings["shutdown_delay"] = duration(delay, least=0, most=3600)
    if grace := globals_.parsed(["hard-stop-after"], milliseconds):
        plan.settings |= {"shutdown_grace": duration(grace), "tunnel_grace": duration(grace)}
    for name in ("tune.bufsize", "tune.http.maxhdr", "tune.h2.fe.max-total-streams"):  # TCP listeners need none
        globals_.parsed([name], number)
    globals_.choice(["ssl-server-verify"], "none", "required")


def limit(listener: Listener, key: str, most: int | None) -> None:
    """Set one of the `limits` of a listener. The strictest value counts."""
    if most:
        limits = listener.settings.setdefault("limits", {})
        limits[key] = min(most, limits.get(key, most))


def add_shared(listener: Listener, section: Section, globals_: Section, plan: Plan, *, tcp: bool) -> None:
    """Add the settings that listeners for HTTP and for TCP have."""
    limit(listener, "max_connections", section.parsed(["maxconn"], number))
    if "max_connections" in listener.settings.get("limits", ()):
        plan.remark(_FULL)
    rates = [(section.name, section.parsed(["rate-limit", "sessions"], number))]
    for name, rate in (*rates, *((name, globals_.parsed([name], number)) for name in ("maxconnrate", "maxsessrate"))):
        if rate:
            made = of_rate_limit({"connections": f"{rate}/s", "by": "all"}, name, plan)
            listener.settings.setdefault("rate_limits", []).append(made)
            plan.remark(_TOO_FAST)
    skip = section.option("dontlog-normal") and not tcp and {"status": "200-399"}
    log = present(format=_log_format(section, plan), skip=skip)
    switches = [line for line in section.each("log", "no") if line.name == "log" or line.args == ["log"]]
    if switches and switches[-1].name == "no":
        listener.settings["access_log"] = "off"
    elif log:
        listener.settings.setdefault("access_log", log)


def _log_format(section: Section, plan: Plan) -> str:
    """Return the format of the access log, or "". Values without a counterpart become `-`."""
    line = section.last("log-format")
    if line is None or not line.args:
        return ""
    known = dict(variables(f"%ci {use(line.args[0])}"))  # `variables` recognises HAProxy's formats by such a code
    if missing := [code for code in _CODE.findall(line.args[0]) if not known.get(code)]:
        plan.omit(line.place, f"the log has - in place of {', '.join(missing)}")
    return _CODE.sub(lambda found: known.get(found[0]) or "-", line.args[0])


def add_http(listener: Listener, section: Section, globals_: Section, plan: Plan) -> None:
    """Add the settings of a section to its HTTP listener. Timeouts that equal our defaults are left out."""
    head, idle, client = map(section.timeout, ("http-request", "http-keep-alive", "client"))
    streaming = duration(client) if client else LONGEST_PAUSE
    timeouts = present(
        head=head not in (0, 10) and duration(head, most=3600),
        keepalive_idle=idle not in (0, 75) and duration(idle),
        body_idle=client != 30 and streaming,
        send=client != 60 and streaming,
    )
    forwarding = section.option("forwardfor")
    # The network of proxies that send X-Forwarded-For themselves.
    network = Options(forwarding.args[1:]).take("except") if forwarding is not None else ""
    proxies = [network] if network and not network.startswith("127.") else []
    if forwarding is not None and not proxies:
        plan.remark(_CHAIN)
    listener.settings |= present(timeouts=timeouts, trusted_proxies=proxies)
    if proxies:  # HAProxy passes their X-Forwarded-Proto on
        reads_host = any("(x-forwarded-host" in word.lower() for line in section.lines for word in line.args)
        limit_trust(listener, scheme=True, host=reads_host)
    listener.settings |= compression(section)
    limit(listener, "header_count", globals_.parsed(["tune.http.maxhdr"], number))
    limit(listener, "max_requests_per_connection", globals_.parsed(["tune.h2.fe.max-total-streams"], number))
    buffer = min(globals_.parsed(["tune.bufsize"], size) or BUFFER_BYTES, 2**20)  # a head must fit into it
    sizes = {key: byte_size(buffer) for key, usual in _SIZES.items() if buffer > usual}
    listener.settings |= present(limits=listener.settings.get("limits", {}) | sizes)


def changes_client_fields(sections: list[Section]) -> bool:
    """Whether any line may write or remove the fields with the visitor's address."""
    lines = (" ".join([line.name, *line.args]) for section in sections for line in section.lines)
    return any(map(_CHANGES_CLIENT.search, lines))


def pass_client_fields(listener: Listener, port: int, section: Section, plan: Plan, *, are_changed: bool) -> None:
    """Without `option forwardfor`, the backends of an inner HAProxy rely on the fields of the proxy in front.

    `trusted_proxies` is no counterpart: the proxy's network is unknown, and `src` would mean the reported address.
    """
    is_inner = not listener.secure and port not in (80, 443)
    has_backends = any("pool" in rule.action for rule in listener.rules)
    if not is_inner or not has_backends or section.option("forwardfor") is not None:
        return
    if are_changed:
        plan.advise(_INNER)
        return
    listener.settings["headers"] = {"request": {name: f"{{header.{name}}}" for name in _CLIENT_FIELDS}}
    listener.notes.append("headers: as in HAProxy, each client can send these. Remove them if no proxy is in front.")


def compression(section: Section) -> dict[str, Any]:
    found: dict[str, list[str]] = {"algo": [], "type": []}
    for line in section.each("compression"):  # further lines add to these lists
        if (name := "".join(line.args[:1]).removesuffix("-res")) in found:
            use(line.args[0])
            found[name] += line.args[1:]
    words = found["algo"]
    flag(words, "identity")
    kinds = list(dict.fromkeys(f"{each}*" if use(each).endswith("/") else each for each in found["type"]))
    least = section.parsed(["compression", "minsize-res"], size)
    made = present(types=kinds, min_size=least and byte_size(least))
    return {"compress": made or "on"} if flag(words, "gzip", "deflate", "raw-deflate") else {}


def error_pages(section: Section, collections: Mapping[str, Section], plan: Plan) -> dict[str, str]:
    """Return the files of error pages by status. `collections` are the sections `http-errors`."""
    lines: dict[str, Line] = {}
    for line in section.each("errorfile", "errorfiles"):
        found = [line]
        if line.name == "errorfiles":
            named = collections.get("".join(line.args[:1]))
            statuses = [use(word) for word in line.args[1:] if word.isdigit()] if named is not None else []
            found = named.all("errorfile") if named is not None and use(line.args[0]) else []
            found = [each for each in found if not statuses or "".join(each.args[:1]) in statuses]
        lines |= {use(*each.args[:2]): each for each in found if each.args[1:]}
    files = {status: line.args[1] for status, line in lines.items() if line.args[1] != "/dev/null"}
    missing = [status for status, path in files.items() if not path.endswith(".http") or not os.path.isfile(path)]
    for status in missing[:1]:
        more = f", nor those for {', '.join(missing[1:])}" if missing[1:] else ""
        advice = f"there is no file {files[status]} here that ends in .http{more}; write `error_pages` later"
        plan.omit(lines[status].place, advice)
    if "200" in files and "200" not in missing:
        plan.omit(lines["200"].place, "only errors have pages")
    return {status: path for status, path in files.items() if status not in (*missing, "200")}
