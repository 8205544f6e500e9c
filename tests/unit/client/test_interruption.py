"""A lost lock cancels its `async with` block as `asyncio.timeout` does, and nothing else."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any

import pytest

from balancer.client import Grant, LockLostError, put
from tests.support.running.virtual_loop import loop_time
from tests.unit.fleet.virtual_store import Store, run


async def work() -> None:
    while True:
        with suppress(Exception):
            await asyncio.sleep(0.1)


@asynccontextmanager
async def helper(lock: Any) -> AsyncIterator[Grant]:
    async with lock as grant:
        yield grant


class StackWrapper:
    def __init__(self, lock: Any) -> None:
        self._lock = lock
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> None:
        await self._stack.enter_async_context(self._lock)

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()


@pytest.mark.parametrize("kind", ["lock", "semaphore", "election", "decorator", "stack", "helper", "wrapper"])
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
            elif kind == "wrapper":
                async with StackWrapper(lock):
                    await cut_off()
            elif kind == "helper":
                async with helper(helper(lock)):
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


def test_a_handler_of_while_held_finishes_and_then_the_block_ends() -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            with pytest.raises(LockLostError):
                async with client.lock("l") as grant:
                    await client.delete(grant.key)
                    try:
                        async with grant.while_held():
                            await work()
                    except LockLostError:
                        await asyncio.sleep(5)
                    await work()
        assert loop_time() == pytest.approx(5.1)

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
                    async for grant in dependency(goes_on=goes_on):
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
        assert loop_time() == pytest.approx(5)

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


@pytest.mark.parametrize("form", ["block", "run", "gather", "task group"])
def test_it_comes_again_after_a_failed_clean_up(form: str) -> None:
    async def scenario(store: Store) -> None:
        async def jobs() -> None:
            while True:
                try:
                    try:
                        steps.append("job")
                        await asyncio.sleep(60)
                    finally:
                        await asyncio.sleep(0.5)
                        steps.append("cleaned up")
                        raise OSError("the rollback has failed")
                except OSError:
                    await asyncio.sleep(1)

        async def lead(grant: Grant) -> None:
            if steps:
                return
            await client.delete(grant.key)
            if form == "gather":
                await asyncio.gather(jobs())
            elif form == "task group":
                async with asyncio.TaskGroup() as group:
                    group.create_task(jobs())
            else:
                await jobs()

        steps: list[str] = []
        async with store.client()[0] as client:
            if form == "run":
                await client.election("l").run(lead)
            else:
                with pytest.raises(LockLostError):
                    async with client.lock("l") as grant:
                        await lead(grant)
        assert steps == ["job", "cleaned up"]
        assert asyncio.current_task().cancelling() == 0

    run(scenario)


def test_a_handler_of_the_cancellation_finishes_and_no_step_follows() -> None:
    async def scenario(store: Store) -> None:
        steps = []
        async with store.client()[0] as client:
            with pytest.raises(LockLostError):
                async with client.lock("l") as grant:
                    await client.delete(grant.key)
                    try:
                        await work()
                    except asyncio.CancelledError:
                        await asyncio.sleep(0.5)
                        steps.append("handled")
                    steps.append("too late")
            await asyncio.sleep(1)
        assert steps == ["handled"]

    run(scenario)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_task_that_a_lost_block_leaves_behind_is_logged(is_cancelled: bool, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(store: Store) -> None:
        async with store.client()[0] as client:
            neighbour = asyncio.create_task(work())
            with pytest.raises(LockLostError):
                async with client.lock("l") as grant:
                    task = asyncio.create_task(work())
                    await client.delete(grant.key)
                    await work()
            if is_cancelled:
                task.cancel()
            await asyncio.sleep(5)
            task.cancel()
            neighbour.cancel()

    run(scenario)
    errors = [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]
    assert [error.count("in work") for error in errors] == ([] if is_cancelled else [1])
