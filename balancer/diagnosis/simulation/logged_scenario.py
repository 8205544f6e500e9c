"""The scenario of an access log: its requests arrive again, and each backend answers as it did at that time.

A simulated attempt copies its duration and result from a similar logged attempt: same backend, same route, and about
the same start time. `capacity` removes the delay that concurrent requests caused in the log. The simulated server then
adds the delay that its own concurrent requests cause.

Invariant: the first request arrives at the time 0 of the virtual clock.
"""

import math
from bisect import bisect
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from operator import attrgetter, itemgetter
from random import Random
from typing import Final, NamedTuple

import msgspec

from balancer.diagnosis.simulation import capacity
from balancer.diagnosis.simulation.access_log import NOTHING, Line, Log, LogError
from balancer.diagnosis.simulation.capacity import Capacity, Span
from balancer.diagnosis.simulation.load_schema import BACKENDS_MAX
from balancer.diagnosis.simulation.result import Result
from balancer.diagnosis.simulation.scenario import Job, Request, Scenario
from balancer.diagnosis.simulation.slots import Slots, Work
from balancer.diagnosis.simulation.timeline import Timeline
from balancer.errors import CLIENT_GONE, COMPLETED, OUTCOMES, UPSTREAM_TRUNCATED, Outcome, Source

# A simulated attempt copies one of this many logged attempts that are nearest in time. With more, the start of a
# backend's stall would be blurred. With fewer, one unusual duration would be copied to many requests.
NEIGHBOURS: Final = 6
SMALL: Final = 64 * 1024  # bytes; a smaller message fits into the buffers of a connection, and needs no time
# A request may take this many seconds longer than its attempt. That time is the balancer's own work, and does not count
# as waiting.
OWN_TIME: Final = 0.002
SPREAD: Final = 1.0  # an extra request arrives within this many seconds after the logged request that it copies
NOTED: Final = 0.001  # the result mentions retries and waits if at least this share of the requests had them


class Answers(NamedTuple):
    """Logged attempts, sorted by the time at which their work began."""

    began: list[float]
    works: list[Work]


class LoggedBackend(NamedTuple):
    """What a log shows of a backend. `most` is the backend's peak number of concurrent requests."""

    answers: dict[str, Answers]  # by route
    capacity: Capacity | None
    most: int


class Replay:
    """A log, ready for simulations. `logged` is what its clients got. `notes` describe what the log does not show."""

    def __init__(self, log: Log, *, may_wait: bool) -> None:
        """`may_wait` means that requests may have waited in the queue of the pool. Raises LogError."""
        self.logged = Result()
        self._requests: list[Request] = []
        attempts: dict[str, list[tuple[Span, Outcome, int]]] = defaultdict(list)
        zero = log.lines[0].arrived
        waited = 0
        for line in log.lines:
            arrived, total = line.arrived - zero, line.total_ms / 1000
            outcome, status = _ending(line)
            head, transfer = _times(line, may_wait=may_wait)
            waited += line.attempts <= 1 and total - head - transfer > OWN_TIME
            backend = None if line.backend == NOTHING else line.backend
            seconds = math.inf if outcome is CLIENT_GONE else total if 0 < status < 500 else None
            self.logged.add(arrived, seconds, backend, line.attempts)
            self._requests.append(_request(line, arrived, transfer))
            if backend is not None:
                attempts[backend].append((Span(arrived + total - transfer - head, head, line.route), outcome, status))
        if not 1 <= len(attempts) <= BACKENDS_MAX:
            raise LogError(f"{len(attempts):,} backends got requests; a simulation needs 1 to {BACKENDS_MAX:,}")
        self.backends = {name: _backend(attempts[name], log.shows_capacity) for name in sorted(attempts)}
        self._elsewhere = _joined(backend.answers for backend in self.backends.values())
        self.notes = [*log.notes, *_notes(log.lines, waited)]

    def scenario(self, factor: float = 1.0) -> Scenario:
        """Return the scenario in which `factor` times as many requests arrive."""
        servers = {name: partial(LoggedServer, backend, self._elsewhere) for name, backend in self.backends.items()}
        return Scenario(requests=partial(self._again, factor), servers=servers)

    def _again(self, factor: float, rng: Random) -> list[Request]:
        requests = []
        for logged in self._requests:
            for number in range(int(factor + rng.random())):
                time = logged.time + (SPREAD * rng.random() if number else 0.0)
                requests.append(msgspec.structs.replace(logged, time=time, luck=rng.random()))
        return sorted(requests, key=attrgetter("time"))


class LoggedServer:
    """The server of a logged backend. For routes that this backend never served, it uses the answers of all backends,
    which are in `elsewhere`.
    """

    __slots__ = ("_backend", "_elsewhere", "_slots", "_timeline")

    def __init__(self, backend: LoggedBackend, elsewhere: Mapping[str, Answers], timeline: Timeline, _: Random) -> None:
        self._backend = backend
        self._elsewhere = elsewhere
        self._timeline = timeline
        limit = backend.capacity
        self._slots = Slots(timeline, None if limit is None or limit.is_shared else limit.slots, self._work)

    def receive(self, job: Job) -> None:
        self._slots.receive(job)

    def _work(self, job: Job) -> Work:
        route, own, limit = job.request.route, self._backend.answers, self._backend.capacity
        began, works = own.get(route) or self._elsewhere.get(route) or next(iter(own.values()))
        count = min(NEIGHBOURS, len(works))
        first = max(min(bisect(began, self._timeline.now) - count // 2, len(works) - count), 0)
        seconds, outcome, status = works[first + int(job.luck * count)]
        return seconds * (1.0 if limit is None else limit.slowdown(self._slots.in_use + 1)), outcome, status


def _request(line: Line, arrived: float, transfer: float) -> Request:
    client, method, target = (text.encode(errors="replace") for text in (line.client, line.method, line.target))
    return Request(arrived, line.route, client=client, method=method, target=target, transfer=transfer)


def _ending(line: Line) -> tuple[Outcome, int]:
    """Return the outcome of the last attempt, and the status of its response or 0."""
    outcome = OUTCOMES.get(line.reason, COMPLETED)
    if line.status == 499 or outcome.source is Source.DOWNSTREAM:
        # If the response had begun, the backend has done its part.
        return (CLIENT_GONE, 0) if line.first_byte_ms is None else (COMPLETED, 200)
    if outcome is not COMPLETED:
        return outcome, 0
    return (COMPLETED, line.status) if line.status else (UPSTREAM_TRUNCATED, 0)


def _times(line: Line, *, may_wait: bool) -> tuple[float, float]:
    """Return the seconds of the last attempt until its response head, and the seconds for the transfer of bodies.

    The remaining time of a request may have passed before the attempt or after the response head. The default log
    fields do not show which.
    """
    if line.backend == NOTHING:
        return 0.0, 0.0
    attempt = (line.total_ms if line.backend_ms is None else min(line.backend_ms, line.total_ms)) / 1000
    head = attempt if line.first_byte_ms is None else min(line.first_byte_ms / 1000, attempt)
    has_waited = may_wait and attempt - head > OWN_TIME and max(line.bytes_in, line.bytes_out) <= SMALL
    return head, 0.0 if line.backend_ms is None and (has_waited or line.attempts > 1) else attempt - head


def _backend(attempts: list[tuple[Span, Outcome, int]], shows_capacity: bool) -> LoggedBackend:
    attempts.sort(key=itemgetter(0))
    spans = [span for span, _, _ in attempts]
    counts = capacity.in_flight(spans)
    # Leave out errors, because a backend often answers them without using one of its slots.
    limit = capacity.estimate([span for span, _, status in attempts if 0 < status < 500]) if shows_capacity else None
    is_queue = limit is not None and not limit.is_shared
    by_route = defaultdict(list)
    for (span, outcome, status), seconds in zip(attempts, capacity.alone(spans, counts, limit), strict=True):
        began = span.began + (span.seconds - seconds if is_queue else 0.0)
        by_route[span.route].append((began, (max(seconds, 0.0), outcome, status)))
    return LoggedBackend({route: _sorted(works) for route, works in by_route.items()}, limit, max(counts))


def _joined(backends: Iterable[dict[str, Answers]]) -> dict[str, Answers]:
    by_route: dict[str, list[tuple[float, Work]]] = defaultdict(list)
    for answers in backends:
        for route, (began, works) in answers.items():
            by_route[route] += zip(began, works, strict=True)
    return {route: _sorted(works) for route, works in by_route.items()}


def _sorted(works: list[tuple[float, Work]]) -> Answers:
    works.sort(key=itemgetter(0))
    return Answers([began for began, _ in works], [work for _, work in works])


def _notes(lines: Sequence[Line], waited: int) -> Iterable[str]:
    repeated = sum(line.attempts > 1 for line in lines)
    if repeated > NOTED * len(lines):
        yield (
            f"{repeated:,} requests had several attempts. Only the last one is used, so the simulated backends "
            "fail or pause less often than the real ones"
        )
    if waited > NOTED * len(lines):
        yield (
            f"{waited:,} requests spent time outside their attempt. The simulation assumes that they waited for a free "
            "backend, and repeats this only if it knows max_connections"
        )
