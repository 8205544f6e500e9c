"""The one lifecycle of a supervisor's parts, such as health checks, notifications and file watchers.

1. `Components` builds a part with all that it needs. What is built later comes as a callback.
2. `Components._configure` gives it each generation. Parts depend on the order of these calls, so it is written there.
3. `Parts` runs its tasks, each from its stage on, and asks it for problems, readiness and paths of the admin API.
4. In an upgrade, `hand_over` at the old supervisor feeds `inherit` at the new one.
5. `close` comes after the workers have ended.

Invariant: a task that fails is started again, and disturbs no other task.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from enum import Enum, auto
from typing import TYPE_CHECKING, Any, NamedTuple

from balancer.daemon.messages.takeover import Past
from balancer.errors import BalancerError
from balancer.transport.scheduling.containment import Work, keep_running

if TYPE_CHECKING:  # workers import this module, and must not carry the admin API
    from balancer.admin.api import Paths
    from balancer.admin.problems.kinds import Problem

type Finder = Callable[[], Iterable[Problem] | Awaitable[Iterable[Problem]]]
type Precondition = Callable[[], str | None]


class NotUsableError(BalancerError):
    """The configuration is refused. If `passing` is true, the problem may be temporary, and a retry may succeed."""

    def __init__(self, *problems: str, passing: bool = False) -> None:
        super().__init__("\n".join(problems))
        self.problems = list(problems)
        self.passing = passing


class Stage(Enum):
    """When a task runs. A daemon retires when it leaves its place to the next one."""

    ALWAYS = auto()  # from the first generation on, as long as the daemon has workers
    IN_CHARGE = auto()  # until the daemon retires
    SOLE = auto()  # likewise, but only after its predecessor has let go
    SERVING = auto()  # likewise, and only after its workers have started
    RETIRED = auto()  # after the tasks of these three stages have ended


class Task(NamedTuple):
    stage: Stage
    name: str  # a label of a metric, so it must be a constant
    work: Work


def task[Method: Callable[[Any], Awaitable[object]]](stage: Stage, name: str) -> Callable[[Method], Method]:
    """Make a method of a `Part` one of its tasks."""

    def mark(method: Method) -> Method:
        vars(method)["task"] = stage, name
        return method

    return mark


class Part:
    """A part overrides what it needs. `paths` are its paths in the admin API."""

    paths: Paths = {}  # noqa: RUF012 - it is replaced, and never changed

    def tasks(self) -> Iterator[Task]:
        for name in dir(type(self)):
            if mark := getattr(getattr(type(self), name), "task", None):
                stage, label = mark
                yield Task(stage, label, getattr(self, name))

    def problems(self) -> list[Problem]:
        return []

    def readiness(self) -> str | None:
        """Return why the daemon is not ready, or None."""
        return None

    def hand_over(self) -> Iterable[Past]:
        return ()

    def inherit(self, past: Past) -> None:
        """Gets the messages of all parts."""

    async def close(self) -> None:
        pass


class Parts:
    """All parts of a supervisor. Set `sole` when no other daemon uses the admin address."""

    def __init__(self) -> None:
        self.all: list[Part] = []
        self.paths: Paths = {}
        self.finders: list[Finder] = []
        self.preconditions: list[Precondition] = []
        self.sole = asyncio.Event()
        self.retired = asyncio.Event()
        self._tasks: list[Task] = []
        self._in_charge: asyncio.Task[None] | None = None

    def add[P: Part](self, part: P) -> P:
        self.all.append(part)
        self.include(*part.tasks(), problems=part.problems, readiness=part.readiness, paths=part.paths)
        return part

    def include(
        self,
        *tasks: Task,
        problems: Finder | None = None,
        readiness: Precondition | None = None,
        paths: Paths | None = None,
    ) -> None:
        """Like `add`, for what is no `Part`, such as an object of a package that cannot import this one."""
        self._tasks += tasks
        self.paths |= paths or {}
        if problems is not None:
            self.finders.append(problems)
        if readiness is not None:
            self.preconditions.append(readiness)

    async def run(self, workers_started: asyncio.Event) -> None:
        async with asyncio.TaskGroup() as group:
            self._in_charge = group.create_task(self._run_in_charge(workers_started))
            self._start(group, Stage.ALWAYS)
            await asyncio.wait([self._in_charge])
            self._start(group, Stage.RETIRED)

    async def _run_in_charge(self, workers_started: asyncio.Event) -> None:
        async with asyncio.TaskGroup() as group:
            self._start(group, Stage.IN_CHARGE)
            await self.sole.wait()
            self._start(group, Stage.SOLE)
            await workers_started.wait()
            self._start(group, Stage.SERVING)

    def _start(self, group: asyncio.TaskGroup, stage: Stage) -> None:
        for each in self._tasks:
            if each.stage is stage:
                group.create_task(keep_running(each.name, each.work))

    def retire(self) -> None:
        assert self._in_charge is not None, "run comes first"
        self._in_charge.cancel()
        self.retired.set()

    async def close(self) -> None:
        for part in self.all:
            await part.close()
