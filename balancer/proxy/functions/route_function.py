"""Asks the function of a route about a request that has passed all gates, and applies the result.

Invariant: the action of the route begins only after a complete and valid answer that lets the request go on.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from balancer.clock import monotonic
from balancer.config.model import Route
from balancer.config.model.value_names import function_values
from balancer.errors import FUNCTION_FAILED, Outcome
from balancer.proxy.exchange import local_replies
from balancer.proxy.exchange.admission import Decided
from balancer.proxy.exchange.held_body import HeldBody
from balancer.proxy.functions import messages
from balancer.proxy.functions.link import Link
from balancer.proxy.functions.request_view import Question, RequestView
from balancer.proxy.upstream.pool_plan import Destination
from balancer.routing.networks import client_identity
from balancer.telemetry.request_record import FUNCTION, UPLOAD

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange

NOTED_AFTER: Final = 0.05  # seconds; a shorter wait is not worth the cost of a journal
ERROR_MAX: Final = 2000  # characters; the supervisor keeps 10,000 records
_UNCHANGED: Final = Decided(None, {})
_links: Final[WeakValueDictionary[bytes, Link]] = WeakValueDictionary()  # routes and listeners share them, by address


class RouteFunction:
    """`destinations` are the pools that the function may choose."""

    def __init__(
        self, route: Route, address: bytes, destinations: Mapping[str, Destination], view: RequestView
    ) -> None:
        assert route.python is not None
        self.settings = route.python
        self.view = view
        self._needed = [] if route.rewrite is None else function_values(route.rewrite.to)
        self.destinations = destinations
        self.link = _links.setdefault(address, Link(self.settings, address))

    def check_values(self, values: Mapping[str, str]) -> None:
        """Raises ValueError."""
        for name in self._needed:
            if name not in values:
                raise ValueError(f"`rewrite.to` needs {{python.{name}}}; return Decision(values={{{name!r}: ...}})")

    def ask(self, exchange: Exchange) -> None:
        """Raises ProtocolError."""
        call = Call(self, exchange)
        if self.settings.body is not None and exchange.head.length:
            call.collect_body(exchange, self.settings.body)
            return
        if exchange.uploading:
            exchange.downstream.pause_reading()
        exchange.wait_for(call)
        self.link.submit(call)


class Call:
    """The call for one request, and the `Wait` of its exchange. `_exchange` is None when it waits no longer.

    `_described` has the readings of the request that the function has yet to pass. The first one gives `_decided`.
    `_refusal` waits for the answer about a control.
    """

    __slots__ = (
        "_began",
        "_body",
        "_decided",
        "_described",
        "_exchange",
        "_function",
        "_refusal",
        "_sends",
        "_user",
        "client",
    )

    def __init__(self, function: RouteFunction, exchange: Exchange) -> None:
        self.client = client_identity(exchange.client_address())
        self._function = function
        self._exchange: Exchange | None = exchange
        self._described = function.view.describe(exchange)
        self._decided: Decided | None = None
        self._refusal: Callable[[], None] | None = None
        self._user = exchange.admission.user or b""
        self._body: HeldBody | None = None
        self._began = monotonic()
        self._sends = 0

    def collect_body(self, exchange: Exchange, limit: int) -> None:
        # The call begins in a later turn, because the connection cannot take a refusal while it delivers the body.
        on_complete = partial(exchange.server.loop.call_soon, self._body_arrived)
        self._body = HeldBody(self._function.link.bodies, self.client, on_complete)
        exchange.hold_body(self._body, limit)
        exchange.wait_for(self)

    def _body_arrived(self) -> None:
        if self._exchange is not None:
            self._note_wait(self._exchange, UPLOAD)
            self._function.link.submit(self)

    def _note_wait(self, exchange: Exchange, kind: str) -> None:
        now = monotonic()
        if now - self._began >= NOTED_AFTER:
            journal = exchange.open_journal()
            journal.begin_wait(kind, self._began)
            journal.end_wait(now)
        self._began = now

    def cancel(self) -> None:
        if self._exchange is not None:
            is_uploading = self._body is not None and self._exchange.uploading
            self._note_wait(self._exchange, UPLOAD if is_uploading else FUNCTION)
        self._exchange = None
        self._function.link.withdraw(self)

    # Called by the link.

    def message(self) -> bytes:
        self._sends += 1
        described = self._described[0].reading.pack(watch=len(self._described) > 1)
        return messages.pack_call(described, self._user, b"" if self._body is None else self._body.content)

    def may_resend(self, sends_max: int) -> bool:
        return self._exchange is not None and self._sends < sends_max

    def fail(self, outcome: Outcome, problem: str) -> None:
        exchange = self._exchange
        if exchange is not None:
            self.cancel()
            exchange.resume(partial(self._refuse, exchange, outcome, problem))

    def answered(self, answer: bytes) -> None:
        exchange = self._exchange
        if exchange is None:
            return
        try:
            step = self._next_step(exchange, answer)
        except ValueError as error:
            self.fail(FUNCTION_FAILED, f"invalid result: {error}")
            return
        self._exchange = None
        self._note_wait(exchange, FUNCTION)
        exchange.resume(step)

    def _next_step(self, exchange: Exchange, answer: bytes) -> Callable[[], None]:
        """Raises ValueError."""
        if answer == messages.GO_ON:
            self._check_values({})
            return partial(self._go_on, exchange, _UNCHANGED)
        result, body = messages.unpack_answer(answer)
        if isinstance(result, messages.Raised):
            return self._after_refusal(exchange, partial(self._refuse, exchange, FUNCTION_FAILED, result.traceback))
        if isinstance(result, messages.Reply):
            reply = partial(_reply, exchange, result.status, result.checked_fields(), body)
            return self._after_refusal(exchange, reply)
        self._check_values(result.values)
        destination = None
        if result.pool is not None:
            destination = self._function.destinations.get(result.pool)
            if destination is None:
                raise ValueError(f"the pool {result.pool[:80]!r} is not in `python.pools` of the route")
        return partial(self._go_on, exchange, Decided(destination, result.checked_values()), result.unread)

    def _after_refusal(self, exchange: Exchange, refusal: Callable[[], None]) -> Callable[[], None]:
        control = self._described[0].control
        if control is not None:
            self._refusal = refusal
            self._described[0] = Question(control)
        elif self._refusal is not None:  # the function refuses any parameter, so their text is not the cause
            self._refusal = None
            del self._described[0]
        else:
            return refusal
        return partial(self._ask_next, exchange)

    def _check_values(self, values: Mapping[str, str]) -> None:
        if self._decided is None:  # those for further readings are not used
            self._function.check_values(values)

    def _go_on(self, exchange: Exchange, decided: Decided, unread: frozenset[str] = frozenset()) -> None:
        if self._refusal is not None:
            self._refusal()
            return
        self._decided = self._decided or decided
        passed = self._described.pop(0).reading
        if self._described:
            self._described = [each for each in self._described if each.reading.differs(passed, unread)]
        self._ask_next(exchange)

    def _ask_next(self, exchange: Exchange) -> None:
        assert self._decided is not None
        if not self._described:
            exchange.follow(self._decided)
            return
        self._exchange = exchange
        self._sends = 0
        exchange.wait_for(self)
        self._function.link.submit(self)

    def _refuse(self, exchange: Exchange, outcome: Outcome, problem: str) -> None:
        exchange.open_journal().note_function_error(f"{self._function.settings.label}: {problem[-ERROR_MAX:]}")
        exchange.reply_at_once(exchange.refusal(outcome))


def _reply(exchange: Exchange, status: int, fields: bytes, body: bytes) -> None:
    exchange.reply_at_once(local_replies.by_function(exchange, status, fields, body))
