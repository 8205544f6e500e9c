"""`repeat` ends as a loop with `asyncio.sleep` would."""

import asyncio

import pytest

from balancer.transport.scheduling.repetition import repeat


def test_the_steps_go_on_until_one_returns_none() -> None:
    pauses = [0.0, None, 0.001, 0.0]
    asyncio.run(repeat(pauses.pop, after=0.0))
    assert pauses == [0.0]


def test_the_error_of_a_step_reaches_the_caller() -> None:
    with pytest.raises(IndexError):
        asyncio.run(repeat([0.0].pop, after=0.0))


def test_no_step_follows_a_cancellation() -> None:
    pauses = [0.0]

    async def cancel_early() -> None:
        task = asyncio.create_task(repeat(pauses.pop, after=0.0))
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.sleep(0.001)

    asyncio.run(cancel_early())
    assert pauses == [0.0]
