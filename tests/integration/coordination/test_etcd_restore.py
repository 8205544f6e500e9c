"""An etcd that was restored from a backup continues from an older state. Watches notice this."""

import asyncio
from pathlib import Path

import pytest

from balancer.client import Coordination
from balancer.client.errors import RestoredError
from balancer.cluster.store.responses import Event
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.etcd.etcd_versions import require_etcd
from tests.support.running.polling import run_in_time

pytestmark = pytest.mark.real_part("etcd")


def test_a_watch_reports_a_restored_store_and_the_next_watch_misses_nothing(tmp_path: Path) -> None:
    with Etcd(tmp_path, program=require_etcd("3.5")) as etcd:

        async def scenario() -> None:
            async with Coordination(etcd.urls) as client:
                await client.put("a", "old")
                saved = await asyncio.to_thread(etcd.backup)
                for number in range(20):
                    last = await client.put("b", str(number))
                async with client.watch("a", start_revision=last.header.revision + 1, idle=1.0) as watch:
                    waiting = asyncio.create_task(anext(watch))
                    await asyncio.to_thread(etcd.restore, saved)
                    with pytest.raises(RestoredError, match="restored from a backup") as caught:
                        await waiting
                now = await client.get_prefix("")
                assert [kv.key for kv in now.kvs] == [b"a"]
                assert caught.value.compact_revision <= now.header.revision < last.header.revision
                async with client.watch("a", start_revision=now.header.revision + 1) as watch:
                    await client.put("a", "new")
                    event: Event = await anext(watch)
                    assert event.kv.value == b"new"

        run_in_time(scenario)
