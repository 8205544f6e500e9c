"""Runs clients and operators. Each of them is a generator with its own clock, and yields what it waits for.

The generator yields a function with the arguments (process, turn). This function must plan a call of
`process.answer(turn, value)`. It can also plan a second call as a timeout, because only the first answer in a turn
counts.
"""

from collections.abc import Callable, Generator
from functools import partial
from typing import TYPE_CHECKING, Any

from tests.simulation.cluster.dials import MAX_RATE

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World

type Wait = Callable[[Process, int], None]
type Doing = Generator[Wait, Any, Any]


class Process:
    """A running generator. `rate` is the speed of its clock."""

    __slots__ = ("_doing", "_turn", "rate", "world")

    def __init__(self, world: World, doing: Callable[[Process], Doing]) -> None:
        self.world = world
        self.rate = world.rng.uniform(1 / MAX_RATE, MAX_RATE) if world.dials.drift else 1.0
        self._turn = 0
        self._doing = doing(self)
        world.timeline.after(0.0, self.answer, 0, None)

    def answer(self, turn: int, value: Any) -> None:
        """Continue the generator with `value`, unless this turn already had an answer."""
        if turn != self._turn:
            return
        self._turn += 1
        try:
            wait = self._doing.send(value)
        except StopIteration:
            return
        wait(self, self._turn)


def sleep(seconds: float) -> Wait:
    """Wait for this time, as the clock of the process measures it."""
    return partial(_sleep, seconds)


def _sleep(seconds: float, process: Process, turn: int) -> None:
    process.world.timeline.after(seconds / process.rate, process.answer, turn, None)
