"""Logs why requests were refused. The event log explains the reason, and the access log has only its code."""

import re
from typing import TYPE_CHECKING

from balancer.clock import monotonic
from balancer.errors import Outcome
from balancer.protocols.http1.message import TOKEN
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger

if TYPE_CHECKING:
    from balancer.protocols.http1.message import RequestHead
    from balancer.proxy.exchange.client_side import ClientSide

log = get_logger()

LINES_PER_MINUTE = 20  # per worker, which is at most 20 MB a day
TARGET_BYTES = 300
DETAIL_CHARACTERS = 200  # a detail can quote the request
UNREADABLE = (b"-", b"-")
_request_line = re.compile(rb"(" + TOKEN + rb") +([!-~]+)").match


def request_line(begun: bytes | bytearray) -> tuple[bytes, bytes]:
    """Return the method and target of a request that may be invalid. Both are b"-" if they cannot be read."""
    match = _request_line(begun)
    return (match[1], match[2]) if match else UNREADABLE


class Refusals:
    __slots__ = ("_limit",)

    def __init__(self) -> None:
        self._limit = LineLimit(LINES_PER_MINUTE)

    def happened(
        self, *, listener: str, client: str, outcome: Outcome, detail: str, method: bytes, target: bytes
    ) -> None:
        """Log a refused request. If `detail` is empty, log nothing, because the outcome in the access log is enough."""
        unlogged = self._limit.admit((listener, client, outcome.reason, detail), monotonic()) if detail else None
        if unlogged is not None:
            log.info(
                events.REQUEST_REFUSED,
                listener=listener,
                client=client or "unix",
                method=method[:TARGET_BYTES].decode("ascii", "backslashreplace"),
                target=target[:TARGET_BYTES].decode("ascii", "backslashreplace"),
                reason=outcome.reason,
                detail=detail[:DETAIL_CHARACTERS],
                unlogged=unlogged,
            )


def log_refusal(refusals: Refusals, client: ClientSide, head: RequestHead, outcome: Outcome, detail: str) -> None:
    """Log why a request with a complete head is refused."""
    refusals.happened(
        listener=client.listener.name,
        client=client.view(head).address,
        outcome=outcome,
        detail=detail,
        method=head.method,
        target=head.target,
    )
