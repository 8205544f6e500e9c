"""Our own errors for calls of gRPC. Their clients read only `grpc-status` and `grpc-message`, never a body."""

from balancer.errors import COMPLETED, Outcome
from balancer.protocols import grpc
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.exchange.local_replies import LocalReply
from balancer.routing.cors import EXPOSE_GRPC_STATUS

_TYPE: tuple[bytes, ...] = (b"content-type:",)
_TYPE_AND_STATUS: tuple[bytes, ...] = (*_TYPE, b"grpc-status:", b"grpc-message:")


def as_status(reply: LocalReply, call: grpc.Call, request: RequestHead, reset_code: int) -> LocalReply:
    """Return `reply` as trailers-only: one head with the status 200. After any other form, clients do not retry.

    If a login service or a route has named an error of gRPC, it stays. A refusal never has the status OK.
    """
    named = grpc.status_in(reply.fields)
    if named > grpc.OK:
        call.end_with(named)
        replaced, ending = _TYPE, b""
    else:
        replaced, ending = _TYPE_AND_STATUS, end(call, reply.outcome, reply.status, reset_code)
    kept = [line for line in reply.fields.splitlines(keepends=True) if not line.lower().startswith(replaced)]
    if call.is_web and b"Access-Control-Allow-Origin:" in reply.fields:
        kept.append(EXPOSE_GRPC_STATUS[2:] + b"\r\n")
    kind = request.field(b"content-type")[0] if call.is_web else b"application/grpc"
    fields = b"Content-Type: %b\r\n%b%b" % (kind, ending, b"".join(kept))
    return LocalReply(reply.outcome, 200, fields, b"", b"")


def end(call: grpc.Call, outcome: Outcome, status: int, reset_code: int) -> bytes:
    """Give `call` its status, and return the fields for it. `status` is what a client of HTTP would get."""
    call.end_with(grpc.own_status(outcome, status, reset_code))
    why = f"the route answers with the HTTP status {status}" if outcome is COMPLETED else outcome.cause
    return grpc.status_lines(call.status, f"balancer: {why}" + ("" if outcome is COMPLETED else f" ({outcome.reason})"))
