"""Ends failed attempts, and carries out what `Failover` decides about the next one: another backend, a new connection,
or the route's fallback pool.
"""

from typing import TYPE_CHECKING

from balancer.balancing.failover import GiveUp, Next, Retry
from balancer.clock import monotonic
from balancer.errors import (
    ATTEMPT_TIMEOUT,
    BACKEND_UNHEALTHY,
    BODY_IDLE_TIMEOUT,
    CONNECT_TIMEOUT,
    EXCHANGE_TIMEOUT,
    POOL_DOWN,
    POOL_EMPTY,
    POOL_RESTING,
    STALE_CONNECTION,
    UPSTREAM_RESET,
    UPSTREAM_TRUNCATED,
    Outcome,
    Retryable,
)
from balancer.protocols.http1.forwarding import request_head
from balancer.proxy.upstream.fastcgi_parameters import without_script

if TYPE_CHECKING:
    from balancer.protocols.http1.message import ResponseHead
    from balancer.proxy.exchange.body import ResponseBody
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.upstream.attempt import Attempt
    from balancer.proxy.upstream.upstream import Upstream

_CLOSED = frozenset((UPSTREAM_RESET, UPSTREAM_TRUNCATED))  # the backend ended the connection


def failed(attempt: "Attempt", outcome: Outcome, now: float, *, detail: str, answered: int) -> bool:
    """End an attempt because the backend or the balancer failed. Return whether another attempt follows.

    If a response arrived but cannot be passed on, `answered` is its status, and the retry rule for this status applies.
    Otherwise `answered` is 0.
    """
    hedge = attempt.hedge
    if hedge is not None and hedge.copy is not None and outcome.retryable is not Retryable.NEVER:
        end_failed(attempt, outcome, now, detail=detail, hold=False)
        hedge.continue_with_copy()
        return True
    if hedge is not None and hedge.has_answer(outcome):
        end_failed(attempt, outcome, now, detail=detail, hold=False)
        return hedge.pass_held(outcome, now)
    status = attempt.exchange.status
    end_failed(attempt, outcome, now, detail=detail, hold=status == 0)
    if status:
        _note(attempt, GiveUp.ANSWERED.value)
        return False
    again = _try_again(attempt, outcome, now, answered)
    attempt.wake_queue(now)
    return again or (hedge is not None and hedge.pass_held(outcome, now))


def end_failed(attempt: "Attempt", outcome: Outcome, now: float, *, detail: str, hold: bool) -> None:
    """End a failed attempt, judge its backend, and note the failure. `hold` is as in `Attempt.end`."""
    exchange = attempt.exchange
    status = exchange.status
    blame = outcome if status else blamed(attempt, outcome, now - exchange.started, now)
    attempt.give_up()
    body = None if exchange.route is None else exchange.response_body  # our own requests never ask for event streams
    if not shows_fault(blame, body, client_away=attempt.client_is_away(now)):
        attempt.excuse()
    if blame is UPSTREAM_RESET:  # also for an attempt that no retry follows, because a copy still runs
        attempt.failover().note_drop()
    attempt.end(blame, status, now, hold=hold)
    exchange.server.log_failure(exchange.request_id, attempt.backend, outcome, detail)
    exchange.open_journal().end_attempt(attempt, outcome, status, detail)


def _try_again(attempt: "Attempt", outcome: Outcome, now: float, answered: int) -> bool:
    exchange, backend = attempt.exchange, attempt.backend
    if exchange.destination is None:
        return False
    if outcome is STALE_CONNECTION and backend is not None:
        backend.connections.stale[0] += 1
    elif exchange.downstream.closed:
        _note(attempt, GiveUp.NO_CLIENT.value)
        return False
    failover, kept = attempt.failover(), bool(attempt.payload)
    if outcome is STALE_CONNECTION:
        action = failover.after_stale(now, kept=attempt.keeps_place, dropped=attempt.failed)
        if action is not Next.RESEND:
            attempt.release_place()
    else:
        action = failover.after_failure(outcome, now, kept=kept, asked=attempt.asked, status=answered)
    if isinstance(action, Retry):
        _retry(attempt, action, now)
        return True
    if action is Next.RESEND and backend is not None:
        _note(attempt, "sent again on a new connection; this does not count as a retry")
        attempt.send_again()
        exchange.server.count_retry(backend.pool, outcome.reason)
        return True
    if action is Next.FALL_BACK and fall_back(attempt, POOL_DOWN, now):
        return True
    _note(attempt, (action if isinstance(action, GiveUp) else GiveUp.NO_BACKEND).value)
    return False


def _note(attempt: "Attempt", decision: str) -> None:
    """Record in the journal what follows the current attempt. Call this before the next attempt begins."""
    attempt.exchange.open_journal().decide(attempt.number, decision)


def replace_response(attempt: "Attempt", upstream: "Upstream", head: "ResponseHead", rest: bytes, now: float) -> bool:
    """If `retry.when` lists the status of a response, drop the response and start another attempt. Return False if the
    client gets this response. `rest` is the data after the head.
    """
    exchange = attempt.exchange
    if exchange.destination is None or exchange.downstream.closed or attempt.is_maintenance(head.status):
        return False
    pool, hedge = exchange.destination.pool, attempt.hedge
    if hedge is not None and hedge.is_passing:
        return False
    rests = pool.rests is not None and pool.rests.obey(attempt, head, now)
    if hedge is not None and hedge.takes_error(upstream, head, rest, now):
        return True
    rule = pool.policy.retry
    if head.status < 500 and not rests and rule is not None and head.status in rule.statuses:
        attempt.note_listed_status(now)
    action = attempt.failover().after_status(
        head.status, now, kept=bool(attempt.payload), trial=attempt.trial, in_backoff=rests
    )
    if isinstance(action, GiveUp):
        if head.status >= 500 or action not in (GiveUp.UNLISTED, GiveUp.OFF):  # a usual 404 needs no explanation
            _note(attempt, action.value)
        attempt.forget()  # the client gets this response
        return False
    # Join the queue before the attempt ends, because ending the attempt starts the next waiting request.
    if isinstance(action, Retry) and action.backend is None:
        _retry(attempt, action, now)
    drop_response(attempt, upstream, head, len(rest), now)
    if not isinstance(action, Retry):
        if not fall_back(attempt, POOL_DOWN, now):
            exchange.reply(POOL_DOWN)
    elif action.backend is not None:
        _retry(attempt, action, now)
    attempt.wake_queue(now)
    return True


def drop_response(attempt: "Attempt", upstream: "Upstream", head: "ResponseHead", behind: int, now: float) -> None:
    """End an attempt whose response the client does not get. Call `wake_queue` afterwards."""
    if attempt.client_is_away(now):
        attempt.excuse()
    reuse = head.length == behind and head.keep_alive and upstream.took_all(attempt.exchange)
    attempt.replace(head.status, now, reuse=reuse)


def leave_unhealthy(exchange: "Exchange") -> None:
    """Move a request to a working backend, because its current backend fails its health checks and has not answered
    yet. If that is impossible or not safe, the request continues to wait.
    """
    attempt, destination, now = exchange.attempt, exchange.destination, monotonic()
    if exchange.status or attempt.connecting or destination is None or exchange.downstream.closed:
        return
    if attempt.hedge is not None and attempt.hedge.copy is not None:  # another backend already has the request
        return
    action = attempt.failover().after_unhealthy(BACKEND_UNHEALTHY, now, kept=bool(attempt.payload))
    if action is not None:
        backend = attempt.backend
        attempt.give_up()
        attempt.end(BACKEND_UNHEALTHY, 0, now, hold=True)
        exchange.server.log_failure(exchange.request_id, backend, BACKEND_UNHEALTHY, "its health checks fail")
        exchange.open_journal().end_attempt(attempt, BACKEND_UNHEALTHY, 0, "its health checks fail")
        _retry(attempt, action, now)
        attempt.wake_queue(now)


def fall_back(attempt: "Attempt", unavailable: Outcome, now: float) -> bool:
    """Try the route's fallback pool, if the outcome `unavailable` shows that no backend can serve the request. Return
    whether the fallback pool has accepted the exchange.
    """
    exchange = attempt.exchange
    head, route = exchange.head, exchange.route
    fallback = attempt.untried_fallback()
    if fallback is None or unavailable not in (POOL_EMPTY, POOL_DOWN, POOL_RESTING):
        return False
    assert route is not None
    assert exchange.destination is not None
    pool = fallback.pool
    _note(attempt, f"passed on to the fallback pool {pool.name}")
    exchange.open_journal().leave_pool(exchange.destination.pool.name)
    ours = exchange.redirect(fallback)
    _, _, body = attempt.payload.partition(b"\r\n\r\n")
    target = head.target if route.rewrite is None else route.rewrite(head)
    lines = request_head(head, target, pool.host, ours, exchange.edits.edit_request)
    payload = (lines if pool.needs_length else without_script(lines)) + body
    # An earlier attempt may have paused reading from the client. Connecting or waiting pauses reading again.
    exchange.downstream.resume_reading()
    return attempt.first(fallback, payload, now, fallback=True) is None


def _retry(attempt: "Attempt", retry: Retry, now: float) -> None:
    _note(attempt, f"repeated: {retry.why}")
    if retry.backend is None:
        attempt.wait(now, retry.reason)
    else:
        attempt.exchange.server.count_retry(retry.backend.pool, retry.reason)
        attempt.retry(retry.backend, now)


def blamed(attempt: "Attempt", outcome: Outcome, timeout: float, now: float) -> Outcome:
    """Return the outcome by which the current attempt is judged. `timeout` is the time since the exchange began.

    A lost reused connection counts against the backend only if the backend had received the request. An expired route
    timeout counts against the backend only if the request waited at least half of the time for this backend to connect
    or to respond.
    """
    if outcome is STALE_CONNECTION and attempt.failed:
        return UPSTREAM_RESET
    if outcome is not EXCHANGE_TIMEOUT:
        return outcome
    if attempt.connecting:
        return CONNECT_TIMEOUT if now - attempt.started >= timeout / 2 else outcome
    return ATTEMPT_TIMEOUT if attempt.upstream is not None and now - attempt.asked >= timeout / 2 else outcome


def shows_fault(outcome: Outcome, body: "ResponseBody | None", *, client_away: bool) -> bool:
    """Whether a failure means that the backend does not work. `body` is the body of its response, if it had begun.

    Two failures are harmless. The first is a timeout in an event stream, where a backend often has nothing to send for
    a while. The second is a connection that the backend closed because the client was too slow.
    """
    if outcome is BODY_IDLE_TIMEOUT and body is not None:
        return not (body.chunked or body.until_close)
    return outcome not in _CLOSED or not client_away
