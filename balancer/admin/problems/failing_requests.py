"""Finds the pools and routes with failed, retried, queued or abandoned requests in the last minute.

Outlier detection ejects no backend if all backends fail in the same way, and retries hide failures from clients. So
without this module, the status would not show such problems. Errors of clients do not count.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping

from msgspec.structs import replace

from balancer import errors
from balancer.admin.problems import kinds
from balancer.admin.problems.causes import FULL, LIMITED, Symptom, cause_of, symptom_of
from balancer.admin.problems.effects import NAMES_MAX
from balancer.admin.problems.kinds import Problem
from balancer.admin.problems.wording import LAST_MINUTE, because
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.last_minute import LastMinute
from balancer.telemetry.metrics import CANCELLED_POLLS, CODES, ERROR_RESPONSE, QUEUED, REQUEST_ERRORS, RETRIES

REQUESTS_MIN = 10  # with fewer requests, a few random errors would look like a problem
UNANSWERED_MIN = 3  # this lower minimum applies if most requests fail without an answer from the application
MOST = 0.5  # if at least this share of requests fails or is abandoned, the problem says "most"
SOME = 0.02  # errors are reported from this share on; a smaller share is usual in many applications
RETRIED = 0.05  # retries are reported from this share on; fewer are normal, as when a backend restarts
WAITED = 0.25  # queued requests are reported from this share on; fewer are normal, as the queue exists for bursts
NO_POOL = "-"
_PER_TURN = 500  # after this many metric series (2 ms), other tasks can run

_NO_STATUS = CODES.index("none")
_REFUSED_AS_FULL = (errors.QUEUE_TIMEOUT.reason, errors.POOL_FULL.reason)
# While a pool is down or empty, a separate problem already reports that. So errors with these reasons are reported only
# as "some requests fail", even if most requests had them.
_OF_POOL_STATE = (errors.POOL_DOWN.reason, errors.POOL_EMPTY.reason)
# `daemon.logins` reports the causes of these. Their counts would outlast a repair, and strangers can raise them.
_OF_PROVIDERS = (errors.PROVIDER_UNAVAILABLE.reason, errors.LOGIN_FAILED.reason)
_OF_FUNCTIONS = (errors.FUNCTION_FAILED.reason, errors.FUNCTION_TIMEOUT.reason, errors.FUNCTION_BUSY.reason)


class _Counts:
    """The counts of one pool or one function in the last minute."""

    def __init__(self) -> None:
        self.requests = Counter[str]()  # by route
        self.errors: dict[str, Counter[str]] = defaultdict(Counter)  # by route, and then by reason
        self.retries = Counter[str]()  # by reason
        self.waited = self.refused = self.given_up = self.cancelled_polls = 0


class FailingRequests:
    """The requests and errors of the last minute. The caller must keep `counts`, `requests`, `without_http`
    (listeners), `functions` (by route) and `adaptive_pools` (those that find their limit themselves) up to date.
    """

    def __init__(self, counted: Aggregate, now: float, requests: LastMinute) -> None:
        self._requests = requests
        self._errors = LastMinute(counted, now, REQUEST_ERRORS)
        self._retries = LastMinute(counted, now, RETRIES)
        self._queued = LastMinute(counted, now, QUEUED)
        self._polls = LastMinute(counted, now, CANCELLED_POLLS)
        self.counts = (self._errors, self._retries, self._queued, self._polls)
        self.without_http: Collection[str] = ()
        self.functions: Mapping[str, str] = {}
        self.adaptive_pools: Collection[str] = ()

    async def problems(self) -> list[Problem]:
        """Return the problems of all pools and routes. O(series)."""
        by_pool: dict[str, _Counts] = defaultdict(_Counts)
        by_function: dict[str, _Counts] = defaultdict(_Counts)
        for place, _ in enumerate(self._collect(by_pool, by_function), start=1):
            if place % _PER_TURN == 0:
                await asyncio.sleep(0)
        failures = [problem for label, counts in by_function.items() if (problem := _function_failure(label, counts))]
        delays: list[Problem] = []
        for place, (pool, counts) in enumerate(by_pool.items(), start=1):
            failures += _failures(pool, counts)
            delays += [] if pool == NO_POOL else _delays(pool, counts, is_adaptive=pool in self.adaptive_pools)
            if place % _PER_TURN == 0:
                await asyncio.sleep(0)
        return failures + delays

    def _collect(self, by_pool: Mapping[str, _Counts], by_function: Mapping[str, _Counts]) -> Iterator[None]:
        """Add up the counts of each pool and function. Yields after each series."""
        for (route, pool, reason), cells in self._errors.each():
            if cells and reason in _REFUSED_AS_FULL and pool != NO_POOL:
                by_pool[pool].refused += round(cells[0])
            elif cells and reason in _OF_FUNCTIONS and route in self.functions:
                by_function[self.functions[route]].errors[route][reason] += round(cells[0])
            elif cells and reason not in _OF_PROVIDERS:
                by_pool[pool].errors[route][reason] += round(cells[0])
            yield
        for (pool, reason), cells in self._retries.each():
            if cells:
                by_pool[pool].retries[reason] += round(cells[0])
            yield
        for (pool,), cells in self._queued.each():
            if cells:
                by_pool[pool].waited += round(cells[0])
            yield
        for (pool,), cells in self._polls.each():
            if cells:
                by_pool[pool].cancelled_polls += round(cells[0])
            yield
        yield from self._collect_requests(by_pool, by_function)

    def _collect_requests(self, by_pool: Mapping[str, _Counts], by_function: Mapping[str, _Counts]) -> Iterator[None]:
        """Requests alone are no problem, so they count only for pools and functions that have other counts."""
        totals = []
        for (listener, route, pool), cells in self._requests.each():
            if cells:
                totals.append((route, pool, round(sum(cells))))
                # TCP and UDP have no status until a backend accepts them.
                if cells[_NO_STATUS] and listener not in self.without_http:
                    by_pool[pool].given_up += round(cells[_NO_STATUS])
            yield
        for route, pool, requests in totals:
            if pool in by_pool:
                by_pool[pool].requests[route] += requests
            # Failures before the pool, as at a login, are a share of the whole route.
            if pool != NO_POOL and NO_POOL in by_pool:
                by_pool[NO_POOL].requests[route] += requests
            if self.functions.get(route) in by_function:
                by_function[self.functions[route]].requests[route] += requests
            yield


def _failures(pool: str, counts: _Counts) -> list[Problem]:
    """Return the problems of a pool whose requests fail.

    Answers with 5xx, failed logins and other failures have different causes, so they are judged separately. Usually
    each is one problem for the whole pool. But each failing route gets its own problem if the failures are
    concentrated on a few routes, if the pool as a whole has too few errors to report, or if logins fail.
    """
    groups: dict[Symptom, dict[str, Counter[str]]] = defaultdict(lambda: defaultdict(Counter))
    for route, reasons in counts.errors.items():
        for reason, count in reasons.items():
            symptom = symptom_of(reason)
            groups[symptom if symptom in (Symptom.ERROR_STATUS, Symptom.LOGIN) else Symptom.OTHER][route][reason] = (
                count
            )
    named = None if pool == NO_POOL else pool
    found = []
    for symptom, by_route in groups.items():
        of_routes = [
            problem
            for route, reasons in by_route.items()
            if (problem := _failure(reasons, counts.requests[route], pool=named, route=route)) is not None
        ]
        of_all = None
        if named is not None and symptom is not Symptom.LOGIN:
            of_all = _failure(sum(by_route.values(), Counter()), counts.requests.total(), pool=named)
        some = kinds.SOME_REQUESTS_FAIL.name
        is_local = of_all is not None and of_all.kind == some and any(each.kind != some for each in of_routes)
        found += of_routes if of_all is None or is_local else [of_all]
    return found


def _function_failure(label: str, counts: _Counts) -> Problem | None:
    """Return one problem for the routes that fail by themselves, or else for all routes with failures together."""
    routes = sorted(route for route, reasons in counts.errors.items() if reasons.total())
    routes = [route for route in routes if _failure(counts.errors[route], counts.requests[route], pool=None)] or routes
    reasons = sum((counts.errors[route] for route in routes), Counter[str]())
    problem = _failure(reasons, sum(counts.requests[route] for route in routes), pool=None)
    if problem is None:
        return None
    details = (f"on {len(routes):,} routes, such as {', '.join(routes[:NAMES_MAX])}",) if routes[1:] else ()
    return replace(problem, text=f"{label}: {problem.text}", route=routes[0], details=details)


def _failure(reasons: Counter[str], requests: int, *, pool: str | None, route: str | None = None) -> Problem | None:
    failed = reasons.total()
    if not failed:
        return None
    [(reason, count)] = reasons.most_common(1)
    answered = reason == ERROR_RESPONSE
    most = failed >= requests * MOST and (requests >= REQUESTS_MIN or (failed >= UNANSWERED_MIN and not answered))
    if not most and failed < max(REQUESTS_MIN, requests * SOME):
        return None
    kind = kinds.ERROR_RESPONSES if answered else kinds.REQUESTS_FAIL
    if not most or reason in _OF_POOL_STATE:
        kind = kinds.SOME_REQUESTS_FAIL
    cause, text = cause_of(reason), f"{failed:,} of {requests:,} requests failed {LAST_MINUTE}"
    if answered:
        text = f"{text}: backends answered {count:,} of them with an error (5xx)"
    else:
        text += _main_cause(reason, count, failed)
    return kind.problem(text, remedy=cause.remedy, pool=pool, route=route, reason=reason)


def _main_cause(reason: str, count: int, total: int) -> str:
    return because(reason) if count == total else f", {count:,} of them because {cause_of(reason).words}"


def _delays(pool: str, counts: _Counts, *, is_adaptive: bool) -> Iterator[Problem]:
    """Yield the problems of a pool about delays: requests are queued, wait in vain for a backend, or are retried."""
    requests, retries = counts.requests.total(), counts.retries.total()
    if counts.refused or counts.waited >= max(REQUESTS_MIN, requests * WAITED):
        waited = "1 request" if counts.waited == 1 else f"{counts.waited:,} requests"
        refused = "1 request was" if counts.refused == 1 else f"{counts.refused:,} requests were"
        parts = [f"{waited} waited in the queue"] if counts.waited else []
        parts += [f"{refused} refused with 503"] if counts.refused else []
        kind, cause = (kinds.POOL_LIMITED, LIMITED) if is_adaptive else (kinds.POOL_FULL, FULL)
        yield kind.problem(f"{cause.words}, so {' and '.join(parts)} in the last minute", pool=pool)
    given_up = counts.given_up - counts.cancelled_polls
    ordinary = requests - counts.cancelled_polls
    if given_up >= max(REQUESTS_MIN, ordinary * MOST):
        text = f"the backends answer too late: clients gave up {given_up:,} of {ordinary:,} requests"
        yield kinds.CLIENTS_GIVE_UP.problem(f"{text} in the last minute", pool=pool)
    failed = sum(reasons.total() for reasons in counts.errors.values())
    if retries >= max(REQUESTS_MIN, requests * RETRIED) and failed < requests * MOST:
        [(reason, count)] = counts.retries.most_common(1)
        cause, text = cause_of(reason), f"many retries: {retries:,} for {requests:,} requests {LAST_MINUTE}"
        text += _main_cause(reason, count, retries)
        yield kinds.MANY_RETRIES.problem(text, remedy=cause.remedy, pool=pool, reason=reason)
