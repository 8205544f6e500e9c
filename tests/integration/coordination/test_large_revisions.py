"""Watches get a revision with very many events: our own client in fragments, other clients in one message."""

import asyncio
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from balancer.client import Coordination
from balancer.client.kv import put
from balancer.cluster.store.responses import EventType
from balancer.python_process import command
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.coordination_own import Own
from tests.support.etcd.etcd_versions import VERSIONS, require_etcd

pytestmark = pytest.mark.real_part("etcd")

KEYS = 1536  # above 1,000 keys, our own members postpone a part of the deletion
PER_TXN = 128


@pytest.fixture(params=["ours", *(pytest.param(version, marks=pytest.mark.full) for version in VERSIONS)])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """The URL of our own member, or of an etcd."""
    if request.param == "ours":
        with Own(tmp_path) as own:
            yield own.urls[0]
        return
    with Etcd(tmp_path, program=require_etcd(request.param)) as etcd:
        yield etcd.urls[0]


@pytest.mark.ci
def test_all_watches_get_a_large_revision_as_a_whole(url: str) -> None:
    async def scenario() -> None:
        async with asyncio.timeout(60), Coordination([url]) as client:
            for first in range(0, KEYS, PER_TXN):
                await client.txn(
                    [], then=[put(f"k/{number:04}", b"v" * 2000) for number in range(first, first + PER_TXN)]
                )
            watch = command("balancer", "cluster", "--endpoints", url, "kv", "watch", "--prefix", "k/", "--from")
            revision = (await client.delete_prefix("k/")).header.revision
            async with client.watch("k/", prefix=True, start_revision=revision, prev_kv=True) as changes:
                events = [await anext(changes) for _ in range(KEYS)]
                assert changes.revision == revision
            assert {(event.type, event.kv.mod_revision) for event in events} == {(EventType.DELETE, revision)}
            assert all(event.prev_kv is not None and len(event.prev_kv.value) == 2000 for event in events)

            shown = await asyncio.create_subprocess_exec(*watch, str(revision), stdout=subprocess.PIPE)
            assert shown.stdout is not None
            assert [await shown.stdout.readline() for _ in range(KEYS)] == [
                b"DELETE\tk/%04d\n" % number for number in range(KEYS)
            ]
            shown.kill()
            await shown.wait()

            body = {"create_request": {"key": "ay8=", "range_end": "azA=", "start_revision": revision}}
            curl = await asyncio.create_subprocess_exec(
                "curl", "-sN", f"{url}/v3/watch", "-d", json.dumps(body), stdout=subprocess.PIPE, limit=2**24
            )
            assert curl.stdout is not None
            assert b"created" in await curl.stdout.readline()
            message = json.loads(await curl.stdout.readline())["result"]
            assert message.keys() == {"header", "events"}
            assert len(message["events"]) == KEYS
            curl.kill()
            await curl.wait()

    asyncio.run(scenario())


@pytest.mark.ci
def test_an_observer_gets_the_new_leader_after_very_many_candidates_left(url: str) -> None:
    async def scenario() -> None:
        async with asyncio.timeout(60), Coordination([url]) as client:
            for first in range(0, KEYS, PER_TXN):
                await client.txn(
                    [], then=[put(f"e/{number:04}", f"{number}") for number in range(first, first + PER_TXN)]
                )
            async with client.election("e").observe() as leaders:
                assert (await anext(leaders)).value == b"0"
                await client.put("e/last", "last")
                await client.delete_prefix("e/0")
                await client.delete_prefix("e/1")
                seen = [(await anext(leaders)).value]
                while seen[-1] != b"last":
                    seen.append((await anext(leaders)).value)
                assert seen in ([b"1000", b"last"], [b"last"])

    asyncio.run(scenario())
