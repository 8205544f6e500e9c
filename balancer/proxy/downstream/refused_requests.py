"""Refuses clients and unreadable requests. These refusals have no exchange, so this module counts and logs them."""

from typing import TYPE_CHECKING

from balancer.errors import BAD_REQUEST, Outcome
from balancer.protocols.http2.session import ENHANCE_YOUR_CALM, ERRORS, NO_ERROR
from balancer.proxy.exchange.local_replies import for_outcome
from balancer.proxy.exchange.refusals import UNREADABLE, request_line
from balancer.proxy.exchange.report import report_refusal

if TYPE_CHECKING:
    from balancer.proxy.downstream.client_connection import ClientConnection


def refuse(
    client: ClientConnection,
    outcome: Outcome,
    detail: str,
    begun: bytes | bytearray,
    seconds: float,
    *,
    close: bool,
) -> bytes:
    """Count and log a refusal, and return the response. `begun` is the part of a request that has arrived."""
    request = request_line(begun)
    listener, server = client.listener, client.context
    pages = listener.error_pages
    page = None if pages is None else pages.page(outcome.status, None)
    request_id = server.next_request_id()
    reply = for_outcome(outcome, None, listener.edits.edit_error, page=page, request_id=request_id)
    out = reply.text(server.date.refresh(), close=close, head=request[0] == b"HEAD")
    _record(client, outcome, detail, request, out=out, seconds=seconds, request_id=request_id)
    return out


def _record(
    client: ClientConnection,
    outcome: Outcome,
    detail: str,
    request: tuple[bytes, bytes],
    *,
    out: bytes = b"",
    seconds: float = 0.0,
    request_id: bytes = b"",
) -> None:
    """Count and log a refusal. `request` is the method and the target, and `out` the response."""
    listener, server = client.listener, client.context
    report_refusal(server, listener, client.peer_bytes, outcome, request=request, out=out, seconds=seconds)
    readable = None if request == UNREADABLE else request
    server.recorder.add_refusal(listener.name, client.peer, outcome, detail, readable, request_id=request_id)
    server.refusals.happened(
        listener=listener.name, client=client.peer, outcome=outcome, detail=detail, method=request[0], target=request[1]
    )


def record_malformed(client: ClientConnection, begun: bytes) -> None:
    """Count and log an HTTP/2 request with a malformed head. Such a request resets its stream (RFC 9113 section 8.1.1).
    `begun` is the data that the session delivered with its MALFORMED event.
    """
    name = begun.partition(b"\r\n\r\n")[2].decode("ascii", "backslashreplace")
    field = f"the field {name!r} is invalid, repeated, late or not allowed in HTTP/2 and HTTP/3"
    detail = field if name else "a pseudo-field is missing, or the length of the content is wrong"
    _record(client, BAD_REQUEST, detail, request_line(begun))


def record_fault(client: ClientConnection, code: int) -> None:
    """Count and log unreadable frames. Such frames end the connection (RFC 9113 section 5.4.1). `code` is 0 if the
    connection ends for another reason. Floods are handled by `Floods` instead.
    """
    if code in (NO_ERROR, ENHANCE_YOUR_CALM):
        return
    name = ERRORS[code] if code < len(ERRORS) else str(code)
    _record(client, BAD_REQUEST, f"the frames are invalid: {name}", UNREADABLE)
