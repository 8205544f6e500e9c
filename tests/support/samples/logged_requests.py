"""A request as the formats of the access log see it."""

from types import SimpleNamespace
from typing import Any

from balancer.balancing.backend import Address
from balancer.errors import COMPLETED
from balancer.routing.values import RequestValues
from balancer.telemetry.logged_request import LoggedRequest

_USUAL: dict[str, Any] = {
    "now": 1795262400.25,
    "request_id": b"id-1",
    "listener": b"web",
    "route": b"everything",
    "method": b"GET",
    "target": b"/",
    "protocol": b"HTTP/1.1",
    "status": 200,
    "outcome": COMPLETED,
    "total": 0.00131,
    "head": None,
    "grpc_status": -1,
}
_DETAILS: dict[str, Any] = {
    "client": b"192.0.2.1",
    "pool": b"api",
    "backend": SimpleNamespace(log_name=b"b1", address=Address("10.0.0.1", 80)),
    "attempts": 1,
    "bytes_in": 100,
    "bytes_out": 20_000,
    "body_bytes_out": 19_800,
    "first_byte": 0.00123,
}


def logged_request(*, values: RequestValues | None = None, **changes: Any) -> LoggedRequest:
    """`changes` have the names of attributes, or of methods that are to return them."""
    logged = LoggedRequest()
    for name, value in (_USUAL | _DETAILS | changes | {"values": values}).items():
        setattr(logged, name, value if name in _USUAL else lambda value=value: value)
    return logged
