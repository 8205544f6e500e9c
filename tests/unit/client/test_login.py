"""Clients of an etcd with users: they renew their tokens, and report a wrong password at once."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from balancer.client import Coordination
from balancer.client.errors import RefusedError
from balancer.client.login import PATH as LOG_IN
from balancer.client.login import REFUSED_FOR
from balancer.cluster.api.tokens import LIFETIME, Tokens
from balancer.cluster.store.errors import Code
from tests.support.cluster.admin_token import ADMIN_TOKEN
from tests.support.cluster.coordination_fake import FakeGateway, Reply, ok, refused
from tests.support.etcd.etcd_memory_service import MemoryEtcd

PUT, RANGE = "/v3/kv/put", "/v3/kv/range"
SESSION = "/v3/balancer/session"
WRONG = refused(400, 3, "etcdserver: authentication failed, invalid user ID or password")
NO_TOKEN = refused(400, 3, "etcdserver: user name is empty")


def run(scenario: Callable[[FakeGateway], Awaitable[None]]) -> None:
    async def running() -> None:
        async with asyncio.timeout(30):
            async with FakeGateway() as gateway:
                await scenario(gateway)

    asyncio.run(running())


@pytest.mark.parametrize(
    "old",
    [
        refused(401, 16, "etcdserver: invalid auth token"),
        refused(400, 3, "etcdserver: revision of auth store is old"),
        refused(500, 2, "auth: revision in header is old"),
        NO_TOKEN,
    ],
)
def test_a_change_is_sent_again_with_a_new_token_if_the_old_token_has_expired(old: Reply) -> None:
    async def scenario(gateway: FakeGateway) -> None:
        gateway.on(LOG_IN, ok(token="one.1"), ok(token="two.2"))
        gateway.on(PUT, ok(), old, ok())
        async with Coordination([gateway.url], user="app", password="secret") as client:
            await client.put("a", "1")
            await client.put("a", "2")
        assert gateway.bodies(LOG_IN) == [{"name": "app", "password": "secret"}] * 2
        assert gateway.tokens(PUT) == ["one.1", "one.1", "two.2"]

    run(scenario)


def test_simultaneous_calls_share_one_login() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        gateway.on(LOG_IN, ok(token="one.1"))
        gateway.on(RANGE, ok())
        async with Coordination([gateway.url], user="app", password="secret") as client:
            await asyncio.gather(*(client.get("a") for _ in range(10)))
        assert len(gateway.bodies(LOG_IN)) == 1

    run(scenario)


def test_a_refused_password_is_sent_again_only_after_a_pause() -> None:
    now, password = 0.0, "wrong"

    async def scenario(gateway: FakeGateway) -> None:
        nonlocal now, password
        gateway.on(LOG_IN, WRONG)
        gateway.on(RANGE, ok())
        client = Coordination([gateway.url], user="app", password=lambda: password, clock=lambda: now)
        async with client:
            for _ in range(10):
                with pytest.raises(RefusedError, match=r"invalid user ID or password \(user app\)") as caught:
                    await client.get("a")
                assert "wrong" not in str(caught.value)
            assert len(gateway.bodies(LOG_IN)) == 1
            now += REFUSED_FOR
            with pytest.raises(RefusedError):
                await client.get("a")
            assert len(gateway.bodies(LOG_IN)) == 2
            gateway.on(LOG_IN, ok(token="one.1"))
            password = "right"
            await client.get("a")

    run(scenario)


def test_requests_to_an_etcd_without_users_have_no_token() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        gateway.on(LOG_IN, refused(400, 9, "etcdserver: authentication is not enabled"), ok(token="one.1"))
        gateway.on(RANGE, ok(), ok(), NO_TOKEN, ok())
        async with Coordination([gateway.url], user="app", password="secret") as client:
            for _ in range(3):
                await client.get("a")
        assert gateway.tokens(RANGE) == ["", "", "", "one.1"]  # users were enabled before the last request

    run(scenario)


def test_a_client_without_a_user_gets_an_error_that_asks_for_a_user() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        gateway.on(RANGE, NO_TOKEN)
        async with Coordination([gateway.url]) as client:
            with pytest.raises(RefusedError, match="the cluster has users; give a user and its password") as caught:
                await client.get("a")
            assert caught.value.code is Code.UNAUTHENTICATED

    run(scenario)


def test_a_password_in_an_address_is_refused_and_not_shown_in_the_error() -> None:
    with pytest.raises(Exception, match="must not contain a user or a password") as caught:
        Coordination(["http://app:secret@127.0.0.1:2379"])
    assert "secret" not in str(caught.value)


def test_a_client_logs_in_again_after_its_token_expired() -> None:
    async def scenario() -> None:
        now = 1000.0
        async with MemoryEtcd() as etcd, Coordination([etcd.url], user="app", password="secret") as client:
            etcd.service.users.tokens = Tokens(now=lambda: now, wall=lambda: now)
            await client.put("/app/a", "1")
            async with Coordination([etcd.url], user="root", password=ADMIN_TOKEN) as operator:
                for user in ("root", "app"):
                    await operator.add_user(user, "secret")
                    await operator.grant_role(user, "root")
                await operator.enable_auth()
            async with client.watch("/app/a") as watch:
                await client.put("/app/a", "2")
                now += LIFETIME + 1
                await client.put("/app/a", "3")
                assert [(await anext(watch)).kv.value for _ in range(2)] == [b"2", b"3"]
                assert (await client.auth_status()).enabled

    asyncio.run(asyncio.wait_for(scenario(), 30))
