"""Reads a line of Caddy's access log, in the format `json` or `console`.

Caddy logs the end of a request, and its duration in seconds. It names the backend only with `log_append`.
"""

import re
from typing import Final

import msgspec

from balancer.diagnosis.simulation.proxy_logs.proxy_line import (
    TUNNEL,
    UNNAMED,
    MissingFieldError,
    ProxyLine,
    is_event_stream,
    moment,
)

PRODUCT: Final = "Caddy"
LOG_BACKENDS: Final = "write `log_append upstream {http.reverse_proxy.upstream.hostport}` into the site"
LOG_EXACT_TIMES: Final = "remove `time_format` from `log`"
_REMEDY: Final = "Write this into the site in the Caddyfile, without a filter:\n  log {\n    format json\n  }"
_IN_SECONDS: Final = "`duration` is read as seconds, which is right unless `duration_format` is set"
_NANOSECONDS_MIN: Final = 10_000  # Caddy writes a whole number of seconds only by chance, and never such a large one
_UNITS: Final = {"h": 3600, "m": 60, "s": 1, "ms": 1e-3, "µs": 1e-6, "us": 1e-6, "ns": 1e-9}
_PART = r"(\d{1,12}(?:\.\d{1,9})?)(h|ms|m|s|µs|us|ns)"
_console_time = re.compile(r"\d{4}/\d\d/\d\d \d\d:\d\d:\d\d(?:\.\d+)?|\d\.\d+e\+09").search
_is_access = re.compile(r'"msg": ?"handled request"|\shandled request\s+\{').search


class _Request(msgspec.Struct):
    client_ip: str = ""
    remote_ip: str = ""
    method: str = "GET"
    uri: str = "/"


class _Fields(msgspec.Struct):
    content_type: list[str] | str | None = msgspec.field(default=None, name="Content-Type")


class _Entry(msgspec.Struct):
    ts: int | float | str | None = None
    duration: int | float | str | None = None
    status: int | None = None
    request: _Request = msgspec.field(default_factory=_Request)
    resp_headers: _Fields | None = None
    upstream: str | None = None
    upstream_addr: str | None = None
    upstream_host: str | None = None


_decode = msgspec.json.Decoder(_Entry).decode


def recognises(text: str) -> bool:
    return bool(_is_access(text))


def parse(text: str) -> ProxyLine:
    """Raises ValueError and the errors of msgspec."""
    if not _is_access(text):  # the error log repeats failed requests with the same fields
        raise ValueError("its message is not `handled request`")
    start = text.find("{")
    entry = _decode(text[start:])
    if entry.ts is None and (console := _console_time(text, 0, start)):
        entry.ts = console[0]
    if entry.ts is None or entry.duration is None or entry.status is None:
        missing = next(name for name in ("duration", "ts", "status") if getattr(entry, name) is None)
        raise MissingFieldError(f"it has no field `{missing}`. {_REMEDY}")
    time, is_rough = moment(str(entry.ts))
    total, status = _seconds(entry.duration) * 1000, entry.status or 499  # 0 means that the client left
    if entry.resp_headers is not None and is_event_stream("".join(entry.resp_headers.content_type or "")):
        status = TUNNEL
    return ProxyLine(
        time=time,
        pool=UNNAMED,
        backend=entry.upstream or entry.upstream_addr or entry.upstream_host or UNNAMED,
        status=status,
        total_ms=total,
        first_byte_ms=None if status == 499 else total,
        client=entry.request.client_ip or entry.request.remote_ip,
        method=entry.request.method,
        target=entry.request.uri,
        is_rough=is_rough,
        assumed=(_IN_SECONDS,) if isinstance(entry.duration, float) else (),
    )


def _seconds(duration: float | str) -> float:
    if not isinstance(duration, str):
        return duration / 1e9 if isinstance(duration, int) and duration >= _NANOSECONDS_MIN else duration
    if not re.fullmatch(f"(?:{_PART}){{1,3}}", duration):
        raise ValueError("`duration` is not a time such as 1.5s")
    return sum(float(number) * _UNITS[unit] for number, unit in re.findall(_PART, duration))
