"""Lets requests pass the gates of their routes. See `balancer/proxy/gates/route_gates.py`.

Invariant: each request either reaches the action of its route or gets one refusal. If a gate raises an exception, the
request is refused.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import INTERNAL_ERROR, ProtocolError
from balancer.proxy.exchange.local_replies import LocalReply
from balancer.routing.rate_limits.shared_counts import take
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger
from balancer.telemetry.request_record import LOGIN, RATE_LIMIT

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.plans.snapshot import RoutePlan

log: Final = get_logger()
LINES_PER_MINUTE: Final = 5  # each line has a long traceback, and one line is enough to find the bug
_unlogged: Final = LineLimit(LINES_PER_MINUTE)


def pass_gates(exchange: "Exchange", route: "RoutePlan") -> bool:
    """Let a request pass the gates of its route. Return True if it has passed all of them at once. Otherwise, the
    request was refused, or it waits at a gate, and `Exchange.act` is called later. Raises ProtocolError.
    """
    limit = route.client_limit
    if limit is not None and (meter := limit.meter) is not None and not exchange.downstream.trusted:
        # Fast path for the usual kind of rate limit. The general code would cost 13 % more Python time per request.
        tag = meter.tags.get(exchange.downstream.peer)
        if tag is not None and not take(meter.cells, meter.at_once, tag, exchange.started):
            meter.passed[0] += 1
            if meter.shared_use is not None:
                meter.shared_use.add(tag, meter.interval)
            return True
    return _pass(exchange, route, 0)


def _pass(exchange: "Exchange", route: "RoutePlan", first: int) -> bool:
    """Pass the gates from position `first` on. If `first` is not 0, the request has already waited."""
    gates = route.gates
    for position in range(first, len(gates)):
        try:
            verdict = gates[position].check(exchange)
        except ProtocolError:
            raise
        except Exception as error:  # noqa: BLE001 - otherwise the connection would close without a response
            verdict = _broken(exchange, error)
        if verdict is None:
            continue
        if isinstance(verdict, LocalReply):
            exchange.reply_at_once(verdict)
        else:
            if not first:
                exchange.keep_body()
                if route.timeout is not None:  # the timeout of the route also limits the time at the gates
                    exchange.limit_time(route.timeout)
            exchange.open_journal().begin_wait(LOGIN if gates[position].checks_login else RATE_LIMIT, monotonic())
            exchange.attempt.prepare(_after(exchange, route, verdict, position + 1))
        return False
    return True


async def _after(
    exchange: "Exchange", route: "RoutePlan", verdict: "Awaitable[LocalReply | None]", position: int
) -> Callable[[], None]:
    """Wait for the verdict of a gate, and return the function that continues with the request."""
    try:
        refusal = await verdict
    except ProtocolError as error:
        return partial(exchange.refuse, error)
    except Exception as error:  # noqa: BLE001 - otherwise the client would wait for ever
        refusal = _broken(exchange, error)
    if refusal is not None:
        return partial(exchange.reply_at_once, refusal)
    return partial(_go_on, exchange, route, position)


def _go_on(exchange: "Exchange", route: "RoutePlan", position: int) -> None:
    exchange.open_journal().end_wait(monotonic())
    if _pass(exchange, route, position):
        exchange.stop_timers()  # the action of the route starts its own timeouts
        exchange.act(exchange.attempt.payload)


def _broken(exchange: "Exchange", error: Exception) -> LocalReply:
    """Log the exception of a gate, and return the response for the client."""
    unlogged = _unlogged.admit(repr(error)[:200], monotonic())
    if unlogged is not None:
        request_id = exchange.request_id.decode("ascii")
        log.error(events.REQUEST_FAILED, request_id=request_id, unlogged=unlogged, exc_info=error)
    return exchange.refusal(INTERNAL_ERROR)
