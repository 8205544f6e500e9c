"""The response times of one pool, as one worker has seen them.

Each time is compared with the usual time of its route, so an expensive request does not make its backend look slow.
The result goes into the `TrackRecord` of the backend.

Invariant: exactly one call of `answered`, `rejected`, `failed` or `withdrawn` follows each call of `asked`.
"""

import math
from collections.abc import Sequence
from typing import Final

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.strategies.track_record import PoolAverage, TrackRecord

JITTER: Final = 0.001
"""These seconds are added to each response time. This hides smaller differences, which come from the worker and the
network, not from the backend.
"""
ROUTE_RESPONSES: Final = 1000
"""The usual time of a route is the geometric mean of about this number of responses."""
ROUTE_KEPT: Final = 3600.0
"""A route is forgotten after this many seconds without a request, because a reload may have removed it."""


class RouteTime:
    """`usual` is the usual time of a route's requests in seconds. It is valid only if `responses` is above 0."""

    __slots__ = ("asked_at", "responses", "usual")

    def __init__(self) -> None:
        self.usual = 0.0
        self.responses = 0
        self.asked_at = 0.0

    def add(self, seconds: float) -> None:
        self.responses = min(self.responses + 1, ROUTE_RESPONSES)
        self.usual = self.usual * math.pow(seconds / self.usual, 1 / self.responses) if self.usual else seconds


class Question:
    """A request that a backend has received and not answered yet."""

    __slots__ = ("asked_at", "is_stream", "record", "route")

    def __init__(self, record: TrackRecord, route: RouteTime, asked_at: float, is_stream: bool) -> None:
        self.record = record
        self.route = route
        self.asked_at = asked_at
        self.is_stream = is_stream


class ResponseTimes:
    """Learns how long the routes and the backends need for a response head. Not thread-safe."""

    __slots__ = ("_average", "_loads", "_records", "_routes", "_swept_at")

    def __init__(self, loads: LoadTable) -> None:
        self._average = PoolAverage()
        self._loads = loads
        self._records: dict[BackendState, TrackRecord] = {}
        self._routes: dict[str, RouteTime] = {}
        self._swept_at = -math.inf

    def keep(self, backends: Sequence[BackendState]) -> list[TrackRecord]:
        """Return the records of `backends` in the same order, and forget all other backends. O(n)."""
        self._records = {backend: self._records.get(backend) or TrackRecord(self._average) for backend in backends}
        return [self._records[backend] for backend in backends]

    def asked(self, backend: BackendState, route_name: str, now: float, is_stream: bool = False) -> Question:
        """Note that the whole request is on its way to `backend`. `is_stream` means that it asks for a stream."""
        route = self._routes.get(route_name) or self._add_route(route_name, now)
        route.asked_at = now
        # A backup or an ejected backend has no record. The strategy does not pick it, so nothing needs to be kept.
        record = self._records.get(backend) or TrackRecord(self._average)
        record.asked(route.usual if route.responses else math.inf, now)
        return Question(record, route, now, is_stream)

    def answered(self, question: Question, now: float) -> None:
        """Note that a response head has arrived, and that it is no failure."""
        seconds = _seconds(question, now)
        question.record.responded()
        question.record.rejections(question.is_stream).note_served()
        if question.route.responses:
            self._learn(question, math.log(seconds / question.route.usual), now, failed=False)
        question.route.add(seconds)

    def rejected(self, question: Question) -> None:
        """Note a response that rejects the request, such as 404. Its time is ignored. Otherwise a backend that has lost
        its files would look fastest, and would get all requests.
        """
        question.record.responded()
        question.record.rejections(question.is_stream).note_rejected()

    def failed(self, question: Question, now: float) -> None:
        """Note that the attempt has failed before a good response head. It counts as a very slow response."""
        question.record.responded()
        slowness = math.log(_seconds(question, now) / question.route.usual) if question.route.responses else 0.0
        self._learn(question, slowness, now, failed=True)

    def withdrawn(self, question: Question, now: float) -> None:
        """Note that the response is no longer needed. The time until `now` is a lower bound for the response time. So
        it is recorded only if it is already longer than expected.
        """
        if question.route.responses:
            slowness = math.log(_seconds(question, now) / question.route.usual)
            if slowness > question.record.slowness:
                self._learn(question, slowness, now, failed=False)

    def _learn(self, question: Question, slowness: float, now: float, *, failed: bool) -> None:
        workers = len(self._loads.others) + 1
        question.record.learn(slowness, now, usual=question.route.usual, workers=workers, failed=failed)

    def _add_route(self, name: str, now: float) -> RouteTime:
        """Add a route, and remove old routes. This is the only place where the table grows."""
        if now > self._swept_at + ROUTE_KEPT:
            self._swept_at = now
            self._routes = {known: route for known, route in self._routes.items() if now < route.asked_at + ROUTE_KEPT}
        route = self._routes[name] = RouteTime()
        return route


def _seconds(question: Question, now: float) -> float:
    return max(now - question.asked_at, 0.0) + JITTER
