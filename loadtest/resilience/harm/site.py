"""A simulated site: its clients, and servers with a limited capacity that live through troubles. Times are seconds."""

import math
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from random import Random
from statistics import NormalDist
from typing import NamedTuple

from balancer.config import model
from balancer.diagnosis.simulation.engine import simulate
from balancer.diagnosis.simulation.result import Result
from balancer.diagnosis.simulation.scenario import CHECK, Job, Request, Scenario
from balancer.diagnosis.simulation.slots import Slots, Work
from balancer.diagnosis.simulation.supervisor import Supervisor
from balancer.diagnosis.simulation.timeline import Timeline
from balancer.errors import COMPLETED, CONNECT_FAILED, CONNECT_TIMEOUT, UPSTREAM_RESET, Outcome

START, END = 5.0, 60.0  # earlier requests only warm the balancer up
SESSION = 60.0  # then another client takes the place
SIGMA = 0.5  # of the logarithm of a request's work, so p99 is 3.2 times the median
PATIENT = 6
ERROR_TIME = 0.002
COLD_REQUESTS, COLD_SECONDS = 50, 10.0  # a restarted server is warm after both
MAINTENANCE = "maintenance"
CANARY = "canary"  # this server has a single slot
POLL = b"/poll"
SYN_TIMES = (1.0, 3.0, 7.0, 15.0, 31.0)  # at which a lost SYN is sent again (RFC 6298 sections 2.1 and 5.5)
LIMIT_WINDOW = 60.0
_score = NormalDist().inv_cdf


@dataclass(frozen=True, slots=True)
class Fault:
    """What a server does from `start` until `end`.

    `does` is a status, or one of: refuses (new requests), vanishes (from the network), crashes, resets, hangs, crawls
    (by `factor`), waits (for `factor` seconds, without occupying a slot). The fault hits the share `share` of the
    requests whose target begins with one of `targets`, and health checks if `in_checks`. A status comes at once, or
    `after_work`. A fault `by_data` hits only POSTs, and the same ones at each server.
    """

    start: float
    end: float
    does: int | str
    share: float = 1.0
    targets: tuple[bytes, ...] = (b"/",)
    in_checks: bool = True
    factor: float = 1.0
    restarts: bool = False
    after_work: bool = False
    by_data: bool = False


@dataclass(frozen=True, slots=True)
class Extra:
    """Further requests from `start` until `end`. What is left out is as in the usual ones."""

    start: float
    end: float
    rate: float
    targets: tuple[bytes, ...] = ()
    cost: float = 1.0
    clients: int | None = None
    patience: float | None = None
    posts: float | None = None


class Visits(NamedTuple):
    """The requests of one seed, in the order of their times. Each proxy gets the same ones."""

    seed: int
    requests: list[Request]


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    """Each server works on `slots` requests at once, each for `mean_time`. After a restart, it needs `cold` times as
    long at first. A site with 0 `pages` has a single page for many records. It holds a request for POLL for
    `poll_time`. The share `patient` of its clients waits PATIENT times as long as `deadline`. With `checks_wait`, a
    health check needs a slot like any request. A server answers `check_limit` checks in each LIMIT_WINDOW, and further
    ones with 429. It also belongs to `neighbours` other pools. Requests come until `end`.
    """

    pool: model.Pool
    fallback: model.Pool | None = None
    workers: int = 1
    rate: float
    load: float
    slots: int
    mean_time: float
    sigma: float = SIGMA
    cold: float = 1.0
    deadline: float
    pages: int = 1
    posts: float = 0.0
    clients: int = 100
    checks_wait: bool = True
    check_limit: float = math.inf
    neighbours: int = 0
    trouble: str = ""
    faults: dict[str, list[Fault]] = field(default_factory=dict)
    extras: list[Extra] = field(default_factory=list)
    poll_time: float = 0.0
    patient: float = 0.0
    end: float = END

    def run(self, pool: model.Pool, visits: Visits) -> Result:
        """Simulate the site behind the balancer, with the settings `pool`."""
        not_found: set[float] = set()
        names = [each.name for each in (*pool.backends, *(self.fallback.backends if self.fallback else ()))]
        scenario = Scenario(
            requests=lambda _rng: visits.requests,
            servers={name: partial(self._start_server, pool, name, not_found) for name in names},
            start=START,
            deadline=self.deadline,
            answers_checks=True,
            local_sessions=pool.sticky is not None,
        )
        result = simulate(scenario, pool, fallback=self.fallback, workers=self.workers, seed=visits.seed)
        return discount(result, not_found)

    def _start_server(
        self, pool: model.Pool, name: str, not_found: set[float], timeline: Timeline, rng: Random
    ) -> Server:
        server = Server(self, name, not_found, timeline, rng, connect_timeout=pool.timeouts.connect)
        other_pool = model.Pool(name="neighbour", backends=pool.backends[:1], health_check=pool.health_check)
        for _ in range(self.neighbours):
            Supervisor(other_pool, [Neighbour(server)], timeline, rng)
        return server

    def visits(self, seed: int) -> Visits:
        rng = Random(f"requests {seed}")
        streams = [Extra(0.0, self.end, self.rate), *self.extras]
        requests = [each for stream in streams for each in self._stream(stream, rng)]
        return Visits(seed, sorted(requests, key=lambda each: each.time))

    def _stream(self, stream: Extra, rng: Random) -> Iterator[Request]:
        time = stream.start
        posts = self.posts if stream.posts is None else stream.posts
        while (time := time + rng.expovariate(stream.rate)) < min(stream.end, self.end):
            number = int(rng.random() * (self.pages or 10_000))
            target = rng.choice(stream.targets) if stream.targets else target_of(number, self.pages)
            method = b"POST" if rng.random() < posts else b"GET"
            place = int(rng.random() * (stream.clients or self.clients))
            client = b"%d %d" % (place, time / SESSION + place / self.clients)
            patience = stream.patience or (PATIENT * self.deadline if place < self.patient * self.clients else None)
            yield Request(time, "all", stream.cost, rng.random(), client, method, target, patience=patience)


def discount(result: Result, not_found: set[float]) -> Result:
    """Count the requests that got 404 as never answered. A proxy takes them for successes, but their clients do not."""
    for place, arrived in enumerate(result.arrived):
        if arrived in not_found:
            result.seconds[place] = math.inf
    return result


def target_of(number: int, pages: int) -> bytes:
    return b"/%c%c/" % (97 + number % 26, 97 + number // 26) if pages else b"/item/%d/" % number


class Server:
    """It finishes its work even if the client has left, and its queue has no limit.

    It adds the arrival time of each request that gets 404 to `not_found`. `connect_timeout` is that of the proxy.
    """

    def __init__(
        self, site: Site, name: str, not_found: set[float], timeline: Timeline, rng: Random, *, connect_timeout: float
    ) -> None:
        self._site = site
        self._connect_timeout = connect_timeout
        self._checks: Counter[float] = Counter()  # by window
        self._not_found = not_found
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

    @property
    def listens(self) -> bool:
        return not any(fault.does in ("refuses", "crashes", "vanishes") for fault in self._active)

    @property
    def _hangs(self) -> bool:
        return any(fault.does == "hangs" for fault in self._active)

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
        self._slots.change(self._count, paused=self._hangs)

    def receive(self, job: Job) -> None:
        gap = next((fault for fault in self._active if fault.does == "vanishes"), None)
        if gap is not None:
            self._connect_after(gap, job)
        elif job.request is CHECK and not self._admit_check():
            self._reply_at_once(job, COMPLETED, 429)
        else:
            self._serve(job)

    def _connect_after(self, gap: Fault, job: Job) -> None:
        now = self._timeline.now
        delay = next((each for each in SYN_TIMES if now + each > gap.end), math.inf)
        if delay < self._connect_timeout:
            self._timeline.at(now + delay, self.receive, job)
        else:
            self._timeline.at(now + self._connect_timeout, partial(job.reply, CONNECT_TIMEOUT), 0)

    def _admit_check(self) -> bool:
        window = self._timeline.now // LIMIT_WINDOW
        self._checks[window] += 1
        return self._checks[window] <= self._site.check_limit

    def _serve(self, job: Job) -> None:
        wait = self._site.poll_time if job.request.target == POLL else 0.0
        for fault in reversed(self._active):  # the latest fault decides
            if fault.does in ("hangs", "crawls") or fault.after_work or not self._hits(fault, job):
                continue
            if fault.does != "waits":
                self._reply_at_once(job, *_ending(fault.does))
                return
            wait += fault.factor * (0.5 + job.luck)
        if wait:
            self._waiting[job] = None
            self._timeline.at(self._timeline.now + wait, self._waited, job)
        elif job.request is CHECK and not (self._site.checks_wait or self._hangs):
            self._reply_at_once(job, COMPLETED, 200)
        else:
            self._slots.receive(job)

    def _reply_at_once(self, job: Job, outcome: Outcome, status: int) -> None:
        if status == 404:
            self._not_found.add(job.request.time - START)
        self._timeline.at(self._timeline.now + ERROR_TIME, partial(job.reply, outcome), status)

    def _waited(self, job: Job) -> None:
        if job in self._waiting:
            del self._waiting[job]
            self._slots.receive(job)

    def _hits(self, fault: Fault, job: Job) -> bool:
        """The luck of a request decides, so that the same requests fail with all settings."""
        if job.request is CHECK:
            return fault.in_checks and self._rng.random() < fault.share
        if fault.by_data:
            return job.request.method == b"POST" and job.request.luck * 101 % 1.0 < fault.share
        return job.request.target.startswith(fault.targets) and job.luck * 101 % 1.0 < fault.share

    def _work(self, job: Job) -> Work:
        site = self._site
        seconds = site.mean_time * job.request.cost * math.exp(site.sigma * _score(job.luck or 0.5) - site.sigma**2 / 2)
        outcome, status = COMPLETED, 200
        for fault in self._active:
            seconds *= fault.factor if fault.does == "crawls" else 1.0
            if fault.after_work and self._hits(fault, job):
                outcome, status = _ending(fault.does)
        self._served += job.request is not CHECK
        warmth = min(self._served / COLD_REQUESTS, (self._timeline.now - self._started_at) / COLD_SECONDS, 1.0)
        return seconds * (site.cold + (1.0 - site.cold) * warmth), outcome, status


class Neighbour(NamedTuple):
    """Another application on `server`. It has no visitors, and its health checks fail after half the work of a page."""

    server: Server

    def receive(self, job: Job) -> None:
        self.server.receive(_FailingCheck(job))


@dataclass(eq=False)
class _FailingCheck:
    job: Job
    request = Request(0.0, "neighbour", cost=0.5)
    luck = 0.5

    def reply(self, outcome: Outcome, status: int) -> None:
        self.job.reply(outcome, 503)


def _ending(does: int | str) -> tuple[Outcome, int]:
    if isinstance(does, int):
        return COMPLETED, does
    return UPSTREAM_RESET if does == "resets" else CONNECT_FAILED, 0
