"""The names of the values that lines of the access log can contain.

`balancer/telemetry/logged_request.py` computes the values. Texts can also contain the values of the request in
`value_names`.
"""

from collections.abc import Collection
from typing import Final

from balancer.config.model.value_names import is_known

FIELDS: Final = {
    "v": "version of this format, now 1",
    "time": "end of the request (RFC 3339, UTC, with milliseconds)",
    "id": "X-Request-Id of the client, or an id that the balancer has generated",
    "client": "address of the client",
    "listener": "name of the listener",
    "route": "name of the route, or `-` if no route matched",
    "pool": "name of the pool, or `-` if no pool was used",
    "backend": "name of the backend of the last attempt, or `-` if there was no attempt",
    "attempts": "number of attempts to get a response from a backend",
    "method": "method of the request, or `-` if it could not be read",
    "target": "path and query as sent by the client",
    "status": "status that the balancer sent to the client, or 499 or 0",
    "ended_by": "the side that ended the request early, or `-` if the request was completed",
    "phase": "step in which the request ended: `done`, `request_head`, `login`, `connect`, `response_body` and others",
    "reason": "cause in one word: `ok`, `connect_failed`, `client_gone` and others",
    "bytes_in": "bytes of the request, including its headers",
    "bytes_out": "bytes of the response, including its headers",
    "connect_ms": "time to connect to the backend in milliseconds, or null if no new connection was opened",
    "first_byte_ms": "time until the first byte of the backend's response in milliseconds, or null if there was no "
    "response",
    "total_ms": "time from the end of the request headers to the end of the response, in milliseconds",
}
"""The fields of a line by default, in their order."""
FURTHER: Final = {
    "request": "first line of the request, such as `GET /a?b=1 HTTP/1.1`",
    "protocol": "`HTTP/3.0`, `HTTP/2.0`, `HTTP/1.1`, `HTTP/1.0` or `TCP`",
    "cache": "what the cache of the route did: `hit`, `miss` and others, or `-`",
    "grpc_status": "status of a gRPC call as a number, or `-`",
    "body_bytes_out": "bytes of the response after its headers",
    "backend_address": "address of the backend of the last attempt, with its port",
    "backend_ms": "duration of the last attempt in milliseconds",
    "queue_ms": "time in the queue of the pool in milliseconds, or 0 if the request did not wait",
    "trace_id": "id of the request's trace, or else the id in the client's `traceparent`, or `-`",
    "span_id": "id of the balancer's span, or `-` if the balancer does not trace the request",
    "total_s": "`total_ms` in seconds",
    "connect_s": "`connect_ms` in seconds",
    "first_byte_s": "`first_byte_ms` in seconds",
    "backend_s": "`backend_ms` in seconds",
    "queue_s": "`queue_ms` in seconds",
    "time_local": "end of the request in the form of nginx and Apache: `20/Dec/2026:16:20:00 +0000`",
    "time_unix": "end of the request in seconds since 1970, with milliseconds",
}
"""Values that a line contains only if the configuration names them."""
ALL: Final = "all"
"""In a list of fields, this word stands for all default fields."""

COMMON: Final = '{client} - {user} [{time_local}] "{request}" {status} {body_bytes_out}'
TEMPLATES: Final = {"common": COMMON, "combined": f'{COMMON} "{{header.Referer}}" "{{header.User-Agent}}"'}
"""The named formats that are texts with placeholders. They give the same lines as in nginx and Apache."""
FORMATS: Final = ("json", "logfmt", *TEMPLATES)


def is_loggable(name: str, captures: Collection[str] = ()) -> bool:
    """Whether a line can contain the value `name`. `captures` are the groups of the route's `path_regex`."""
    return name in FIELDS or name in FURTHER or is_known(name, captures)
