"""If the cluster fails while a client acquires a lock, the client reports the reason and gives back its lease."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from balancer.client import TIMEOUT, Coordination
from balancer.client.errors import (
    ClosedError,
    LeaseLostError,
    NotAcquiredError,
    NotReachedError,
    OutcomeUnknownError,
    RefusedError,
)
from tests.support.cluster.coordination_fake import CUT, SILENCE, FakeGateway, Reply, ok, refused, stream
from tests.support.running.polling import until
from tests.support.running.virtual_loop import loop_time
from tests.unit.client.unhurried import run_unhurried

GRANT, REVOKE, KEEP_ALIVE = "/v3/lease/grant", "/v3/lease/revoke", "/v3/lease/keepalive"
TXN, RANGE, WATCH = "/v3/kv/txn", "/v3/kv/range", "/v3/watch"


FIRST = ok(succeeded=True, header={"revision": "9"}, responses=[{"response_range": {}}])
"""The answer if no other key is in the queue."""


def there(own: dict[str, str]) -> Reply:
    """The answer if our key is already in the queue."""
    return ok(header={"revision": "9"}, responses=[{"response_range": {"kvs": [own]}}])


def against(scenario: Callable[[FakeGateway, Coordination], Awaitable[None]], *, revoked: bool = True) -> None:
    """Run a scenario against a fake server. At the end, the client must have revoked its lease if `revoked` is True."""

    async def run() -> None:
        async with asyncio.timeout(30), FakeGateway() as gateway:
            gateway.on(GRANT, ok(ID="1", TTL="10"))
            gateway.on(REVOKE, ok())
            async with Coordination([gateway.url], timeout=0.3) as client:
                await scenario(gateway, client)
            if revoked:
                assert gateway.bodies(REVOKE)[-1]["ID"] == 1
            else:
                assert not gateway.bodies(REVOKE)
        assert len(asyncio.all_tasks()) == 1

    run_unhurried(run())


@pytest.mark.parametrize(
    ("reply", "error"),
    [
        (CUT, NotReachedError),
        (refused(503, 14, "etcdserver: no leader"), NotReachedError),
        (refused(404, 5, "etcdserver: requested lease not found"), LeaseLostError),
        (refused(429, 8, "etcdserver: too many requests"), RefusedError),
    ],
)
def test_a_client_that_cannot_join_the_queue_gets_an_error(reply: Reply, error: type[Exception]) -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(TXN, reply)
        with pytest.raises(error):
            async with client.lock("l"):
                raise AssertionError

    against(scenario)


def test_a_client_without_a_lease_cannot_acquire_a_lock() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(GRANT, CUT)
        with pytest.raises(NotReachedError):
            async with client.lock("l"):
                raise AssertionError

    against(scenario, revoked=False)


def test_a_client_asks_for_another_lease_after_a_lost_answer() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(GRANT, CUT, ok(ID="1", TTL="10"))
        async with client.lease(10) as lease:
            assert lease.held
            assert 8 < lease.remaining <= 9
        first, second = gateway.bodies(GRANT)
        assert first == second == {"TTL": 10}

    against(scenario)


def test_a_client_does_not_use_the_lease_of_another_client() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(GRANT, refused(412, 9, "etcdserver: lease already exists"))
        with pytest.raises(RefusedError, match="already exists"):
            async with client.lease(10):
                raise AssertionError

    against(scenario, revoked=False)


def test_a_repeated_request_for_a_lock_finds_the_key_of_the_first_request() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        lock = client.lock("l")
        granting = asyncio.create_task(lock.__aenter__())
        gateway.on(WATCH, stream({"result": {"created": True, "header": {"revision": "7"}}}))
        gateway.on(TXN, CUT, CUT)
        await until(lambda: gateway.bodies(TXN), pause=0)
        key = gateway.bodies(TXN)[0]["compare"][0]["key"]
        own = {"key": key, "create_revision": "7"}
        gateway.on(TXN, there(own), FIRST)
        grant = await granting
        assert grant.token == 7
        await lock.__aexit__(None, None, None)

    against(scenario)


def test_a_client_sends_three_requests_to_use_a_free_lock() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(TXN, ok(succeeded=True, header={"revision": "7"}, responses=[{}, {"response_range": {"kvs": [{}]}}]))
        async with client.lock("l") as grant:
            assert grant.token == 7
        assert [path for path, _ in gateway.asked] == [GRANT, TXN, TXN]

    against(scenario)


@pytest.mark.parametrize("numbered", [False, True], ids=["an etcd", "our own cluster"])
def test_a_proclaimed_value_is_never_written_twice(numbered: bool) -> None:
    """A late copy of the first request would replace a newer value."""

    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(WATCH, stream({"result": {"created": True, "header": {"revision": "7"}}}))
        gateway.on(TXN, CUT, CUT)
        if numbered:
            gateway.on("/v3/balancer/session", ok(session="4611686018427387911"))
        campaign = client.election("e").campaign("a")
        granting = asyncio.create_task(campaign.__aenter__())
        await until(lambda: gateway.bodies(TXN), pause=0)
        own = {"key": gateway.bodies(TXN)[0]["compare"][0]["key"], "create_revision": "7"}
        gateway.on(TXN, there(own), FIRST)
        leadership = await granting
        asked = len(gateway.bodies(TXN))
        gateway.on(TXN, CUT, ok(succeeded=True))
        if numbered:
            await leadership.proclaim("b")
        else:
            with pytest.raises(OutcomeUnknownError):
                await leadership.proclaim("b")
        copies = [body.get("seq") for body in gateway.bodies(TXN)[asked:]]
        assert copies == ([1, 1] if numbered else [None])
        await campaign.__aexit__(None, None, None)

    against(scenario)


def test_an_empty_lock_name_is_refused() -> None:
    client = Coordination(["http://127.0.0.1:1"])
    for make in (client.lock, client.election):
        for name in ("", b""):
            with pytest.raises(ValueError, match="the name of a lock or an election is empty"):
                make(name)


def test_entering_a_lease_twice_raises_an_error_with_the_reason() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        async with client.lease(5) as used:
            with pytest.raises(RuntimeError, match="can be used only once"):
                await used.__aenter__()
        with pytest.raises(RuntimeError, match="can be used only once"):
            await used.__aenter__()

    against(scenario)


def test_a_single_address_can_be_given_without_a_list() -> None:
    assert Coordination("http://127.0.0.1:2379")._endpoints.current.url == "http://127.0.0.1:2379"


def test_calls_of_a_closed_client_fail_at_once() -> None:
    async def run() -> None:
        async with FakeGateway() as gateway:
            gateway.on(WATCH, stream({"result": {"created": True, "header": {"revision": "7"}}}))
            gateway.on(RANGE, ok())
            client = Coordination([gateway.url])
            watch = await client.watch("a").__aenter__()
            leaders = await client.election("e").observe().__aenter__()
            await client.close()
            began = loop_time()
            for call in (
                client.get("a"),
                client.put("a", "1"),
                client.lock("l").__aenter__(),
                client.watch("a").__aenter__(),
                anext(watch),
                anext(leaders),
            ):
                with pytest.raises(ClosedError, match="this client is closed"):
                    await call
            assert loop_time() - began < TIMEOUT

    run_unhurried(run())


# ---- another client holds the lock, or the cluster does not answer


HELD = ok(
    succeeded=True,
    header={"revision": "9"},
    responses=[{}, {"response_range": {"kvs": [{"key": "bC8y", "create_revision": "9"}, {"key": "bC8x"}]}}],
)
"""The answer if another key is before our key."""


@pytest.mark.parametrize("silent", [GRANT, TXN])
def test_a_silent_cluster_is_reported_as_not_reached_within_the_timeout(silent: str) -> None:
    async def run() -> None:
        async with FakeGateway() as gateway:
            gateway.on(GRANT, ok(ID="1", TTL="10"))
            gateway.on(silent, SILENCE)
            gateway.on(REVOKE, SILENCE)
            began = loop_time()
            async with Coordination([gateway.url]) as client:
                with pytest.raises(NotReachedError, match="the cluster was not reached"):
                    async with client.lock("l", timeout=1):
                        raise AssertionError
            assert loop_time() - began < TIMEOUT

    run_unhurried(run())


def test_a_repeated_lock_request_with_timeout_0_finds_its_own_key() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(TXN, CUT)
        lock = client.lock("l", timeout=0)
        granting = asyncio.create_task(lock.__aenter__())
        await until(lambda: gateway.bodies(TXN), pause=0)
        key = gateway.bodies(TXN)[0]["success"][0]["request_put"]["key"]
        gateway.on(TXN, there({"key": key, "create_revision": "7"}))
        assert (await granting).token == 7
        await lock.__aexit__(None, None, None)

    against(scenario)


def test_acquiring_a_lock_that_another_client_keeps_raises_notacquirederror() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(TXN, HELD)
        gateway.on(WATCH, SILENCE)
        with pytest.raises(NotAcquiredError, match=r"l was not acquired within 0\.1 s"):
            async with client.lock("l", timeout=0.1):
                raise AssertionError

    against(scenario)


@pytest.mark.parametrize("reply", [SILENCE, CUT, refused(503, 14, "etcdserver: no leader")])
def test_an_unreachable_cluster_is_not_reported_as_a_lock_held_by_another_client(reply: Reply) -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        gateway.on(TXN, HELD)
        gateway.on(WATCH, SILENCE)
        gateway.on(RANGE, reply)
        with pytest.raises(NotReachedError, match=r"it is not known whether l is free"):
            async with client.lock("l", timeout=0.1):
                raise AssertionError

    against(scenario)


def test_a_waiter_that_cannot_watch_reads_the_queue_again() -> None:
    async def scenario(gateway: FakeGateway, client: Coordination) -> None:
        queue = {"response_range": {"kvs": [{"key": "bC8y"}, {"key": "bC8x"}]}}
        gateway.on(TXN, ok(succeeded=True, header={"revision": "9"}, responses=[{}, queue]), FIRST)
        gateway.on(WATCH, CUT)
        async with client.lock("l") as grant:
            assert grant.token == 9

    against(scenario)
