"""Reads a line of Traefik's access log, in the format `common` or `json`.

Traefik logs the beginning of a request. `common` has whole seconds, a duration in milliseconds, and the router in place
of the service. `json` has nanoseconds.

The status 0 is no failure: Traefik logs it for WebSockets, and for streams that their client ended.
"""

import re
from datetime import timedelta
from typing import Final

import msgspec

from balancer.diagnosis.simulation.proxy_logs.proxy_line import (
    TUNNEL,
    UNNAMED,
    MissingFieldError,
    ProxyLine,
    client_of,
    common_format,
    is_event_stream,
    method_and_target,
    moment,
)

PRODUCT: Final = "Traefik"
LOG_BACKENDS: Final = "start Traefik with --accesslog.format=json --accesslog.fields.defaultmode=keep"
LOG_EXACT_TIMES: Final = "start Traefik with --accesslog.format=json"
_PORTS: Final = {"http": ":80", "h2c": ":80", "https": ":443"}
_common_end = re.compile(r' (?:\d+|-) (?:"([^"]*)"|-) (?:"([^"]*)"|-) (\d+)ms$').search
_is_json = re.compile(r'"(?:DownstreamStatus|StartUTC|RequestMethod|OriginDuration|ServiceAddr)" ?:').search
_has_port = re.compile(r":\d+$").search


class _Entry(msgspec.Struct, rename="pascal"):
    start: str | None = msgspec.field(default=None, name="StartUTC")
    start_local: str | None = None
    duration: int | None = None
    origin_duration: int = 0
    downstream_status: int | None = None
    service_name: str = UNNAMED
    service_addr: str = UNNAMED
    service_url: object = msgspec.field(default=None, name="ServiceURL")  # version 2 logs an object
    router_name: str = UNNAMED
    retry_attempts: int = 0
    client_host: str = ""
    request_method: str = "GET"
    request_path: str = "/"
    content_type: str = msgspec.field(default="", name="downstream_Content-Type")  # only if headers are logged


_decode = msgspec.json.Decoder(_Entry).decode


def recognises(text: str) -> bool:
    return bool(_is_json(text) or (text.endswith("ms") and _common_end(text)))


def parse(text: str) -> ProxyLine:
    """Raises ValueError and the errors of msgspec."""
    entry = _decode(text[text.find("{") :]) if _is_json(text) else _common(text)
    start = entry.start or entry.start_local
    if start is None or entry.duration is None or entry.downstream_status is None:
        missing = "Duration" if entry.duration is None else "StartUTC" if start is None else "DownstreamStatus"
        raise MissingFieldError(
            f"it has no field `{missing}`. Start Traefik with:\n  --accesslog.fields.names.{missing}=keep"
        )
    began, is_rough = moment(start)
    total, status = entry.duration / 1e6, entry.downstream_status
    return ProxyLine(
        time=began + timedelta(milliseconds=total),
        pool=entry.service_name or entry.router_name,
        route=entry.router_name,
        backend=_address(entry.service_url if isinstance(entry.service_url, str) else entry.service_addr),
        status=TUNNEL if not status or is_event_stream(entry.content_type) else status,
        total_ms=total,
        first_byte_ms=None if status == 499 else entry.origin_duration / 1e6 or total,
        attempts=entry.retry_attempts + 1,
        client=entry.client_host,
        method=entry.request_method,
        target=entry.request_path,
        is_rough=is_rough,
    )


def _common(text: str) -> _Entry:
    head, end = common_format(text), _common_end(text)
    if head is None or end is None:
        raise ValueError("it is not in the format of the other lines")
    router, url = (UNNAMED if each in (None, "-") else each for each in end.group(1, 2))
    method, target = method_and_target(head[2])
    return _Entry(
        start=head[1],
        duration=int(end[3]) * 1_000_000,
        downstream_status=int(head[3].replace("-", "0")),
        service_url=url,
        router_name=router,
        client_host=client_of(text[: head.start()]),
        request_method=method,
        request_path=target,
    )


def _address(url: str) -> str:
    scheme, _, rest = url.rpartition("://")
    address = rest.partition("/")[0]
    return address if _has_port(address) else address + _PORTS.get(scheme, "")
