"""The traffic of each listener, route, pool and backend, in the last minute or in the last period of this minute.

Listeners, routes and pools count the requests of clients, and backends count attempts. `telemetry.failures` defines
their errors. Requests without a route or pool count under the name "-". A backend is known by its address here, so a
backend that is in several pools counts once.

Workers measure durations for routes and for backends. The latency of a pool is computed from its backends. The latency
of a listener is computed from its routes. Each route is weighted by the number of requests that it got from this
listener.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from operator import add
from typing import Literal, get_args

from balancer.admin.latency import Latency, latency_of
from balancer.admin.status import Lately, failures_of
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.last_minute import LastMinute
from balancer.telemetry.metrics import BACKEND_DURATION, BACKEND_REQUESTS, CODES, REQUEST_DURATION, REQUESTS

Part = Literal["listener", "route", "pool", "backend"]
PARTS: tuple[Part, ...] = get_args(Part)

_CLIENT_ERROR = CODES.index("4xx")
_NO_STATUS = CODES.index("none")
_NO_CODES = (0.0,) * len(CODES)
_PER_TURN = 200  # after this many metric series (about 2 ms), other tasks can run

type _Counts = Iterable[tuple[tuple[str, ...], Sequence[float]]]  # the labels and the cells of series
type _Failed = Callable[[tuple[str, ...]], Sequence[float] | None]  # returns the cell with the failures of a series


class Tally:
    """The requests, errors and durations of one listener, route, pool or backend in one period of time."""

    __slots__ = ("_durations", "bytes", "client_errors", "errors", "requests", "unanswered")

    def __init__(self) -> None:
        self.requests = self.errors = self.client_errors = self.unanswered = 0.0
        self.bytes = {"in": 0.0, "out": 0.0}
        self._durations: Sequence[float] = ()

    def add(self, requests: float, errors: float, durations: Sequence[float] = ()) -> None:
        """Add traffic. `durations` are the cells of a histogram."""
        self.requests += requests
        self.errors += errors
        if durations:
            self._durations = list(map(add, self._durations, durations, strict=False)) if self._durations else durations

    def count(self, codes: Sequence[float], errors: float, durations: Sequence[float] = ()) -> None:
        """Like `add`, for the cells of a counter by status."""
        self.add(sum(codes), errors, durations)
        self.client_errors += codes[_CLIENT_ERROR]
        self.unanswered += codes[_NO_STATUS]

    def add_bytes(self, direction: str, count: float) -> None:
        self.bytes[direction] += count

    def latency(self) -> Latency:
        return latency_of(self._durations) if self._durations else Latency()

    def lately(self, seconds: float, *, has_bytes: bool = True) -> Lately:
        return Lately(
            seconds=seconds,
            requests=round(self.requests),
            per_second=round(self.requests / seconds, 2),
            errors=round(self.errors),
            client_errors=round(self.client_errors),
            unanswered=round(self.unanswered),
            bytes_in=round(self.bytes["in"]) if has_bytes else None,
            bytes_out=round(self.bytes["out"]) if has_bytes else None,
            latency=self.latency(),
        )


def total(tallies: Iterable[Tally]) -> Tally:
    result = Tally()
    for one in tallies:
        result.add(one.requests, one.errors, one._durations)
        result.client_errors += one.client_errors
        result.unanswered += one.unanswered
        for direction, count in one.bytes.items():
            result.add_bytes(direction, count)
    return result


type Tallies = Mapping[Part, defaultdict[str, Tally]]
"""The tallies by part (listener, route, pool or backend) and by name. A name without traffic has no tally."""


def no_tallies() -> Tallies:
    return {part: defaultdict(Tally) for part in PARTS}


class Traffic:
    """Adds up the counters of the workers. The caller must keep `counts` up to date.

    `requests` and `attempts` are the counts of the last minute for routes and for backends.
    """

    def __init__(self, counted: Aggregate, now: float) -> None:
        self.requests = LastMinute(counted, now, REQUESTS)
        self.attempts = LastMinute(counted, now, BACKEND_REQUESTS, BACKEND_DURATION)
        self._durations = LastMinute(counted, now, REQUEST_DURATION)
        self.failed_attempts = LastMinute(counted, now, metrics.FAILED_ATTEMPTS)
        self._failed = LastMinute(counted, now, metrics.FAILED_REQUESTS)
        self._bytes = LastMinute(counted, now, metrics.BYTES)
        self.backend_bytes = LastMinute(counted, now, metrics.BACKEND_BYTES)
        of_backends = (self.attempts, self.failed_attempts, self.backend_bytes)
        self.counts = (self.requests, self._failed, self._durations, self._bytes, *of_backends)
        self.addresses: Mapping[tuple[str, ...], str] = {}

    def use_addresses(self, addresses: Mapping[tuple[str, ...], str]) -> None:
        """Set the address of each backend, by its pool and name."""
        self.addresses = addresses

    def last_minute(self, into: Tallies) -> Iterator[None]:
        """Add the traffic of the last minute to `into`. Yields often, so that the event loop can run."""
        yield from self.of_clients(into)
        yield from self._add_attempts(into, *_of_minute(self.attempts, self.failed_attempts))
        for place, ((pool, name, direction), cells) in enumerate(self.backend_bytes.each(), start=1):
            if cells and (pool, name) in self.addresses:
                into["pool"][pool].add_bytes(direction, cells[0])
                into["backend"][self.addresses[pool, name]].add_bytes(direction, cells[0])
            if place % _PER_TURN == 0:
                yield

    def of_clients(self, into: Tallies) -> Iterator[None]:
        """Like `last_minute`, but without the attempts at backends."""
        durations: dict[tuple[str, ...], Sequence[float]] = {}
        for place, (labels, cells) in enumerate(self._durations.each(), start=1):
            durations[labels] = cells
            if place % _PER_TURN == 0:
                yield
        yield from _add_requests(into, *_of_minute(self.requests, self._failed), durations)
        for (listener, direction), cells in self._bytes.each():
            if cells:
                into["listener"][listener].add_bytes(direction, cells[0])

    def client_counts(self, into: Tallies) -> Iterator[None]:
        """Like `of_clients`, but without durations and bytes."""
        return _add_requests(into, *_of_minute(self.requests, self._failed), {})

    def last_period(self, into: Tallies) -> Iterator[None]:
        """Like `last_minute`, but only for the period that has just ended."""
        yield from _add_requests(into, *_of_period(self.requests, self._failed), self._durations.last_period())
        yield from self._add_attempts(into, *_of_period(self.attempts, self.failed_attempts))

    def _add_attempts(self, into: Tallies, counts: _Counts, failed: _Failed) -> Iterator[None]:
        for place, (labels, cells) in enumerate(counts, start=1):
            codes, durations = cells[: len(CODES)] or _NO_CODES, cells[len(CODES) :]
            errors = failures_of(codes, failed(labels))
            if cells or errors:
                into["pool"][labels[0]].add(0, 0, durations)
                if labels in self.addresses:
                    into["backend"][self.addresses[labels]].count(codes, errors, durations)
            if place % _PER_TURN == 0:
                yield


def _of_period(counts: LastMinute, failed: LastMinute) -> tuple[_Counts, _Failed]:
    """Return the last period of both. A stream is counted when it begins, so it may fail in a period without
    requests.
    """
    failures = failed.last_period()
    return {**dict.fromkeys(failures, ()), **counts.last_period()}.items(), failures.get


def _of_minute(counts: LastMinute, failed: LastMinute) -> tuple[_Counts, _Failed]:
    return counts.each(failed.active()), lambda labels: failed.of(*labels)


def _add_requests(
    into: Tallies, counts: _Counts, failed: _Failed, durations: Mapping[tuple[str, ...], Sequence[float]]
) -> Iterator[None]:
    for place, (labels, cells) in enumerate(counts, start=1):
        listener, route, pool = labels
        codes = cells or _NO_CODES
        requests = sum(codes)
        errors = failures_of(_NO_CODES if pool == "-" else codes, failed(labels))  # a 503 of maintenance is none
        if requests or errors:
            of_route = durations.get((route,), ())
            measured = sum(of_route[:-1])
            share = [cell * requests / measured for cell in of_route] if measured else ()
            into["listener"][listener].count(codes, errors, share)
            into["route"][route].count(codes, errors, share)
            into["pool"][pool].count(codes, errors)
        if place % _PER_TURN == 0:
            yield
