"""Objects with much work take turns, and the event loop runs in between."""

import asyncio

import pytest

from balancer.transport.scheduling import turns as module
from balancer.transport.scheduling.turns import Turns
from tests.support.running.virtual_loop import run_virtually


class Worker:
    """An object with this number of parts of work. `log` gets its name for each part."""

    def __init__(self, name: str, parts: int, log: list[str]) -> None:
        self.name = name
        self.parts = parts
        self.log = log

    def work(self) -> bool:
        if not self.parts:
            return False
        self.parts -= 1
        self.log.append(self.name)
        if self.name == "broken":
            raise ValueError(self.name)
        return self.parts > 0


async def test_each_loop_iteration_does_a_few_parts_of_the_work_in_order() -> None:
    log: list[str] = []
    turns = Turns(asyncio.get_running_loop(), Worker.work, 3)
    for name, parts in (("a", 3), ("b", 2)):
        turns.enter(Worker(name, parts, log))
    lengths = []
    while turns.busy:
        await asyncio.sleep(0)
        lengths.append(len(log))
    assert "".join(log) == "ababa"
    assert lengths == [3, 5]


async def test_an_exception_in_one_object_does_not_stop_the_remaining_work_of_any_object() -> None:
    loop = asyncio.get_running_loop()
    errors: list[object] = []
    loop.set_exception_handler(lambda _, context: errors.append(str(context["exception"])))
    log: list[str] = []
    turns = Turns(loop, Worker.work, 2)
    broken = Worker("broken", 2, log)
    turns.enter(broken)
    turns.enter(Worker("b", 2, log))
    while turns.busy:
        await asyncio.sleep(0)
    assert sorted(log) == ["b", "b", "broken"]
    assert errors == ["broken"]


async def test_the_careful_mode_does_one_part_per_iteration_while_the_loop_is_busy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = 100.0
    monkeypatch.setattr(module, "monotonic", lambda: now)
    log: list[str] = []
    turns = Turns(asyncio.get_running_loop(), Worker.work, 2, careful=True)
    for name in "abcd":
        turns.enter(Worker(name, 1, log))
    await asyncio.sleep(0)
    assert log == ["a"], "the last turn was long ago"
    await asyncio.sleep(0)
    assert log == ["a", "b", "c"]


def test_a_pause_between_parts_of_the_work_leaves_time_for_other_tasks() -> None:
    async def scenario() -> None:
        log: list[str] = []
        turns = Turns(asyncio.get_running_loop(), Worker.work, 1, pause=1.0)
        turns.enter(Worker("a", 2, log))
        for expected in ([], ["a"], ["a", "a"]):
            await asyncio.sleep(0.9)
            assert log == expected
        assert not turns.busy

    run_virtually(scenario())
