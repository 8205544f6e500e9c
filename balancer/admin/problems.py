"""The current problems of the balancer: what makes requests of clients fail now, or soon will.

`current` returns them. `/api/v1/status` offers the list as data, and `balancer status` prints it.

To add a problem, add its kind to `problem_kinds`. If the problem follows from the state of a pool, return it from
`_of_pool` or `_of_backend`. If it follows from an event, add a row to `event_problems`. Otherwise, add a
`KIND.problem(...)` to the result of `AdminView.problems`.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from statistics import median_low

import msgspec

from balancer.admin.causes import STATUS, cause_of, reason_in, remedy_of_check
from balancer.admin.problem_kinds import (
    BACKEND_FAILING,
    BACKEND_FLAPPING,
    BACKEND_HANGS,
    BACKEND_KEPT,
    BACKEND_REJECTS,
    BACKEND_SLOW,
    BY_STATE,
    ERROR_RESPONSES,
    KINDS,
    MANY_RETRIES,
    POOL_DOWN,
    POOL_EMPTY,
    POOL_FAILING,
    POOL_FULL,
    POOL_PANIC,
    POOL_SLOW,
    REQUESTS_FAIL,
    SOME_REQUESTS_FAIL,
    STOPPING,
    Kind,
    Problem,
)
from balancer.admin.status import MIXED, OUTAGES_WITHIN, PARTLY, UNRESOLVED, UP, BackendStatus, PoolStatus

# In these states, a backend has no share of the requests, although the operator has not drained it.
OUT = (UNRESOLVED, "unhealthy", "ejected", MIXED)

FLAPS = 3  # a backend with this many outages counts as flapping; a restart causes one outage, and a failed deploy two
# A backend counts as failing after UNANSWERED_MIN attempts in a row without an answer, or after ERRORS_MIN errors in a
# row. Errors need a higher number, because a few errors may come from one broken page.
UNANSWERED_MIN, ERRORS_MIN = 2, 5
# A backend is slow if its median latency is more than SLOW_RATIO times the median of a typical backend. The difference
# must also exceed SLOW_GAP_MS. Only backends with at least SLOW_REQUESTS requests are judged.
SLOW_RATIO, SLOW_GAP_MS, SLOW_REQUESTS = 5.0, 150.0, 5
# A slow backend's median must also be this many times the 90th percentile of a typical backend. A slow route raises
# that percentile, too. So a slow route alone cannot make a backend look slow.
SLOW_TAIL = 2.0
# A backend counts as rejecting if two conditions are met: it answers this share of its requests with 4xx, and another
# backend answers this share of its own requests successfully. This needs at least REJECTS_REQUESTS requests.
REJECTS_SHARE, REJECTS_REQUESTS = 0.9, 20
MOST = 0.8  # if one backend has more than this share of its pool's errors, the problem names it as the cause
_POOLS_PER_TURN = 300  # after this many pools (about 2 ms), other tasks can run

_RANKS = {name: rank for rank, name in enumerate(KINDS)}
_OF_REQUESTS = {kind.name for kind in (ERROR_RESPONSES, REQUESTS_FAIL, MANY_RETRIES, SOME_REQUESTS_FAIL)}
_RELATED = {
    POOL_FULL.name: (POOL_SLOW, BACKEND_SLOW),
    **{kind.name: (MANY_RETRIES,) for kind in (POOL_FAILING, BACKEND_FLAPPING, BACKEND_KEPT, BACKEND_FAILING)},
    BY_STATE["ejected"].name: (MANY_RETRIES,),
}
"""Maps a kind of problem to related kinds. Related problems of the same pool come later in the list, but should already
be mentioned with the first problem.
"""


def current(own: Iterable[Problem], pools: Sequence[PoolStatus]) -> list[Problem]:
    """Return the problems of `pools` and the daemon's problems (`own`), sorted in the order of KINDS. O(backends)."""
    return _with_own([problem for pool in pools for problem in _of_pool(pool)], own, pools)


async def current_in_turns(own: Iterable[Problem], pools: Sequence[PoolStatus]) -> list[Problem]:
    """Like `current`, but the event loop can do other work in between."""
    found = []
    for place, pool in enumerate(pools, start=1):
        found += _of_pool(pool)
        if place % _POOLS_PER_TURN == 0:
            await asyncio.sleep(0)
    return _with_own(found, own, pools)


def _with_own(found: list[Problem], own: Iterable[Problem], pools: Sequence[PoolStatus]) -> list[Problem]:
    """Add the daemon's problems (`own`) to the problems of the pools (`found`), and sort the result."""
    by_name = {pool.name: pool for pool in pools}
    # A backend that refuses all connections answers no requests either. Do not also report it as hanging.
    explained = {(BACKEND_HANGS.name, each.pool, each.backend) for each in found if each.kind != BACKEND_SLOW.name}
    found += [_with_backend(each, by_name) for each in own if (each.kind, each.pool, each.backend) not in explained]
    # Other versions may report unknown kinds.
    found.sort(key=lambda problem: _RANKS.get(problem.kind, _RANKS[STOPPING.name]))
    first = {(problem.kind, problem.pool): problem for problem in reversed(found)}
    for place, problem in enumerate(found):
        related = (first.get((kind.name, problem.pool)) for kind in _RELATED.get(problem.kind, ()))
        if details := tuple(f"also: {each.place}: {each.text}" for each in related if each is not None):
            found[place] = msgspec.structs.replace(problem, details=problem.details + details)
    return found


def _with_backend(problem: Problem, pools: Mapping[str, PoolStatus]) -> Problem:
    """Add the name of a backend to a problem about failed requests, if that backend has most of the pool's errors."""
    pool = pools.get(problem.pool or "")
    if problem.kind not in _OF_REQUESTS or problem.route is not None or pool is None:
        return problem
    backends = pool.backends
    worst = max(backends, key=lambda backend: backend.last_minute.errors, default=None)
    if worst is None or worst.last_minute.errors <= MOST * sum(backend.last_minute.errors for backend in backends):
        return problem
    return msgspec.structs.replace(problem, backend=worst.name)


# ---- problems that follow from the state of a pool


def _of_pool(pool: PoolStatus) -> list[Problem]:
    """Return the problems of a pool and its backends. Skip backends that an operator took out of use."""
    wanted = [backend for backend in pool.backends if backend.weight and not backend.drained]
    if not wanted:
        why = "all of its backends are drained or have the weight 0" if pool.backends else "it has no backends"
        return [POOL_EMPTY.problem(f"{why}, so clients get 503", pool=pool.name)] if pool.needed else []
    failing = {backend.name: problem for backend in wanted if (problem := _of_backend(pool, backend)) is not None}
    working = [backend for backend in wanted if backend.name not in failing]
    found = [*failing.values(), *_rejecting(pool, working), *_slow(pool, working)]
    causes = [failing[each.name] for each in wanted if each.name in failing and (each.state != UP or _fails(each))]
    is_last_resort = pool.panic and all(backend.state in OUT for backend in wanted)  # these backends still serve
    if all(backend.state in OUT for backend in wanted) and not is_last_resort:
        without = f", because none is known to have the role {pool.role}" if pool.role else ""
        found.append(_with_cause(POOL_DOWN, f"none of its backends is in use{without}", pool, causes))
    elif not is_last_resort and all(each.state in (*OUT, "half_open") or _fails(each) for each in wanted) and causes:
        found.append(_with_cause(POOL_FAILING, "all of its backends fail", pool, causes))
    elif pool.panic:
        up = sum(backend.state == UP for backend in wanted)
        text = f"only {up} of {len(wanted)} backends are up, so failing backends get requests too (panic)"
        found.append(_with_cause(POOL_PANIC, text, pool, causes))
    return found


def _with_cause(kind: Kind, text: str, pool: PoolStatus, causes: Sequence[Problem]) -> Problem:
    """Return a problem of a whole pool. The cause and the remedy come from the first backend that has a problem."""
    if not causes:
        checks = tuple(f"{each.name}: {each.evidence}" for each in pool.backends[:3] if each.evidence)
        return kind.problem(text, details=checks, pool=pool.name)
    first = causes[0]
    is_vague = first.remedy.startswith("Look into the log")  # other remedies name what to correct
    remedy = f"{first.remedy} {kind.remedy}" if kind is POOL_FAILING and len(causes) > 1 and is_vague else first.remedy
    text = f"{text}; {'for example, ' if len(causes) > 1 else ''}{first.backend} is {first.text}"
    return kind.problem(text, remedy=remedy, since=first.since, pool=pool.name)


def _of_backend(pool: PoolStatus, backend: BackendStatus) -> Problem | None:
    """Return the problem of a backend that fails, or None. The text is worded to follow "the backend is"."""
    faults, state = backend.faults, backend.state
    if pool.role and state == "unhealthy":
        return None  # the backend works, but has another role
    evidence, since = backend.evidence, backend.since
    reason = faults.last_failure or reason_in(evidence)  # after an upgrade, only the evidence text is still known
    cause = cause_of(reason) if reason else None
    if faults.outages >= FLAPS:
        text = f"flapping: it went down {faults.outages} times in {OUTAGES_WITHIN / 60:g} minutes, and is {state} now"
        text = f"{text}; the last reason: {faults.last_outage}"
        return BACKEND_FLAPPING.problem(text, pool=pool.name, backend=backend.name)
    if state == "unhealthy":
        text = "unhealthy, because its health checks fail" + (f": {evidence}" if evidence else "")
        remedy = remedy_of_check(evidence) or (cause.remedy if cause and reason in evidence else "")
        return BY_STATE[state].problem(text, remedy=remedy, since=since, pool=pool.name, backend=backend.name)
    if state == "half_open":
        kind, text, evidence = BY_STATE[state], "waiting for a trial request (half_open) after it was ejected", ""
    elif state in BY_STATE:
        kind, text = BY_STATE[state], state
    elif _fails(backend):
        kind, text, since = BACKEND_KEPT if backend.kept_in_use else BACKEND_FAILING, "in use although it fails", None
        evidence = backend.kept_in_use or f"{faults.failures_in_a_row:,} failures in a row, last {faults.last_failure}"
    else:
        return None
    remedy = ""
    if cause is not None and state not in (UNRESOLVED, PARTLY, MIXED):
        text, remedy = f"{text}, because {cause.words}", cause.remedy
    text += f": {evidence}" if evidence else ""
    return kind.problem(text, remedy=remedy, since=since, pool=pool.name, backend=backend.name)


def _fails(backend: BackendStatus) -> bool:
    """Whether the latest requests at a backend have failed."""
    faults = backend.faults
    least = ERRORS_MIN if faults.last_failure.startswith(STATUS) else UNANSWERED_MIN
    return bool(backend.last_minute.errors and (backend.kept_in_use or faults.failures_in_a_row >= least))


def _rejecting(pool: PoolStatus, backends: Sequence[BackendStatus]) -> list[Problem]:
    """Return a problem for each backend that answers with 4xx while another backend serves the same requests."""
    if pool.affinity or not any(backend.rejected for backend in backends):
        return []
    busy = [(each, each.last_minute) for each in backends if each.last_minute.requests >= REJECTS_REQUESTS]
    if not any(each.rejected + lately.errors <= (1 - REJECTS_SHARE) * lately.requests for each, lately in busy):
        return []
    return [
        BACKEND_REJECTS.problem(
            f"it rejects requests that another backend serves: it answered {each.rejected:,} of {lately.requests:,} "
            "with 4xx in the last minute",
            pool=pool.name,
            backend=each.name,
        )
        for each, lately in busy
        if each.rejected >= REJECTS_SHARE * lately.requests
    ]


def _slow(pool: PoolStatus, backends: Sequence[BackendStatus]) -> list[Problem]:
    """Return one problem for each slow backend. If most `backends` have become slower, return one problem for all."""
    busy = [backend for backend in backends if backend.last_minute.requests >= SLOW_REQUESTS]
    slower = [backend.faults for backend in busy if backend.faults.slow_ms]
    if 2 * len(slower) > len(busy):
        now, before = median_low((each.slow_ms, each.usual_ms) for each in slower)
        text = f"its backends are slow: they answer after {now:,.0f} ms, and usually after {before:,.0f} ms"
        return [POOL_SLOW.problem(text, pool=pool.name)]
    usual = median_low([backend.last_minute.latency.p50_ms or 0.0 for backend in busy] or [0.0])
    tail = median_low([backend.last_minute.latency.p90_ms or 0.0 for backend in busy] or [0.0])
    found = []
    for backend in backends:
        faults, lately = backend.faults, backend.last_minute
        own = (lately.latency.p50_ms or 0.0) if lately.requests >= SLOW_REQUESTS else 0.0
        if faults.slowed and backend.share < 1:
            text = f"slow, so it gets fewer requests: {faults.slowed}"
        elif own > max(usual * SLOW_RATIO, usual + SLOW_GAP_MS, tail * SLOW_TAIL):
            text = f"slow: its requests take {own:,.0f} ms, and those of the other backends {usual:,.0f} ms"
        elif faults.slow_ms:
            text = f"slow: it answers after {faults.slow_ms:,.0f} ms, and usually after {faults.usual_ms:,.0f} ms"
        else:
            continue
        found.append(BACKEND_SLOW.problem(text, pool=pool.name, backend=backend.name))
    return found
