"""Responses that ask the balancer to send a file, with X-Accel-Redirect or X-Sendfile."""

from typing import Final

from balancer.clock import monotonic
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger

log: Final = get_logger()
PATH_BYTES: Final = 300
_unlogged: Final = LineLimit(5)


def is_meant(request: RequestHead, head: ResponseHead) -> bool:
    """Whether a response that names a file means it. An application may set X-Sendfile first and refuse afterwards, so
    Apache acts only on 200. Flask answers a range with 206. nginx follows X-Accel-Redirect with every status.
    """
    by_place, name = head.named_file()
    succeeds = head.status == 200 or (head.status == 206 and bool(request.field(b"range")))
    return not by_place or (succeeds and bool(name))


def log_not_allowed(route: str, head: ResponseHead) -> None:
    unlogged = _unlogged.admit(route, monotonic())
    if unlogged is not None:
        path = head.named_file()[1][:PATH_BYTES].decode("utf-8", "backslashreplace")
        detail = f"the backend asks the balancer to send it; add its folder to internal_files of route {route}"
        log.warning(events.FILE_NOT_SENT, path=path, detail=detail, unlogged=unlogged)
