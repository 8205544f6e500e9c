"""A simulated site: its clients, and servers with a limited capacity that live through troubles. Times are seconds."""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from random import Random
from statistics import NormalDist

from balancer.config import model
from balancer.diagnosis.simulation.engine import simulate
from balancer.diagnosis.simulation.result import Result
from balancer.diagnosis.simulation.scenario import CHECK, Job, Request, Scenario
from balancer.diagnosis.simulation.slots import Slots, Work
from balancer.diagnosis.simulation.timeline import Timeline
from balancer.errors import COMPLETED, CONNECT_FAILED, UPSTREAM_RESET, Outcome

START, END = 5.0, 60.0  # earlier requests only warm the balancer up
SESSION = 60.0  # then another client takes the place
SIGMA = 0.5  # of the logarithm of a request's work, so p99 is 3.2 times the median
PATIENT = 6
ERROR_TIME = 0.002
COLD_REQUESTS, COLD_SECONDS = 50, 10.0  # a restarted server is warm after both
MAINTENANCE = "maintenance"
CANARY = "canary"  # this server has a single slot
POLL = b"/poll"
_score = NormalDist().inv_cdf


@dataclass(frozen=True, slots=True)
class Fault:
    """What a server does from `start` until `end`.

    `does` is a status, or one of: refuses (new requests), crashes, resets, hangs, crawls (by `factor`), waits (for
    `factor` seconds, without occupying a slot). The fault hits the share `share` of the requests whose target begins
    with one of `targets`, and health checks if `in_checks`.
    """

    start: float
    end: float
    does: int | str
    share: float = 1.0
    targets: tuple[bytes, ...] = (b"/",)
    in_checks: bool = True
    factor: float = 1.0
    restarts: bool = False


@dataclass(frozen=True, slots=True)
class Extra:
    """Further requests from `start` until `end`. Without `targets` and `clients`, they are like the usual ones."""

    start: float
    end: float
    rate: float
    targets: tuple[bytes, ...] = ()
    cost: float = 1.0
    clients: int | None = None
    patience: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    """Each server works on `slots` requests at once, each for `mean_time`. After a restart, it needs `cold` times as
    long at first. A site with 0 `pages` has a single page for many records. It holds a request for POLL for
    `poll_time`. The share `patient` of its clients waits PATIENT times as long as `deadline`.
    """

    pool: model.Pool
    fallback: model.Pool | None
    workers: int
    rate: float
    load: float
    slots: int
    mean_time: float
    cold: float
    deadline: float
    pages: int
    posts: float
    clients: int
    trouble: str
    faults: dict[str, list[Fault]]
    extras: list[Extra]
    poll_time: float = 0.0
    patient: float = 0.0

    def run(self, pool: model.Pool, seed: int) -> Result:
        """Simulate the site with the settings `pool`."""
        names = [each.name for each in (*pool.backends, *(self.fallback.backends if self.fallback else ()))]
        scenario = Scenario(
            requests=self._requests,
            servers={name: partial(Server, self, name) for name in names},
            start=START,
            deadline=self.deadline,
            answers_checks=True,
            local_sessions=pool.sticky is not None,
        )
        return simulate(scenario, pool, fallback=self.fallback, workers=self.workers, seed=seed)

    def _requests(self, rng: Random) -> list[Request]:
        streams = [Extra(0.0, END, self.rate), *self.extras]
        return sorted((each for stream in streams for each in self._stream(stream, rng)), key=lambda each: each.time)

    def _stream(self, stream: Extra, rng: Random) -> Iterator[Request]:
        time = stream.start
        while (time := time + rng.expovariate(stream.rate)) < min(stream.end, END):
            number = int(rng.random() * (self.pages or 10_000))
            target = rng.choice(stream.targets) if stream.targets else target_of(number, self.pages)
            method = b"POST" if rng.random() < self.posts else b"GET"
            place = int(rng.random() * (stream.clients or self.clients))
            client = b"%d %d" % (place, time / SESSION + place / self.clients)
            patience = stream.patience or (PATIENT * self.deadline if place < self.patient * self.clients else None)
            yield Request(time, "all", stream.cost, rng.random(), client, method, target, patience=patience)


def target_of(number: int, pages: int) -> bytes:
    return b"/%c%c/" % (97 + number % 26, 97 + number // 26) if pages else b"/item/%d/" % number


class Server:
    """It finishes its work even if the client has left, and its queue has no limit."""

    def __init__(self, site: Site, name: str, timeline: Timeline, rng: Random) -> None:
        self._site = site
        self._timeline = timeline
        self._rng = rng
        self._count = 1 if name == CANARY else site.slots
        self._slots = Slots(timeline, self._count, self._work)
        self._waiting: dict[Job, None] = {}  # for an event or another service
        self._faults = [Fault(0.0, math.inf, 503)] if name == MAINTENANCE else site.faults.get(name, [])
        self._active: list[Fault] = []
        self._started_at = -math.inf
        self._served = COLD_REQUESTS
        for fault in self._faults:
            timeline.at(fault.start, self._begin, fault)
            if fault.end < math.inf:
                timeline.at(fault.end, self._end, fault)

    def _begin(self, fault: Fault) -> None:
        self._active.append(fault)
        if fault.does == "crashes":
            self._slots.reset()
            waiting, self._waiting = self._waiting, {}
            for job in waiting:
                job.reply(UPSTREAM_RESET, 0)
        self._set_pause()

    def _end(self, fault: Fault) -> None:
        self._active.remove(fault)
        if fault.restarts:
            self._started_at, self._served = self._timeline.now, 0
        self._set_pause()

    def _set_pause(self) -> None:
        self._slots.change(self._count, paused=any(fault.does == "hangs" for fault in self._active))

    def receive(self, job: Job) -> None:
        wait = self._site.poll_time if job.request.target == POLL else 0.0
        for fault in self._active:
            if fault.does in ("hangs", "crawls") or not self._hits(fault, job):
                continue
            if fault.does != "waits":
                outcome, status = _ending(fault.does)
                self._timeline.at(self._timeline.now + ERROR_TIME, partial(job.reply, outcome), status)
                return
            wait += fault.factor * (0.5 + job.luck)
        if wait:
            self._waiting[job] = None
            self._timeline.at(self._timeline.now + wait, self._waited, job)
        else:
            self._slots.receive(job)

    def _waited(self, job: Job) -> None:
        if job in self._waiting:
            del self._waiting[job]
            self._slots.receive(job)

    def _hits(self, fault: Fault, job: Job) -> bool:
        """The luck of a request decides, so that the same requests fail with all settings."""
        if job.request is CHECK:
            return fault.in_checks and self._rng.random() < fault.share
        return job.request.target.startswith(fault.targets) and job.luck * 101 % 1.0 < fault.share

    def _work(self, job: Job) -> Work:
        site = self._site
        seconds = site.mean_time * job.request.cost * math.exp(SIGMA * _score(job.luck or 0.5) - SIGMA**2 / 2)
        for fault in self._active:
            seconds *= fault.factor if fault.does == "crawls" else 1.0
        self._served += job.request is not CHECK
        warmth = min(self._served / COLD_REQUESTS, (self._timeline.now - self._started_at) / COLD_SECONDS, 1.0)
        return seconds * (site.cold + (1.0 - site.cold) * warmth), COMPLETED, 200


def _ending(does: int | str) -> tuple[Outcome, int]:
    if isinstance(does, int):
        return COMPLETED, does
    return UPSTREAM_RESET if does == "resets" else CONNECT_FAILED, 0
