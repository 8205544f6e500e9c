"""Records of requests, as workers make them."""

from datetime import UTC, datetime
from typing import Any

from balancer.telemetry.request_record import AttemptRecord, RequestRecord, Trace

TRACE = Trace("4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7")
BEGAN = 1_800_000_000


def record(second: int = 0, **others: Any) -> RequestRecord:
    """A request that got 502, `second` seconds after BEGAN."""
    usual: dict[str, Any] = {
        "id": f"id-{second}",
        "time": datetime.fromtimestamp(BEGAN + second, UTC),
        "client": "192.0.2.7",
        "protocol": "HTTP/1.1",
        "method": "GET",
        "scheme": "https",
        "host": "shop.example",
        "path": "/cart",
        "listener": "web",
        "route": "shop",
        "pool": "app",
        "status": 502,
        "reason": "connect_failed",
        "duration_ms": 2.5,
        "kept_as": "failed",
    }
    return RequestRecord(**(usual | others))


def attempt(**others: Any) -> AttemptRecord:
    """An attempt that got 200."""
    usual: dict[str, Any] = {
        "pool": "app",
        "backend": "a",
        "address": "[2001:db8::1]:9001",
        "at_ms": 1.0,
        "duration_ms": 1.25,
        "connect_ms": 0.5,
        "first_byte_ms": 0.75,
        "status": 200,
        "reason": "ok",
    }
    return AttemptRecord(**(usual | others))
