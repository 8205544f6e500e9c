"""The record of what happened to one request. `balancer why` prints such records, and traces are made from them.

A worker makes the record when the exchange ends, and sends it to the supervisor. The two processes can have different
versions, so new fields need a default value. Times that end in `_ms` are milliseconds, and `at_ms` counts from the end
of the request's head.

Invariant: a record never contains the query or the path parameters. Of the header fields, it contains only the host,
the ids and Upgrade. Only the message of a function's exception can quote more.
"""

from datetime import datetime

import msgspec

SLOW = 1.0  # seconds; a person notices when a request takes this long

# The reasons for keeping a record for `balancer why`.
FAILED, REPEATED, WAS_SLOW = "failed", "repeated", "slow"
# What a request can wait for before an attempt.
LOGIN, RATE_LIMIT, UPLOAD, QUEUE = "login", "rate_limit", "upload", "queue"
CACHE = "cache"
FUNCTION = "function"
RESTART = "restart"


class Wait(msgspec.Struct, frozen=True, gc=False):
    """A time in which the request waited at the balancer."""

    kind: str
    at_ms: float
    duration_ms: float


class AttemptRecord(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One attempt at a backend."""

    pool: str
    backend: str
    address: str
    at_ms: float
    duration_ms: float
    connect_ms: float | None  # None if no new connection was opened
    first_byte_ms: float | None  # None without a response
    status: int  # the status of the backend's response, or 0
    reason: str  # a reason in `errors.OUTCOMES`
    detail: str = ""
    decision: str = ""  # the reason why another attempt followed, or why there was no further attempt
    span_id: str = ""  # only for traced requests
    url: str = ""  # the URL that was requested from the backend; only for traced requests


class Trace(msgspec.Struct, frozen=True, gc=False):
    """The place of a request in its trace. Ids are hexadecimal. `parent_id` is "" if the trace began here."""

    trace_id: str
    span_id: str
    parent_id: str = ""
    state: str = ""  # the client's tracestate
    random: bool = False  # the client has said that the trace id is random


class RequestRecord(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One request. `route` and `pool` are "" if it had none. A refused head or connection has no `protocol`."""

    id: str
    time: datetime  # the end of the request's head
    client: str
    protocol: str
    method: str
    scheme: str
    host: str
    path: str
    listener: str
    route: str
    pool: str
    status: int  # the status that the client got, or 0
    reason: str
    duration_ms: float
    head_ms: float | None = None  # for a stream or a tunnel: the time until its head, which the metrics count
    kept_as: str = ""  # FAILED, REPEATED or WAS_SLOW; "" if the record is only for a trace
    left_pool: str = ""  # the first pool, if the request went on to the fallback pool
    cache: str = ""  # what the cache of the route did, as in the access log
    grpc_status: str = ""  # its name, for a call of gRPC; `status` is then what the call counts as
    concurrency_limit: int = 0  # the adaptive limit because of which the request waited or was refused, or 0
    login: str = ""  # why `jwt` or `oidc` refused the request, as a clause
    function_error: str = ""  # why the Python function failed, such as a traceback
    refusal: str = ""  # what is wrong with an invalid or ambiguous request, or with a connection
    removed_upgrade: str = ""  # the value of an Upgrade field that was not passed on
    waits: tuple[Wait, ...] = ()
    attempts: tuple[AttemptRecord, ...] = ()
    trace: Trace | None = None
    balancer: str = ""  # its name, in an answer for a whole cluster


class Recorded(msgspec.Struct, frozen=True):
    """The records of one worker since its last report.

    `skipped` and `untraced` count the requests that got no record because of the worker's limits: `skipped` for
    `balancer why`, and `untraced` for traces.
    """

    requests: tuple[RequestRecord, ...] = ()
    skipped: int = 0
    untraced: int = 0
