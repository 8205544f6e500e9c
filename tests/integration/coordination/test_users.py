"""Users in a cluster of three real members: log-ins, tokens and rights count at all members, and survive failures and
backups.
"""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner, Result

from balancer.cli.main import main
from balancer.client import Coordination
from balancer.client.errors import RefusedError
from balancer.client.http import Server
from balancer.client.json import refusal
from balancer.cluster.member.restored_start import prepare
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.store.errors import Code
from balancer.transport.api.http_client import ExchangeError
from tests.support.cluster.coordination_own import Own
from tests.support.etcd.etcd_users import ROOT, ROOT_PASSWORD, enable_users

PASSWORD = "the secret of app"
DEADLINE = 60.0


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Own]:
    """A cluster with the user `app`, which may use the keys below /app/."""
    with Own(tmp_path_factory.mktemp("own"), members=3) as running:
        enable_users(running.urls[0], {"app": (PASSWORD, "/app/")})
        yield running


async def ask(url: str, path: str, token: str = "", **body: Any) -> dict[str, Any]:
    """Make one call at one member. Raises RefusedError."""
    server = Server(url, None)
    try:
        headers = (("authorization", token),) if token else ()
        answer = await server.exchange(f"/v3/{path}", msgspec.json.encode(body), timeout=20, headers=headers)
        if answer.status != 200:
            raise refusal(answer.status, answer.body)
        return dict(msgspec.json.decode(answer.body))
    finally:
        server.close()


async def log_in(url: str, name: str, password: str) -> str:
    return str((await ask(url, "auth/authenticate", name=name, password=password))["token"])


PUT = {"key": "L2FwcC9h", "value": "MQ=="}  # /app/a


@pytest.mark.ci
@pytest.mark.both_engines
def test_rights_and_passwords_change_at_all_members_at_once(cluster: Own) -> None:
    async def scenario() -> None:
        first, *others = cluster.urls
        root = await log_in(first, ROOT, ROOT_PASSWORD)
        for round_ in range(2):
            # Each step is followed at once by a call at another member, which may not have applied the change yet.
            name = f"user-{round_}"
            await ask(first, "auth/user/add", root, name=name, password="one")
            token = await log_in(others[0], name, "one")
            with pytest.raises(RefusedError, match="permission denied"):
                await ask(others[1], "kv/put", token, **PUT)
            await ask(first, "auth/user/grant", root, user=name, role="app")
            await ask(others[1], "kv/put", token, **PUT)
            await ask(others[0], "kv/range", token, key=PUT["key"])
            await ask(first, "auth/user/changepw", root, name=name, password="two")
            for url in others:
                for path in ("kv/put", "kv/range"):
                    with pytest.raises(RefusedError) as caught:
                        await ask(url, path, token, key=PUT["key"])
                    assert caught.value.code is Code.UNAUTHENTICATED
            await ask(others[1], "kv/put", await log_in(others[0], name, "two"), **PUT)
            await ask(first, "auth/user/delete", root, name=name)
            with pytest.raises(RefusedError, match="invalid user ID or password"):
                await log_in(others[1], name, "two")

    asyncio.run(asyncio.wait_for(scenario(), DEADLINE))


def save(cluster: Own, folder: Path, user: str, password: str) -> Result:
    """Save a backup with `balancer cluster snapshot save`."""
    secret = folder / f"{user}.secret"
    secret.write_text(password)
    words = ["--endpoints", cluster.urls[0], "--user", user, "--password-file", str(secret)]
    return CliRunner().invoke(main, ["cluster", *words, "snapshot", "save", str(folder / "cluster.backup")])


@pytest.mark.ci
def test_only_root_can_save_a_backup_and_the_backup_contains_the_users(cluster: Own, tmp_path: Path) -> None:
    async def use(url: str) -> None:
        async with Coordination(url, user="app", password=PASSWORD, timeout=DEADLINE) as client:
            await client.put("/app/a", "1")
            with pytest.raises(RefusedError, match="permission denied"):
                await client.put("b", "1")

    refused = save(cluster, tmp_path, "app", PASSWORD)
    assert refused.exit_code == 1
    assert "permission denied" in refused.output
    file = tmp_path / "cluster.backup"
    assert not file.exists()
    saved = save(cluster, tmp_path, ROOT, ROOT_PASSWORD)
    assert saved.exit_code == 0, saved.output
    with file.open("rb") as backup:
        prepare(OsDisk(str(tmp_path / "n0")), "n0", backup)
    with Own(tmp_path) as restored:
        asyncio.run(use(restored.urls[0]))


@pytest.mark.ci
@pytest.mark.both_engines
def test_a_client_continues_while_members_fail_and_its_password_changes(cluster: Own) -> None:
    async def scenario() -> None:
        password = PASSWORD
        async with Coordination(cluster.urls, user="app", password=lambda: password, timeout=20.0) as client:
            async with client.watch("/app/", prefix=True) as watch, client.lock("/app/lock", ttl=20) as grant:
                await client.put("/app/key", "1")
                await asyncio.to_thread(cluster.kill, 0)
                await client.put("/app/key", "2")
                password = "another"
                async with Coordination(cluster.urls, user=ROOT, password=ROOT_PASSWORD, timeout=20.0) as root:
                    await root._calls.administer("/v3/auth/user/changepw", {"name": "app", "password": password}, dict)
                await client.put("/app/key", "3")
                await asyncio.to_thread(cluster.restart, 0)
                assert grant.held
                seen = [(await anext(watch)).kv for _ in range(4)]
                assert [kv.value for kv in seen if kv.key == b"/app/key"] == [b"1", b"2", b"3"]

    asyncio.run(asyncio.wait_for(scenario(), DEADLINE))


@pytest.mark.ci
def test_users_can_log_in_at_a_member_without_a_majority(cluster: Own) -> None:
    """After a restart, operators can log in there, and earlier tokens are valid. Clients without a user are refused."""

    async def scenario() -> None:
        url = cluster.urls[0]
        token = await log_in(cluster.urls[1], ROOT, ROOT_PASSWORD)
        for _ in range(3):  # each write also saves that the writes before it are committed
            await ask(url, "kv/put", token, **PUT)
        for number in range(3):
            await asyncio.to_thread(cluster.kill, number)
        restarting = asyncio.create_task(asyncio.to_thread(cluster.restart, 0))  # ends when there is a majority
        try:
            while not await reached(url):
                await asyncio.sleep(0.05)
            for proof in (token, await log_in(url, ROOT, ROOT_PASSWORD)):
                assert "leader" not in await ask(url, "maintenance/status", proof)
            for path in ("maintenance/status", "kv/range"):
                with pytest.raises(RefusedError, match="user name is empty"):
                    await ask(url, path, **PUT, serializable=True)
        finally:
            for number in (1, 2):
                await asyncio.to_thread(cluster.restart, number)
            await restarting

    asyncio.run(asyncio.wait_for(scenario(), DEADLINE))


async def reached(url: str) -> bool:
    try:
        await ask(url, "maintenance/status", "no token")
    except ExchangeError:
        return False
    except RefusedError:
        return True
    return True
