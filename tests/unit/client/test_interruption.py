"""A lost lock cancels its `async with` block as `asyncio.timeout` does, and nothing else."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

from balancer.client import Grant, LockLostError, put
from tests.support.running.virtual_loop import loop_time
from tests.unit.daemon.cluster.virtual_store import Store, run


async def work() -> None:
    while True:
        with suppress(Exception):
            await asyncio.sleep(0.1)


@pytest.mark.parametrize("kind", ["lock", "semaphore", "election", "decorator", "stack"])
def test_an_outage_ends_the_work_before_the_ttl(kind: str) -> None:
    async def scenario(store: Store) -> None:
        async def cut_off() -> None:
            wire.cut()
            await work()

        client, wire = store.client()
        lock = {"semaphore": client.semaphore("l", 2), "election": client.election("l")}.get(kind, client.lock("l"))
        with pytest.raises(LockLostError, match="not renewed in time"):
            if kind == "decorator":
                await lock(cut_off)()
            elif kind == "stack":
                async with AsyncExitStack() as stack:
                    await stack.enter_async_context(lock)
                    await cut_off()
            else:
                async with lock:
                    await cut_off()
        assert loop_time() == pytest.approx(9, abs=0.01)
        assert asyncio.current_task().cancelling() == 0

    run(scenario)


@pytest.mark.parametrize("lost", ["a/", "b/", ""])
def test_nested_blocks_unwind_to_the_lost_one_and_clean_up_finishes(lost: str) -> None:
    async def scenario(store: Store) -> None:
        steps = []
        async with store.client()[0] as client:
            with suppress(LockLostError):
                async with client.lock("a"):
                    with suppress(LockLostError):
                        async with client.lock("b"):
                            try:
                                await client.delete_prefix(lost)
                                await work()
                            finally:
                                await asyncio.sleep(2)
                                steps.append("cleaned up")
                    await asyncio.sleep(0.01)
                    steps.append("outer block")
            await asyncio.sleep(1)
            assert (await client.get_prefix("")).count == 0
        assert steps == (["cleaned up", "outer block"] if lost == "b/" else ["cleaned up"])

    run(scenario)


def test_another_cancellation_stays_one() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(5), client.lock("l") as grant:
                    await client.delete(grant.key)
                    try:
                        await work()
                    finally:
                        await asyncio.sleep(10)

    run(scenario)


def test_a_loss_in_the_last_step_cancels_nothing_behind_the_block() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            with pytest.raises(LockLostError):
                async with client.lock("l") as grant:
                    await client.delete(grant.key)
                    await grant.write(put("k", "v"))
            await asyncio.sleep(1)

    run(scenario)


def test_while_held_takes_the_place_of_the_interruption() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            with pytest.raises(LockLostError):
                async with client.lock("l") as grant:
                    await client.delete(grant.key)
                    with suppress(LockLostError):
                        async with grant.while_held():
                            await work()
                    await asyncio.sleep(5)
        assert loop_time() > 5

    run(scenario)


def test_a_generator_is_cancelled_only_while_it_runs() -> None:
    async def scenario(store: Store) -> None:
        async def dependency(*, goes_on: bool) -> AsyncIterator[Grant]:
            async with client.lock("l") as grant:
                yield grant
                if goes_on:
                    await work()

        async with store.client()[0] as client:
            for goes_on in (False, True):
                began = loop_time()
                with pytest.raises(LockLostError):
                    async with asynccontextmanager(dependency)(goes_on=goes_on) as grant:
                        await client.delete(grant.key)
                        await asyncio.sleep(5)
                assert loop_time() - began == pytest.approx(5, abs=0.1)

    run(scenario)


def test_a_stack_without_a_statement_and_a_program_that_decides_itself_are_not_cancelled() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            stack = AsyncExitStack()
            await stack.enter_async_context(client.lock("a"))
            with pytest.raises(LockLostError):
                async with client.lock("b", interrupt=False):
                    await client.delete_prefix("")
                    await asyncio.sleep(5)
            with pytest.raises(LockLostError):
                await stack.aclose()
        assert loop_time() >= 5

    run(scenario)


@pytest.mark.parametrize(("is_cut_off", "stopped_at"), [(False, 12), (True, 9)])
def test_after_close_a_block_goes_on_until_just_before_its_ttl_ends(is_cut_off: bool, stopped_at: float) -> None:
    async def scenario(store: Store) -> None:
        client, wire = store.client()
        with pytest.raises(LockLostError, match="its client was closed"):
            async with client.lock("l"):
                await asyncio.sleep(3)
                if is_cut_off:  # the last renewal fails
                    wire.cut()
                await client.close()
                try:
                    await work()
                finally:
                    assert loop_time() == pytest.approx(stopped_at, abs=0.01)

    run(scenario)
