"""A route in the form that exchanges use, and the interfaces through which other folders take part in an exchange.

`plans/routes.py` makes the plans. Their settings never change afterwards.
"""

import sys
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Final, Protocol

from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.proxy.upstream.pool_plan import Destination
from balancer.proxy.upstream.pool_shares import PoolShares
from balancer.routing.edits import RouteEdits
from balancer.routing.error_pages import ErrorPages
from balancer.routing.guards import Guards
from balancer.routing.late_edits import LateEdits
from balancer.routing.route_answer import RouteAnswer
from balancer.telemetry.cells import Cells, RouteMark
from balancer.telemetry.chosen_log import ChosenLog

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.local_replies import LocalReply
    from balancer.proxy.upstream.mirror import MirrorPlan

SAFE: Final = frozenset((b"GET", b"HEAD", b"OPTIONS"))
_UNGUARDED: Final = Guards()


class Gate(Protocol):
    """Decides whether a request may go on to the action of its route. CORS preflight requests skip the gates with
    `checks_login`, because browsers send them without a login.
    """

    checks_login: bool

    def check(self, exchange: Exchange) -> LocalReply | Awaitable[LocalReply | None] | None:
        """Return None if the request may pass, the response if it may not, or an awaitable if the result comes later.

        The awaitable must not raise exceptions. It is cancelled if the client is gone.
        """


class Handler(Protocol):
    """Gets the requests of a route in place of a pool: a folder, or a cache."""

    def begin(self, exchange: Exchange) -> None:
        """Answer a request, or hand it over to a pool. Raises ProtocolError."""


class ResponseFilter:
    """Changes responses on their way to the client, and passes them to the filter `inner`."""

    __slots__ = ("inner",)

    def __init__(self, inner: ResponseFilter | None) -> None:
        self.inner = inner

    def intercept(self, exchange: Exchange, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
        """Called from `on_head`. Return True if the filter sends the response itself."""
        return self.inner is not None and self.inner.intercept(exchange, head, content, last, trailers)

    def before_tunnel(self, exchange: Exchange) -> None:
        """Called for a response with the status 101."""
        if self.inner is not None:
            self.inner.before_tunnel(exchange)


class RoutePlan:
    """A route of one listener.

    - `special` means that the route does more than just forward every request to the same pool.
    - `carries_calls` means that a pool of the route speaks HTTP/2. Only then do the rules for gRPC apply. Otherwise any
      client could escape limits by its content type.
    - `only_forwards` means that only its gates can make the route `special`.
    - `destination` is None unless the action is one pool. `read` and `write` are the pools of a split by
      methods, and `shares` has those of a split by weights.
    - `ask_function` gets each request between the gates and the action. It is None without `python`.
    - `responses` has the counters of the statuses that the route has sent. Requests add them. `ok_responses` is that
      of 200, which saves most requests the lookup.
    - `on_uncached` shows the route's cache a response that has bypassed it.
    - `send_file` answers with the file that a response names. It is None without `internal_files`.
    - `redirects` has the changes for redirects of backends, or None if all responses have the same changes.
    - `translates` means that URLs in the requests of WebDAV clients may be changed.
    - `preflight` is the plan for CORS preflight requests, or None if the route has no CORS setting.
    """

    __slots__ = (
        "answer",
        "ask_function",
        "capture",
        "carries_calls",
        "chosen_log",
        "destination",
        "duration",
        "edits",
        "error_pages",
        "filter",
        "gates",
        "guards",
        "handler",
        "log_head",
        "mark",
        "max_body",
        "mirrors",
        "name",
        "ok_responses",
        "on_uncached",
        "only_forwards",
        "preflight",
        "read",
        "redirects",
        "requests",
        "responses",
        "rewrite",
        "send_file",
        "shares",
        "special",
        "timeout",
        "translates",
        "write",
    )

    def __init__(self, name: str, requests: Cells, duration: Cells, edits: RouteEdits) -> None:
        self.name = name
        self.requests = requests
        self.responses: dict[int, Cells] = {}
        self.ok_responses: Cells | None = None
        self.duration = duration
        self.mark = RouteMark(name)
        self.edits = edits
        self.special = self.translates = self.carries_calls = False
        self.timeout: float | None = None
        self.max_body: int | None = None
        self.gates: tuple[Gate, ...] = ()
        self.guards = _UNGUARDED
        self.ask_function: Callable[[Exchange], None] | None = None
        self.mirrors: list[MirrorPlan] | None = None
        self.only_forwards = False
        self.capture: Callable[[bytes], Mapping[str, bytes]] | None = None
        self.rewrite: Callable[[RequestHead, Mapping[str, bytes] | None], bytes] | None = None
        self.answer: RouteAnswer | None = None
        self.handler: Handler | None = None
        self.destination: Destination | None = None
        self.read: Destination | None = None
        self.write: Destination | None = None
        self.shares: PoolShares | None = None
        self.filter: ResponseFilter | None = None
        self.on_uncached: Callable[[Exchange, ResponseHead], None] | None = None
        self.send_file: Callable[[Exchange, ResponseHead], None] | None = None
        self.redirects: LateEdits | None = None
        self.error_pages: ErrorPages | None = None
        self.preflight: RoutePlan | None = None
        self.chosen_log: ChosenLog | None = None
        self.log_head: bytes | None = None

    def keep_counter(self, status: int, cells: Cells) -> None:
        if status == 200:
            self.ok_responses = cells
        else:
            self.responses[status] = cells

    def divert(self, gate: Gate, handler: Handler | None = None, limits: tuple[Gate, ...] = ()) -> RoutePlan:
        """Give a new plan only `limits` and `gate`. A `handler` replaces its answer, and applies `max_body` itself."""
        self.gates = (*limits, gate)
        if handler is not None:
            self.handler, self.answer, self.max_body = handler, None, sys.maxsize
        return self

    def guarding(self, finder: RoutePlan, handler: Handler) -> RoutePlan:
        """Return a plan that applies this route's guards to a file that `finder` has found. `handler` serves it."""
        plan = RoutePlan(self.name, self.requests, self.duration, self.edits)
        plan.mark = self.mark
        plan.responses = self.responses
        plan.chosen_log = self.chosen_log
        plan.log_head = self.log_head
        plan.error_pages = self.error_pages
        plan.capture = self.capture
        plan.filter = self.filter
        plan.guards = self.guards
        # A rate limit of both routes has counted the request already.
        plan.gates = tuple([gate for gate in self.gates if getattr(gate, "limit", None) not in finder.guards.checks])
        plan.ask_function = self.ask_function
        # The plan for preflights has no logins, so its answer must stay.
        plan.answer = self.answer if self.guards.refuses or not self.guards.answers else None
        plan.handler = handler
        plan.rewrite = finder.rewrite
        plan.timeout = finder.timeout
        plan.carries_calls = finder.carries_calls
        plan.send_file = finder.send_file
        return plan

    def split(self, method: bytes) -> Destination:
        """Return `read` for a safe method (RFC 9110 section 9.2.1), and `write` for any other."""
        destination = self.read if method in SAFE else self.write
        assert destination is not None
        return destination
