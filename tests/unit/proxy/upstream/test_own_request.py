"""Requests of the balancer itself, over connections that only keep what is written."""

import asyncio
import gc

import pytest

from balancer.config import model
from balancer.errors import BAD_RESPONSE, EXCHANGE_TIMEOUT, UPSTREAM_TRUNCATED, Outcome
from balancer.health.retry import RetryRule
from balancer.protocols.http1.request import parse_request_head
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.upstream.attempt import Attempt
from balancer.proxy.upstream.connections.upstream import Upstream
from balancer.proxy.upstream.own_request import BODY_MAX, OwnRequest, OwnResponse
from balancer.proxy.upstream.pool_plan import AttemptTimeouts, Destination
from balancer.proxy.upstream.request import BackendRequest
from tests.fuzz.in_memory import Proxy, run, wire_of
from tests.unit.proxy.fake_client import FakeClient

ASK = b"GET /check HTTP/1.1\r\nHost: a\r\n\r\n"


class Asked:
    """One request to the only backend, and the idle connection that it takes."""

    def __init__(self, proxy: Proxy, seconds: float = 60.0, text: bytes = ASK) -> None:
        self.upstream: Upstream = proxy.idle_upstream()
        head = parse_request_head(text, model.ListenerLimits())
        waiting = Exchange(FakeClient(proxy.server.snapshot.listeners["plain"]), proxy.server)
        waiting.head = head
        pool = proxy.server.snapshot.pools["p"]
        self.request = OwnRequest(waiting, head, Destination(pool, AttemptTimeouts(pool.timeouts, {}), [], None))
        waiting.free()
        question = BackendRequest(b"GET", b"/check", b"\r\nHost: a")
        self.task = asyncio.get_running_loop().create_task(self.request.send(question, seconds))

    async def after(self, *answers: bytes) -> OwnResponse | Outcome:
        """Return the result after the backend has sent these pieces, each in a separate read."""
        await asyncio.sleep(0)
        for answer in answers:
            self.upstream.data_received(answer)
        return await asyncio.wait_for(self.task, 10)


@pytest.mark.parametrize(
    ("answers", "status", "body", "kept"),
    [
        ((b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",), 200, b"ok", True),
        ((b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n", b"o", b"k"), 200, b"ok", True),
        ((b"HTTP/1.1 204 No Content\r\n\r\n",), 204, b"", True),
        ((b"HTTP/1.1 403 No\r\nTransfer-Encoding: chunked\r\n\r\n", b"2\r\nno\r\n0\r\n\r\n"), 403, b"no", True),
        ((b"HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n", b"HTTP/1.1 204 No Content\r\n\r\n"), 204, b"", True),
        ((b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n",), 200, b"", False),
        ((b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nab",), 200, b"a", False),
        ((b"HTTP/1.1 200 OK\r\nContent-Length: 300000\r\n\r\n", b"x" * (BODY_MAX + 1)), 200, None, False),
    ],
)
def test_the_response_to_a_request_of_the_balancer_itself_is_returned(
    answers: tuple[bytes, ...], status: int, body: bytes | None, kept: bool
) -> None:
    async def story(proxy: Proxy) -> None:
        asked = Asked(proxy)
        result = await asked.after(*answers)
        assert isinstance(result, OwnResponse)
        assert (result.head.status, result.body) == (status, body)
        assert (asked.upstream in proxy.connections.idle) is kept

    run(story)


def test_a_connection_on_which_a_client_logged_in_is_not_used_again() -> None:
    async def story(proxy: Proxy) -> None:
        asked = Asked(proxy, text=ASK[:-2] + b"Authorization: NTLM abc\r\n\r\n")
        assert isinstance(await asked.after(b"HTTP/1.1 204 No Content\r\n\r\n"), OwnResponse)
        assert asked.upstream.closed

    run(story)


def test_a_body_can_end_with_the_connection() -> None:
    async def story(proxy: Proxy) -> None:
        asked = Asked(proxy)
        await asyncio.sleep(0)
        asked.upstream.data_received(b"HTTP/1.1 200 OK\r\n\r\nab")
        asked.upstream.eof_received()
        result = await asked.task
        assert isinstance(result, OwnResponse)
        assert result.body == b"ab"

    run(story)


@pytest.mark.parametrize(
    ("answer", "outcome"),
    [
        (b"SSH-2.0\r\n\r\n", BAD_RESPONSE),
        (b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: upgrade\r\n\r\n", BAD_RESPONSE),
    ],
)
def test_an_invalid_response_ends_the_request_with_its_outcome(answer: bytes, outcome: Outcome) -> None:
    async def story(proxy: Proxy) -> None:
        proxy.server.snapshot.pools["p"].policy.retry = None
        assert await Asked(proxy).after(answer) is outcome

    run(story)


def test_an_incomplete_response_is_not_returned() -> None:
    async def story(proxy: Proxy) -> None:
        asked = Asked(proxy)
        await asyncio.sleep(0)
        asked.upstream.data_received(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na")
        asked.upstream.connection_lost(None)
        assert await asked.task is UPSTREAM_TRUNCATED

    run(story)


def test_configured_statuses_and_stale_connections_are_retried() -> None:
    async def story(proxy: Proxy) -> None:
        proxy.server.snapshot.pools["p"].policy.retry = RetryRule(model.Retry(attempts=2, when=("503",)))
        asked = Asked(proxy)
        result = await asked.after(
            b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n", b"HTTP/1.1 204 No Content\r\n\r\n"
        )
        assert isinstance(result, OwnResponse)
        assert b"\r\nX-Balancer-Attempt: 2\r\n" in bytes(wire_of(asked.upstream).written)
        stale = Asked(proxy)
        await asyncio.sleep(0)
        stale.upstream.connection_lost(ConnectionResetError())
        while stale.request.attempt.stream is None:
            await asyncio.sleep(0)
        stale.request.attempt.stream.data_received(b"HTTP/1.1 204 No Content\r\n\r\n")
        assert isinstance(await stale.task, OwnResponse)

    run(story)


def test_a_request_can_time_out_or_be_cancelled() -> None:
    async def story(proxy: Proxy) -> None:
        assert await Asked(proxy, seconds=0.01).after() is EXCHANGE_TIMEOUT
        asked = Asked(proxy)
        await asyncio.sleep(0)
        asked.task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await asked.task
        assert asked.upstream.closed

    run(story)


def test_a_response_cancelled_by_the_client_does_not_count_as_a_backend_success() -> None:
    async def story(proxy: Proxy) -> None:
        asked = Asked(proxy)
        await asyncio.sleep(0)
        asked.upstream.data_received(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na")
        asked.task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await asked.task
        assert asked.request.status == 0, "otherwise, it would count as a success"

    run(story)


def test_an_unwanted_upgrade_is_retried() -> None:
    async def story(proxy: Proxy) -> None:
        proxy.server.snapshot.pools["p"].policy.retry = RetryRule(model.Retry(attempts=2))
        asked = Asked(proxy)
        await asyncio.sleep(0)
        asked.upstream.data_received(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: a\r\nConnection: upgrade\r\n\r\n")
        while asked.request.attempt.stream in (None, asked.upstream):
            await asyncio.sleep(0)
        asked.request.attempt.stream.data_received(b"HTTP/1.1 204 No Content\r\n\r\n")
        assert isinstance(await asked.task, OwnResponse)

    run(story)


def test_a_request_of_the_balancer_itself_never_reserves_connections_for_logins() -> None:
    async def story(proxy: Proxy) -> None:
        answer = b"HTTP/1.1 401 No\r\nWWW-Authenticate: Negotiate\r\nContent-Length: 0\r\n\r\n"
        assert isinstance(await Asked(proxy).after(answer), OwnResponse)
        assert not proxy.connections.has_logins

    run(story)


def test_a_request_is_freed_without_the_garbage_collector() -> None:
    async def story(proxy: Proxy) -> None:
        gc.collect()
        before = sum(isinstance(one, OwnRequest | Attempt) for one in gc.get_objects())
        gc.disable()
        try:
            for _ in range(3):
                await Asked(proxy).after(b"HTTP/1.1 204 No Content\r\n\r\n")
                await Asked(proxy, seconds=0.001).after()
            assert sum(isinstance(one, OwnRequest | Attempt) for one in gc.get_objects()) == before
        finally:
            gc.enable()

    run(story)
