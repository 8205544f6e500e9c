"""Which side is at fault when the `timeout` of a route has passed, and how many attempts follow a failure."""

import socket
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from balancer.config import model
from balancer.errors import (
    ATTEMPT_TIMEOUT,
    BODY_IDLE_TIMEOUT,
    CONNECT_TIMEOUT,
    EXCHANGE_TIMEOUT,
    UPSTREAM_RESET,
    UPSTREAM_TRUNCATED,
    Outcome,
)
from balancer.protocols.http1.message import CHUNKED, UNTIL_CLOSE
from balancer.proxy.downstream import downstream
from balancer.proxy.upstream.attempt import AWAITING_HEAD, CONNECTING, IDLE, Attempt
from tests.unit.proxy.downstream.test_retired_generations import BIND, Scene, run

NEVER = float("inf")
PATIENCE = 10.0


def blamed(
    *, connecting: bool = False, connected: bool = True, picked: float = 0.0, asked: float = 0.0, **more: Any
) -> Outcome:
    """Return the outcome by which the attempt is judged, 20 s after the beginning of the clock."""
    state = CONNECTING if connecting else AWAITING_HEAD if connected else IDLE
    attempt = SimpleNamespace(state=state, stream=object() if connected else None, started=picked, asked=asked)
    return Attempt.blamed(cast("Attempt", attempt), more.get("outcome", EXCHANGE_TIMEOUT), PATIENCE, 20.0)


@pytest.mark.parametrize("asked", [10.0, 15.0])
def test_a_timeout_counts_against_a_backend_that_was_silent_for_half_of_the_time(asked: float) -> None:
    assert blamed(asked=asked) is ATTEMPT_TIMEOUT


@pytest.mark.parametrize("asked", [15.1, NEVER])
def test_a_timeout_after_a_slow_upload_does_not_count_against_the_backend(asked: float) -> None:
    assert blamed(picked=10.0, asked=asked) is EXCHANGE_TIMEOUT


@pytest.mark.parametrize(("picked", "to_blame"), [(10.0, True), (15.0, True), (15.1, False)])
@pytest.mark.parametrize("asked", [0.0, NEVER])  # the rest of the request is read only when there is a connection
def test_a_timeout_counts_against_an_unreachable_backend_after_enough_time(
    picked: float, to_blame: bool, asked: float
) -> None:
    outcome = blamed(connecting=True, connected=False, picked=picked, asked=max(picked, asked))
    assert outcome is (CONNECT_TIMEOUT if to_blame else EXCHANGE_TIMEOUT)


def test_a_timeout_in_the_queue_counts_against_no_backend() -> None:
    assert blamed(connected=False) is EXCHANGE_TIMEOUT


def test_outcomes_other_than_timeouts_are_not_changed() -> None:
    assert blamed(outcome=UPSTREAM_RESET) is UPSTREAM_RESET


@pytest.mark.parametrize(
    ("outcome", "length", "away", "judged"),
    [
        (BODY_IDLE_TIMEOUT, CHUNKED, False, False),
        (BODY_IDLE_TIMEOUT, UNTIL_CLOSE, False, False),
        (BODY_IDLE_TIMEOUT, 1000, False, True),
        (UPSTREAM_TRUNCATED, 1000, False, True),
        (UPSTREAM_TRUNCATED, 1000, True, False),
        (UPSTREAM_RESET, None, True, False),
        (ATTEMPT_TIMEOUT, None, True, True),
    ],
)
def test_quiet_streams_and_absent_clients_do_not_count_against_a_backend(
    outcome: Outcome, length: int | None, away: bool, judged: bool
) -> None:
    requester = SimpleNamespace(destination=SimpleNamespace(route="site"))
    attempt = SimpleNamespace(
        _has_length=length is None or length >= 0, requester=requester, _client_is_away=lambda _: away
    )
    assert Attempt.shows_fault(cast("Attempt", attempt), outcome, 0.0) == judged


def test_an_upload_continues_at_once_on_an_idle_connection_of_the_fallback_pool(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """While the worker tried to connect to the first pool, it did not read from the client."""
    monkeypatch.setattr(downstream, "END_POLL", 1000.0)  # this check would resume reading, too

    async def work(it: Scene) -> None:
        with socket.socket() as refusing:
            refusing.bind(("127.0.0.1", 0))
            dead = model.Backend(name="dead", host="127.0.0.1", port=refusing.getsockname()[1])
            [spare] = it.config("a").pools
            routes = (
                model.Route(name="warm", match=model.Match(path="/warm"), action=model.PoolAction(pool=spare.name)),
                model.Route(name="all", action=model.PoolAction(pool="down"), fallback=spare.name),
            )
            listener = model.Listener(name="web", bind=(BIND,), routes=("warm", "all"))
            pools = (spare, model.Pool(name="down", backends=(dead,)))
            it.use(it.config(listeners=(listener,), routes=routes, pools=pools))
            await it.listen()
            client = await it.client()
            assert await client.get("/warm") == (200, b"a")
            await client.ask("/up", "Content-Length: 10\r\n")
            await it.until(lambda: it.origins["a"].requests == 2)
            client.writer.write(b"0123456789")
            assert (await client.answer())[0] == 200
            assert it.origins["a"].connections == 1

    run(work)


@pytest.mark.parametrize("strategy", ["round_robin", "least_connections", "weighted"])
def test_a_failure_without_a_retry_does_not_skip_the_next_backend(strategy: model.StrategyName) -> None:
    async def work(it: Scene) -> None:
        it.origins["a"].status = b"503 Busy"
        [pool] = it.config("ab").pools
        it.use(
            it.config(
                pools=(
                    msgspec.structs.replace(
                        pool, strategy=strategy, retry=model.Retry(attempts=1), outlier_detection=None
                    ),
                )
            )
        )
        await it.listen()
        client = await it.client()
        answers = [await client.get() for _ in range(12)]
        assert answers.count((200, b"b")) == 6

    run(work)
