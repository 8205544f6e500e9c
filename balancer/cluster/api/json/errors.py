"""Errors of the JSON API. They have the form of etcd 3.5 (grpc-gateway v1), plus the field `details` from etcd 3.6
(v2).

Some clients read the field `error` (etcd3gw), others read `message` and `code` (Patroni) or only the HTTP status.
"""

from typing import Any, Final

import msgspec

from balancer.cluster.api.messages import TOO_LARGE
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import TOO_MANY_REQUESTS
from balancer.transport.api.http_server import Response

JSON: Final = "application/json"

HTTP_STATUSES: Final[dict[int, tuple[int, str]]] = {
    1: (408, "Request Timeout"),  # CANCELED
    2: (500, "Internal Server Error"),  # UNKNOWN
    3: (400, "Bad Request"),  # INVALID_ARGUMENT
    4: (504, "Gateway Timeout"),  # DEADLINE_EXCEEDED
    5: (404, "Not Found"),  # NOT_FOUND
    6: (409, "Conflict"),  # ALREADY_EXISTS
    7: (403, "Forbidden"),  # PERMISSION_DENIED
    8: (429, "Too Many Requests"),  # RESOURCE_EXHAUSTED
    9: (400, "Bad Request"),  # FAILED_PRECONDITION
    10: (409, "Conflict"),  # ABORTED
    11: (400, "Bad Request"),  # OUT_OF_RANGE
    12: (501, "Not Implemented"),  # UNIMPLEMENTED
    13: (500, "Internal Server Error"),  # INTERNAL
    14: (503, "Service Unavailable"),  # UNAVAILABLE
    15: (500, "Internal Server Error"),  # DATA_LOSS
    16: (401, "Unauthorized"),  # UNAUTHENTICATED
}
"""The HTTP status for each gRPC code, as in grpc-gateway 1.16."""

PERMISSION_DENIED: Final = 7
INTERNAL: Final = 13

_CODES_OF_STATUSES: Final = {408: 4, 413: 3, 429: 8, 431: 8, 500: INTERNAL, 503: 14}


def error_answer(code: int, message: str) -> Response:
    body = {"error": message, "code": int(code), "message": message, "details": []}
    return Response(HTTP_STATUSES[code][0], msgspec.json.encode(body), JSON)


def error_piece(error: CoordinationError) -> bytes:
    """Return an error as the last piece of a stream that has already sent its HTTP status."""
    return msgspec.json.encode(_in_stream(error.code, error.message))


def stream_error_answer(error: CoordinationError) -> Response:
    """Return the error response for a stream that has not sent anything yet."""
    body = msgspec.json.encode(_in_stream(error.code, error.message))
    return Response(HTTP_STATUSES[error.code][0], body, JSON)


def _in_stream(code: int, message: str) -> dict[str, Any]:
    status, reason = HTTP_STATUSES[code]
    return {"error": {"grpc_code": int(code), "http_code": status, "message": message, "http_status": reason}}


def refusal(status: int, message: str) -> Response:
    """Return the answer to a request that the HTTP server refused. For 413 and 429, the answer has etcd's message."""
    code = _CODES_OF_STATUSES.get(status, Code.INVALID_ARGUMENT)
    if status == 413:
        return error_answer(code, TOO_LARGE)
    if status == 429:
        return error_answer(*TOO_MANY_REQUESTS)
    body = {"error": message, "code": int(code), "message": message, "details": []}
    return Response(status, msgspec.json.encode(body), JSON)
