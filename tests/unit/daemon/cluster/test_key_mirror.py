"""The mirror of a prefix: which values it has, what it reports, and what happens when it is full."""

import asyncio

from structlog.testing import capture_logs

from balancer.daemon.cluster.key_mirror import KeyMirror
from balancer.daemon.cluster.link import READ_AGAIN
from balancer.daemon.saved_state.saved_json import UnreadableJsonError
from balancer.telemetry import events
from tests.unit.daemon.cluster.virtual_store import Store, run, until


def number_of(name: str, value: bytes) -> int:
    if not value.isdigit():
        raise UnreadableJsonError(f"{name} has no number")
    return int(value)


def test_a_mirror_has_the_valid_values_and_reports_each_invalid_value_once() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        await client.put("/p/a", "1")
        await client.put("/p/b", "?")
        mirror = KeyMirror("/p/", "numbers", str, number_of)
        link = store.link("n1")
        with capture_logs() as logged:
            following = asyncio.create_task(
                link.follow("/p/", read=mirror.read, apply=mirror.apply, reached=lambda: None)
            )
            await until(lambda: mirror.values == {"a": 1})
            await client.put("/p/b", "??")
            await client.put("/p/a", "2")
            await until(lambda: mirror.values == {"a": 2})
            await client.put("/p/b", "3")
            await until(lambda: mirror.values == {"a": 2, "b": 3})
            await client.put("/p/b", "?")
            await until(lambda: mirror.values == {"a": 2})
            await client.delete("/p/a")
            await until(lambda: not mirror.values)
        reported = [(line["part"], line["key"], line["reason"]) for line in logged]
        assert reported == [("numbers", "/p/b", "b has no number")] * 2
        following.cancel()
        await link.close()

    run(scenario)


def test_a_full_mirror_reads_all_keys_again_after_a_key_was_deleted() -> None:
    async def scenario(store: Store) -> None:
        client, _ = store.client()
        for name in "abc":
            await client.put(f"/p/{name}", "1")
        mirror = KeyMirror("/p/", "numbers", str, number_of, most=2)
        link = store.link("n1")
        with capture_logs() as logged:
            following = asyncio.create_task(
                link.follow("/p/", read=mirror.read, apply=mirror.apply, reached=lambda: None)
            )
            await until(lambda: len(mirror.values) == 2)
            await client.put("/p/a", "2")
            await until(lambda: mirror.values == {"a": 2, "b": 1})
            await client.delete("/p/a")
            await until(lambda: mirror.values == {"b": 1, "c": 1}, READ_AGAIN + 1)
        assert [(line["event"], line["key"]) for line in logged] == [(events.KEY_IGNORED, "/p/")]
        following.cancel()
        await link.close()

    run(scenario)
