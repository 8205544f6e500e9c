"""The client makes each change at most once. It repeats changes only if the server supports numbered changes."""

import asyncio
import random
from collections.abc import Awaitable, Callable

import pytest

from balancer.client.calls import Calls
from balancer.client.endpoints import Endpoints
from balancer.client.errors import NotReachedError, OutcomeUnknownError, RefusedError, UnsupportedError
from balancer.client.kv import PUT
from balancer.cluster.store.refusals import ALREADY_ANSWERED, ANSWER_TOO_LARGE, TOO_MANY_REQUESTS, UNKNOWN_SESSION
from balancer.cluster.store.requests import PutRequest
from balancer.cluster.store.responses import PutResponse
from tests.support.cluster.coordination_fake import CUT, SILENCE, FakeGateway, ok, refused
from tests.support.running.virtual_loop import loop_time, run_without_stalls

SESSION = "/v3/balancer/session"
REQUEST = PutRequest(b"a", b"1")
DONE = ok(header={"revision": "7"})

GONE = refused(503, 14, UNKNOWN_SESSION.message)


def against(scenario: Callable[[FakeGateway, Calls], Awaitable[None]], *, exactly_once: bool = True) -> None:
    async def run() -> None:
        async with FakeGateway() as gateway:
            endpoints = Endpoints([gateway.url], timeout=2.0, clock=loop_time, rng=random.Random(1))
            try:
                await scenario(gateway, Calls(endpoints, exactly_once=exactly_once))
            finally:
                endpoints.close()

    run_without_stalls(run())


async def put(calls: Calls) -> int:
    return (await calls.change(PUT, REQUEST, PutResponse)).header.revision


def numbers(gateway: FakeGateway) -> list[tuple[int, int, int]]:
    return [(body["session"], body["seq"], body["answered_below"]) for body in gateway.bodies(PUT)]


def test_a_server_without_sessions_is_asked_for_a_session_only_once() -> None:
    async def scenario(gateway: FakeGateway, calls: Calls) -> None:
        gateway.on(PUT, DONE)
        await asyncio.gather(*(put(calls) for _ in range(3)))
        await put(calls)
        assert len(gateway.bodies(SESSION)) == 1
        assert gateway.bodies(PUT)[-1] == {"key": "YQ==", "value": "MQ=="}

    against(scenario)


def test_a_client_that_does_not_want_sessions_requests_no_session() -> None:
    async def scenario(gateway: FakeGateway, calls: Calls) -> None:
        gateway.on(PUT, DONE)
        assert await put(calls) == 7
        assert gateway.bodies(SESSION) == []

    against(scenario, exactly_once=False)


def test_each_change_has_a_sequence_number_and_acknowledges_earlier_answers() -> None:
    async def scenario(gateway: FakeGateway, calls: Calls) -> None:
        gateway.on(SESSION, ok(session="41"))
        gateway.on(PUT, DONE)
        for _ in range(3):
            await put(calls)
        assert numbers(gateway) == [(41, 1, 1), (41, 2, 2), (41, 3, 3)]
        gateway.on(PUT, SILENCE)
        waiting = asyncio.create_task(put(calls))
        while len(gateway.bodies(PUT)) < 4:
            await asyncio.sleep(0)
        gateway.on(PUT, DONE)
        await put(calls)
        assert numbers(gateway)[3:] == [(41, 4, 4), (41, 5, 4)]
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)
        await put(calls)
        assert numbers(gateway)[5] == (41, 6, 6)

    against(scenario)


def test_a_numbered_change_is_sent_again_with_the_same_number() -> None:
    async def scenario(gateway: FakeGateway, calls: Calls) -> None:
        gateway.on(SESSION, ok(session="41"))
        gateway.on(PUT, CUT, refused(503, 14, "etcdserver: leader changed"), DONE)
        assert await put(calls) == 7
        assert numbers(gateway) == [(41, 1, 1)] * 3

    against(scenario)


def test_a_change_is_sent_only_once_to_a_server_without_sessions() -> None:
    async def scenario(gateway: FakeGateway, calls: Calls) -> None:
        gateway.on(PUT, CUT, DONE)
        with pytest.raises(OutcomeUnknownError):
            await put(calls)
        assert len(gateway.bodies(PUT)) == 1

    against(scenario)


def test_the_client_replaces_an_expired_session() -> None:
    async def scenario(gateway: FakeGateway, calls: Calls) -> None:
        gateway.on(SESSION, ok(session="41"), ok(session="42"))
        gateway.on(PUT, DONE, GONE, DONE)
        await put(calls)
        assert await put(calls) == 7
        assert numbers(gateway) == [(41, 1, 1), (41, 2, 2), (42, 1, 1)]

    against(scenario)


def test_an_expired_session_after_a_lost_answer_leaves_the_outcome_unknown() -> None:
    async def scenario(gateway: FakeGateway, calls: Calls) -> None:
        gateway.on(SESSION, ok(session="41"), ok(session="42"))
        gateway.on(PUT, CUT, GONE, DONE)
        with pytest.raises(OutcomeUnknownError, match="session is unknown"):
            await put(calls)
        assert len(gateway.bodies(PUT)) == 2
        assert await put(calls) == 7
        assert numbers(gateway)[2:] == [(42, 1, 1)]

    against(scenario)


@pytest.mark.parametrize(
    ("refusal", "told"), [(ALREADY_ANSWERED, "may or may not have made"), (ANSWER_TOO_LARGE, "has made this change")]
)
def test_a_change_whose_answer_no_longer_exists_has_an_unknown_outcome(refusal: tuple[int, str], told: str) -> None:
    async def scenario(gateway: FakeGateway, calls: Calls) -> None:
        gateway.on(SESSION, ok(session="41"))
        gateway.on(PUT, refused(503, 14, refusal[1]))
        with pytest.raises(OutcomeUnknownError, match=told):
            await put(calls)
        assert len(gateway.bodies(PUT)) == 1

    against(scenario)


def test_a_refused_second_attempt_leaves_the_outcome_unknown() -> None:
    async def scenario(gateway: FakeGateway, calls: Calls) -> None:
        gateway.on(SESSION, ok(session="41"))
        gateway.on(PUT, CUT, refused(429, 8, TOO_MANY_REQUESTS.message))
        with pytest.raises(OutcomeUnknownError, match=r"may or may not have made .*: etcdserver: too many requests"):
            await put(calls)
        gateway.on(PUT, refused(429, 8, TOO_MANY_REQUESTS.message))
        with pytest.raises(RefusedError, match="too many requests"):
            await put(calls)

    against(scenario)


def test_a_change_is_not_sent_if_the_server_opens_no_session() -> None:
    async def scenario(gateway: FakeGateway, calls: Calls) -> None:
        calls.endpoints.timeout = 0.1
        gateway.on(SESSION, refused(503, 14, "etcdserver: no leader"))
        with pytest.raises(NotReachedError, match="no leader"):
            await put(calls)
        gateway.on(SESSION, refused(429, 8, "etcdserver: too many requests"))
        with pytest.raises(RefusedError, match="too many"):
            await put(calls)
        assert gateway.bodies(PUT) == []

    against(scenario)


def test_an_idempotent_change_needs_no_session() -> None:
    async def scenario(gateway: FakeGateway, calls: Calls) -> None:
        gateway.on(PUT, CUT, DONE)
        assert (await calls.repeat(PUT, REQUEST, PutResponse)).header.revision == 7
        assert gateway.bodies(SESSION) == []

    against(scenario)


def test_a_call_that_the_server_does_not_support_raises_unsupportederror() -> None:
    async def scenario(gateway: FakeGateway, calls: Calls) -> None:
        with pytest.raises(UnsupportedError, match=r"does not support this call \(/v3/x\)"):
            await calls.administer("/v3/x", {}, PutResponse)

    against(scenario)
