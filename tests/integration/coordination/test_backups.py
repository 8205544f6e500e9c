"""Backups of real clusters: saved under load, restored, and noticed by the clients of the old cluster."""

import asyncio
import json
import shutil
import socket
import tarfile
import urllib.error
import urllib.request
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from random import Random
from time import monotonic
from typing import Any

import pytest
import yaml
from click.testing import CliRunner, Result

from balancer.cli.main import main
from balancer.client import Coordination
from balancer.client.errors import LockLostError, RestoredError
from balancer.client.kv import put
from balancer.cluster.member.member import MemberSettings, RunningMember
from balancer.cluster.member.restored_start import prepare, read_state
from balancer.cluster.storage.backup_file import Backup, BackupDamagedError
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.store.refusals import UNKNOWN_SESSION
from balancer.cluster.store.requests import RangeRequest
from balancer.cluster.store.responses import JUMP_LEAST, KeyValue
from tests.support.cluster.admin_token import as_operator
from tests.support.cluster.coordination_own import Own
from tests.support.cluster.engines import chosen_engine, with_engine
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.network.ports import free_ports
from tests.support.running.tiers import scaled

RELEASE = Path(__file__).parents[2] / "released" / "4896d45"
PATIENCE = 60.0
KEYS = 30
"""How many keys each writer writes."""
BACKUPS = scaled(10)
DAMAGES = 25
"""From each backup, the test makes this many shortened copies and this many changed copies."""


def cluster(*words: str) -> Result:
    """Run `balancer cluster ...` in this process."""
    return CliRunner().invoke(main, ["cluster", *words])


def succeeded(*words: str) -> str:
    result = cluster(*words)
    assert result.exit_code == 0, result.output
    return result.output


def run(scenario: Callable[[], Awaitable[None]]) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(2 * PATIENCE):
            await scenario()

    asyncio.run(bounded())


def asked(url: str, path: str, body: dict[str, Any]) -> tuple[int, dict[str, Any]]:
    """Send a request as a program without our client would. Returns the status and the answer."""
    try:
        with urllib.request.urlopen(url + path, json.dumps(body).encode(), timeout=PATIENCE) as answer:
            return answer.status, json.loads(answer.read())
    except urllib.error.HTTPError as error:
        return error.code, json.loads(error.read())


@asynccontextmanager
async def writing(client: Coordination, writers: int) -> AsyncGenerator[dict[bytes, int]]:
    """Write numbers that grow, to some keys per writer. Yields the last number of each key that was confirmed."""
    confirmed: dict[bytes, int] = {}

    async def write(writer: int) -> None:
        for number in count(1):
            key = b"w%d/%d" % (writer, number % KEYS)
            await client.put(key, str(number).zfill(200))
            confirmed[key] = number

    tasks = [asyncio.create_task(write(number)) for number in range(writers)]
    try:
        while len(confirmed) < writers * KEYS:
            await asyncio.sleep(0.01)
        yield confirmed
    finally:
        for task in tasks:
            task.cancel()
        ended = await asyncio.gather(*tasks, return_exceptions=True)
        assert all(isinstance(each, asyncio.CancelledError) for each in ended), ended


async def keys_at(client: Coordination, revision: int = 0) -> tuple[KeyValue, ...]:
    return (await client.range(RangeRequest(b"\0", b"\0", revision=revision))).kvs


def replace(own: Own, folder: Path, file: Path) -> None:
    """Simulate the loss of all machines: replace the members by new ones that start from a backup."""
    for number in range(3):
        own.kill(number)
        shutil.rmtree(folder / f"n{number}")
        with file.open("rb") as backup:
            prepare(OsDisk(str(folder / f"n{number}")), f"n{number}", backup)
    own.restart_all()


@pytest.mark.ci
def test_clients_notice_that_a_cluster_was_restored_from_a_backup(tmp_path: Path) -> None:
    file = tmp_path / "cluster.backup"

    async def scenario(own: Own) -> None:
        async with Coordination(own.urls) as client, client.lock("before", ttl=PATIENCE) as kept:
            session = asked(own.urls[0], "/v3/balancer/session", {})[1]["session"]
            numbered = {"key": "bg==", "value": "bg==", "session": session, "seq": 1}
            assert asked(own.urls[0], "/v3/kv/put", numbered)[0] == 200
            async with writing(client, 2) as confirmed:
                due = dict(confirmed)
                await asyncio.to_thread(
                    succeeded, "--endpoints", own.urls[1], *as_operator(file.parent), "snapshot", "save", str(file)
                )
            saved = json.loads(succeeded("snapshot", "status", str(file), "--json"))
            before = await keys_at(client, saved["revision"])
            found = {kv.key: kv.value for kv in before}
            assert all(int(found[key]) >= least for key, least in due.items())
            last = await client.put("lost", "1")
            async with client.watch("w0/0", start_revision=last.header.revision + 1) as watch:
                with pytest.raises(LockLostError):
                    async with client.lock("after", ttl=PATIENCE, interrupt=False) as lost:
                        await asyncio.to_thread(replace, own, tmp_path, file)
                        await lost.lost.wait()
                with pytest.raises(RestoredError, match="restored from a backup"):
                    await anext(watch)
            assert await keys_at(client) == before
            async with client.lock("after", ttl=PATIENCE) as again:
                assert again.token > lost.token + JUMP_LEAST // 2
            # The backup contains this lock, and no other client has held it since then.
            assert kept.held
            assert (await client.txn([kept.guard], then=[put("guarded", "1")])).succeeded
            status, refusal = asked(own.urls[0], "/v3/kv/put", numbered)
            assert (status, refusal["message"]) == (503, UNKNOWN_SESSION.message)

    with Own(tmp_path, 3) as own:
        run(lambda: scenario(own))


@pytest.mark.full(small="test_clients_notice_that_a_cluster_was_restored_from_a_backup")
@pytest.mark.timeout(0)
def test_backups_taken_under_load_can_be_restored_unless_they_are_damaged(tmp_path: Path) -> None:
    """Each backup has a state that really existed, with every change that was confirmed before the backup began."""
    sizes, refused, times = [], 0, []
    rng = Random(1)

    async def scenario(own: Own) -> None:
        nonlocal refused
        async with Coordination(own.urls) as client:
            for number in range(BACKUPS):
                file = tmp_path / f"{number}.backup"
                async with writing(client, 8) as confirmed:
                    due = dict(confirmed)
                    began = monotonic()
                    url = own.urls[number % 3]
                    await asyncio.to_thread(
                        succeeded, "--endpoints", url, *as_operator(file.parent), "snapshot", "save", str(file)
                    )
                    times.append(monotonic() - began)
                whole = file.read_bytes()
                revision = Backup(file.name, reader(whole)).summary.revision
                before = await keys_at(client, revision)
                found = {kv.key: int(kv.value) for kv in before}
                assert all(found[key] >= least for key, least in due.items())
                assert await restored_keys(tmp_path / f"restored-{number}", file) == before
                await client.compact(revision)
                refused += refusals(whole, rng)
                sizes.append(len(whole))
                file.unlink()

    with Own(tmp_path, 3) as own:
        asyncio.run(scenario(own))
    assert refused == BACKUPS * 2 * DAMAGES
    print(f"{BACKUPS} backups of {min(sizes)} to {max(sizes)} bytes, saved in {min(times):.2f} to {max(times):.2f} s")
    print(f"{refused} damaged files were refused")


def reader(data: bytes) -> Callable[[int, int], bytes]:
    return lambda offset, size: data[offset : offset + size]


def refusals(whole: bytes, rng: Random) -> int:
    """Cut a backup at random bytes, and change random bytes. Returns how many of these files are refused."""
    refused = 0
    for _ in range(DAMAGES):
        at = rng.randrange(len(whole))
        changed = whole[:at] + bytes([whole[at] ^ rng.randint(1, 255)]) + whole[at + 1 :]
        for damaged in (whole[: rng.randrange(len(whole))], changed):
            try:
                read_state(Backup("damaged", reader(damaged)))
            except BackupDamagedError:
                refused += 1
    return refused


async def restored_keys(folder: Path, file: Path) -> tuple[KeyValue, ...]:
    """Found a cluster of three members from a backup, and return its keys."""
    ports = free_ports(6)
    members = {f"n{number}": f"127.0.0.1:{ports[number]}" for number in range(3)}
    stop, running = asyncio.Event(), []
    for number, name in enumerate(members):
        data = str(folder / name)
        with file.open("rb") as backup:
            prepare(OsDisk(data), name, backup)
        sockets = (socket.create_server(("127.0.0.1", ports[at])) for at in (number, 3 + number))
        settings = MemberSettings(name=name, members=members, data_dir=data, engine=chosen_engine())
        member = RunningMember(settings, *sockets)
        running.append(asyncio.create_task(member.run(stop)))
    try:
        async with Coordination([f"http://127.0.0.1:{port}" for port in ports[3:]], timeout=PATIENCE) as client:
            return await keys_at(client)
    finally:
        stop.set()
        assert await asyncio.gather(*running) == [0, 0, 0]
        shutil.rmtree(folder)


@pytest.mark.ci
def test_a_cluster_can_be_founded_from_the_data_of_one_member_of_release_0_1(tmp_path: Path) -> None:
    with tarfile.open(RELEASE / "store.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # the Python of Debian 12 has none
        archive.extractall(tmp_path)
    expected = json.loads((RELEASE / "expected.json").read_text())
    file = tmp_path / "cluster.backup"
    said = succeeded("snapshot", "save", str(file), "--data-dir", str(tmp_path / "data"))
    assert "The other members may have had later changes" in said
    peer, client = free_ports(2)
    embedded = {
        "name": "n1",
        "members": {"n1": f"127.0.0.1:{peer}"},
        "client": f"127.0.0.1:{client}",
        "data_dir": str(tmp_path / "new"),
    }
    configuration = {
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "respond": {"body": "hello"}}],
        "coordination": {"embedded": embedded},
    }
    config = tmp_path / "n1.yaml"
    config.write_text(with_engine(yaml.safe_dump(configuration)))
    assert "n1 is prepared" in succeeded("snapshot", "restore", str(file), str(config))

    async def scenario() -> None:
        async with Coordination(f"http://127.0.0.1:{client}") as connected:
            found = await keys_at(connected)
            assert (await connected.put("new", "")).header.revision > expected["revision"] + JUMP_LEAST
        assert {kv.key.decode(): shown(kv) for kv in found if not kv.key.startswith(b"/balancer/")} == {
            key: fields for key, fields in expected["keys"].items() if not key.startswith("/balancer/")
        }

    with Daemon(configuration, tmp_path):
        assert wait_until(lambda: reachable(client), PATIENCE)
        run(scenario)


def shown(kv: KeyValue) -> list[str | int]:
    """Return a key in the form of expected.json, which has only the length of a long value."""
    value = kv.value.decode() if len(kv.value) < 1000 else len(kv.value)
    return [value, kv.create_revision, kv.mod_revision, kv.version]


def reachable(port: int) -> bool:
    try:
        return asked(f"http://127.0.0.1:{port}", "/v3/kv/range", {"key": "AA=="})[0] == 200
    except OSError:
        return False
