"""The waits of `races` end with their first candidate, and leave nothing behind."""

import asyncio

import pytest

from balancer.transport.scheduling.races import first_of, started, until_one_ends, until_set


@pytest.mark.parametrize("cause", ["event", "future", "cancellation"])
def test_a_race_leaves_no_task_and_cancels_no_future(cause: str) -> None:
    async def main() -> None:
        event, future, other = asyncio.Event(), asyncio.Future(), asyncio.Future()
        race = asyncio.create_task(first_of(event, future, other, asyncio.Event()))
        await asyncio.sleep(0)
        assert not race.done()
        {"event": event.set, "future": lambda: future.set_result(None), "cancellation": race.cancel}[cause]()
        _, pending = await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()}, timeout=10)
        assert not pending
        assert not other.done()

    asyncio.run(main())


def test_a_wait_tells_whether_its_event_was_set() -> None:
    async def main() -> None:
        event = asyncio.Event()
        assert not await until_set(event, 0)
        asyncio.get_running_loop().call_soon(event.set)
        assert await until_set(event, None)

    asyncio.run(main())


def test_the_tasks_of_a_block_end_with_it() -> None:
    async def main() -> None:
        with started([asyncio.sleep(0, "done"), asyncio.Event().wait()]) as (quick, endless):
            assert await quick == "done"
        await asyncio.wait([endless], timeout=10)
        assert endless.cancelled()

    asyncio.run(main())


def test_the_first_error_ends_the_other_works_and_is_not_wrapped() -> None:
    async def fail() -> None:
        raise KeyError

    async def main() -> None:
        with pytest.raises(KeyError):
            await until_one_ends(asyncio.Event().wait(), fail())
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())
