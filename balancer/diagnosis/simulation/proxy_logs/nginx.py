"""Reads a line of nginx: the combined format with further values, `name=value` pairs, LTSV, or JSON.

nginx logs the end of a request, and durations in seconds. The values of `$upstream_*` are lists, with one item for each
attempt. Each line is read alone, so the format may change within a file.
"""

import re
from typing import Final

from balancer.diagnosis.simulation.access_log import NOTHING
from balancer.diagnosis.simulation.proxy_logs.proxy_line import (
    UNNAMED,
    MissingFieldError,
    ProxyLine,
    client_of,
    common_format,
    method_and_target,
    moment,
)
from balancer.errors import COMPLETED, POOL_DOWN

PRODUCT: Final = "nginx"
_FORMAT: Final = (
    'log_format timed \'$remote_addr - $remote_user [$time_local] "$request" $status $body_bytes_sent "$http_referer" '
    '"$http_user_agent" msec=$msec rt=$request_time urt="$upstream_response_time" ua="$upstream_addr"\';'
)
_REMEDY: Final = f"Write this into `http` of nginx.conf:\n  {_FORMAT}\n  access_log /var/log/nginx/timed.log timed;"
LOG_BACKENDS: Final = 'add ua="$upstream_addr" to log_format'
LOG_EXACT_TIMES: Final = "add msec=$msec to log_format"
_BY_SIZE: Final = (
    "the durations in the log have no names. The longest one of a line is read as $request_time, and the next one as "
    "$upstream_response_time"
)
_BY_FORM: Final = "an address with a port but without a name is read as $upstream_addr"
_ONLY_ONE: Final = "lines with only one duration do not separate the time of the backend from that of a slow client"

# The usual names of each variable. The first name that a line has wins.
_NAMES: Final = {
    "time": ("msec", "time_iso8601", "time_local", "time", "timestamp", "@timestamp", "ts"),
    "total": ("request_time", "rt", "req_time", "reqtime"),
    "upstream_time": ("upstream_response_time", "urt", "ut", "upstream_time", "apptime"),
    "header_time": ("upstream_header_time", "uht"),
    "address": ("upstream_addr", "upstream_address", "upstream", "ua"),
    "pool": ("proxy_upstream_name", "upstream_name"),
    "status": ("status",),
    "client": ("remote_addr", "client"),
    "request": ("request", "req"),
    "method": ("request_method", "method"),
    "target": ("request_uri", "uri", "path"),
}
_QUOTED = r'"((?>(?:[^"\\]|\\.)*))"'
_LIST = r"\S++(?>(?:(?:(?<=,) | : )\S++)*)"
# nginx does not always write valid JSON: a list or a `-` may stand without quotes.
_json_pairs = re.compile(rf'"([\w@]{{1,64}})" ?: ?(?:{_QUOTED}|([^"{{}}]*))').findall
_words = re.compile(rf"(?:(\w{{1,64}})=)?(?:{_QUOTED}|({_LIST}))").findall
_referer_and_agent = re.compile(rf"^(?: +{_QUOTED}){{2}}")
_ingress = re.compile(  # the default format of ingress-nginx
    rf" \d+ (?P<total>\d+\.\d{{3}}) \[(?P<pool>[^] ]*)\] (?:\[[^] ]*\] )?(?P<address>{_LIST}) {_LIST} "
    rf"(?P<upstream_time>{_LIST}) "
).match
_items = re.compile(r", ?| : ?").split
_is_duration = re.compile(r"\d{1,6}\.\d{3}").fullmatch
_is_msec = re.compile(r"\d{10}\.\d{3}").fullmatch
_is_address = re.compile(r"(?:\d{1,3}(?:\.\d{1,3}){3}|\[[0-9a-fA-F:.]+\]):\d{1,5}|unix:\S+").fullmatch
_is_upstream_name = re.compile(r"[A-Za-z][\w-]+").fullmatch
_is_named = re.compile(
    r'(?:"|\s)(?:request_time|upstream_addr|upstream_response_time|remote_addr|time_local|time_iso8601)(?:" ?:|=)'
).search
_is_ltsv = re.compile(r"\t(?:status|reqtime|request_time):").search


def recognises(text: str) -> bool:
    return bool(common_format(text) or _is_named(text) or _is_ltsv(text))


def parse(text: str) -> ProxyLine:
    """Raises ValueError."""
    values, unnamed = _values(text)
    assumed = _guess(values, unnamed)
    attempts = _seconds(values.get("upstream_time", ""))
    totals = _seconds(values.get("total", ""))
    if not totals and not attempts:
        raise MissingFieldError(f"it has no durations ($request_time). {_REMEDY}")
    for name, variable in (("time", "$msec or $time_local"), ("status", "$status")):
        if name not in values:
            raise MissingFieldError(f"it has no {variable}. {_REMEDY}")
    total = sum(totals or attempts)
    time, is_rough = moment(values["time"])
    status = int(values["status"].replace(NOTHING, "0"))
    tried = [item for item in _items(values.get("address", "")) if item not in ("", NOTHING)]
    backend, reason = tried[-1] if tried and _is_address(tried[-1]) else UNNAMED, COMPLETED.reason
    if backend == UNNAMED and attempts and status == 502 and tried:  # nginx logs the name of an upstream that is down
        backend, reason = NOTHING, POOL_DOWN.reason
    heads = _seconds(values.get("header_time", "")) or attempts
    method, target = method_and_target(values.get("request", ""))
    pool = values.get("pool", UNNAMED)
    return ProxyLine(
        time=time,
        pool=UNNAMED if pool == NOTHING else pool,
        backend=backend,
        status=status,
        reason=reason,
        total_ms=total * 1000,
        first_byte_ms=None if status == 499 else (heads[-1] if heads else total) * 1000,
        backend_ms=max(total - sum(attempts[:-1]), 0.0) * 1000 if attempts else None,
        attempts=max(len(attempts), len(tried) if backend else 0, 1),
        client=values.get("client", ""),
        method=values.get("method", method),
        target=values.get("target", target),
        is_rough=is_rough,
        assumed=assumed + ((_ONLY_ONE,) if not (totals and attempts) and status != 499 else ()),
    )


def _values(text: str) -> tuple[dict[str, str], list[str]]:
    """Return the values by the keys of _NAMES, and the values that have no name."""
    values: dict[str, str] = {}
    unnamed: list[str] = []
    if common := common_format(text):
        date, request, status, _, rest = common.groups()
        values = {"time": date, "request": request, "status": status, "client": client_of(text[: common.start()])}
        rest = _referer_and_agent.sub("", rest, count=1)  # clients can write anything there
        words = _words(rest)
        named = {name: quoted or plain for name, quoted, plain in words if name and name not in _NAMES["time"][1:]}
        unnamed = [quoted or plain for name, quoted, plain in words if not name]
        if ingress := _ingress(rest):
            values, unnamed = values | ingress.groupdict(), []
    elif _is_ltsv(text):
        pairs = (item.partition(":") for item in text.split("\t"))
        named = {name: value.strip("[]") if name.startswith("time") else value for name, _, value in pairs}
    elif not _is_named(text):
        raise ValueError("it is not in the format of the other lines")
    elif '":' in text or '" :' in text:
        if not text.endswith("}"):
            raise ValueError("it is cut off")
        named = {name: quoted or plain.strip(", ").replace("null", "") for name, quoted, plain in _json_pairs(text)}
    else:
        named = {name: quoted or plain for name, quoted, plain in _words(text) if name}
    for key, names in _NAMES.items():
        if found := next((name for name in names if name in named), None):
            values[key] = named[found]
    return values, unnamed


def _guess(values: dict[str, str], unnamed: list[str]) -> tuple[str, ...]:
    """Add the values that their form identifies. Returns notes."""
    durations, addresses, notes = [], [], []
    for word in unnamed:
        items = [item for item in _items(word) if item not in ("", NOTHING)]
        if _is_msec(word):
            values["time"] = word
        elif items and all(map(_is_duration, items)):
            durations.append((round(sum(map(float, items)), 3), -len(items), word))
        elif items and _is_address(items[0]):
            addresses.append(word)
    if "address" not in values and addresses:
        if len(set(addresses)) > 1:
            raise ValueError(f"it has several addresses without names; {LOG_BACKENDS}")
        values["address"] = addresses[0]
        notes.append(_BY_FORM)
    elif "address" not in values and values.get("status") == "502":
        values["address"] = next(filter(_is_upstream_name, unnamed), "")
    # `$request_time` is never a list. Rounding can make it shorter than the sum of a list.
    durations.sort(key=lambda each: (each[1] == -1, each[0]))
    if "total" not in values and durations and durations[-1][1] == -1:
        values["total"] = durations.pop()[2]
    if "upstream_time" not in values and durations:
        values["upstream_time"] = max(durations)[2]
        notes.append(_BY_SIZE)
    return tuple(notes)


def _seconds(text: str) -> list[float]:
    try:
        return [float(item.removesuffix("s")) for item in _items(text) if item not in ("", NOTHING)]
    except ValueError:
        raise ValueError("a duration is not a number of seconds") from None
