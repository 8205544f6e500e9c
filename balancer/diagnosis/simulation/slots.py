"""The inside of a simulated server: it works on a limited number of requests, and further requests wait in a queue.

Invariant: a request waits only while all slots are in use, or while the server is paused. The server finishes its work
even if the client has left, as most real servers do.
"""

import math
from collections import deque
from collections.abc import Callable

from balancer.diagnosis.simulation.scenario import Job
from balancer.diagnosis.simulation.timeline import Timeline
from balancer.errors import UPSTREAM_RESET, Outcome

type Work = tuple[float, Outcome, int]
"""The seconds for which a request occupies a slot, its outcome, and its status."""
type _Running = tuple[float, Job, Outcome, int]  # the time at which the work ends, and its result


class Slots:
    """`work` is called when the work for a request begins. If `count` is None, there is no limit."""

    __slots__ = ("_count", "_paused_at", "_running", "_timeline", "_waiting", "_work")

    def __init__(self, timeline: Timeline, count: int | None, work: Callable[[Job], Work]) -> None:
        self._timeline = timeline
        self._count = count or math.inf
        self._work = work
        self._running: dict[Job, _Running] = {}
        self._waiting: deque[Job] = deque()
        self._paused_at: float | None = None

    @property
    def in_use(self) -> int:
        return len(self._running)

    def receive(self, job: Job) -> None:
        self._waiting.append(job)
        self._begin_work()

    def change(self, count: int | None, *, paused: bool) -> None:
        """Set the number of slots, and begin or end a pause. Work that has begun keeps its slot."""
        self._count = count or math.inf
        now = self._timeline.now
        if paused and self._paused_at is None:
            self._paused_at = now
        elif not paused and self._paused_at is not None:
            lost, self._paused_at = now - self._paused_at, None
            for end, job, outcome, status in list(self._running.values()):
                self._run((max(end + lost, now), job, outcome, status))
        self._begin_work()

    def reset(self) -> None:
        """Drop all requests, as a crash does."""
        jobs = [*self._running, *self._waiting]
        self._running.clear()
        self._waiting.clear()
        for job in jobs:
            job.reply(UPSTREAM_RESET, 0)

    def _begin_work(self) -> None:
        while self._waiting and len(self._running) < self._count and self._paused_at is None:
            job = self._waiting.popleft()
            seconds, outcome, status = self._work(job)
            self._run((self._timeline.now + seconds, job, outcome, status))

    def _run(self, running: _Running) -> None:
        self._running[running[1]] = running
        self._timeline.at(running[0], self._finish, running)

    def _finish(self, running: _Running) -> None:
        _, job, outcome, status = running
        if self._paused_at is None and self._running.get(job) is running:  # no pause or reset has happened since
            del self._running[job]
            self._begin_work()
            job.reply(outcome, status)
