"""The current problems of the balancer: what makes requests of clients fail now, or soon will.

`find` returns them, and `effects` folds them into one problem for each cause. `/api/v1/status` offers the list as data,
and `balancer status` prints it.

To add a problem, add its kind to `kinds`. If the problem follows from the state of a pool, return it from
`_of_pool` or `_of_backend`. If it follows from an event, add a row to `event_problems`. Otherwise, add a
`KIND.problem(...)` to one of `AdminView._finders`. If another problem explains it, add a rule to `effects`.

Scrapes and the periodic survey skip pools and backends without a sign of trouble. So a new problem of a pool needs its
sign in `balancer/daemon/admin/suspects.py`.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain
from statistics import median_low

import msgspec

from balancer.admin.problems.causes import STATUS, Symptom, cause_of, reason_in, reason_of_check, symptom_of
from balancer.admin.problems.effects import ATTEMPTS_FAIL, BACKEND_FAILS, CHECK_TIMED_OUT, Links, fold
from balancer.admin.problems.kinds import (
    BACKEND_FAILING,
    BACKEND_FLAPPING,
    BACKEND_HANGS,
    BACKEND_KEPT,
    BACKEND_REJECTS,
    BACKEND_RESTS,
    BACKEND_SILENT,
    BACKEND_SLOW,
    BY_STATE,
    KINDS,
    POOL_DOWN,
    POOL_EMPTY,
    POOL_FAILING,
    POOL_PANIC,
    POOL_SLOW,
    ROLE_CONFLICT,
    STOPPING,
    Kind,
    Problem,
)
from balancer.admin.problems.wording import because, codes_as_words, without_codes
from balancer.admin.status import MIXED, OUT, OUTAGES_WITHIN, PARTLY, UNRESOLVED, UP, BackendStatus, PoolStatus
from balancer.errors import COMPLETED
from balancer.health.retry import UNREACHABLE
from balancer.telemetry.metrics import BOUNDS, CODES, ERROR_RESPONSE
from balancer.telemetry.request_record import AttemptRecord
from balancer.transport.scheduling.containment import contained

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
EXCLUSIVE_ROLES = ("primary", "master", "leader", "writer")  # only one server may have such a role
_PER_TURN = 300  # after this many backends or problems (about 2 ms), other tasks can run

_AVOID_SLOW = "With `outlier_detection: {latency: true}` or `strategy: adaptive`, slow backends get fewer requests."
_BUSY = (
    "If it is overloaded, set its `max_connections` to the requests that it can work on at once, and a "
    "`queue_timeout` as long as its clients will wait. If it hangs, repair it."
)
# The evidence for these kinds outlasts a drain or removal of the backend.
_OF_EVENTS = (BACKEND_HANGS.name, BACKEND_SILENT.name, BACKEND_RESTS.name)
_CLIENT_ERRORS = CODES.index("4xx")
_FIRST_SLOW = len(CODES) + bisect_left(BOUNDS, SLOW_GAP_MS / 1000)  # the first cell that can have a slow request
_RANKS = {name: rank for rank, name in enumerate(KINDS)}


def current(own: Iterable[Problem], pools: Sequence[PoolStatus]) -> list[Problem]:
    """Return one problem for each cause, without the evidence and the times that only the daemon has. O(backends)."""
    found: list[Problem] = []
    folded: list[Problem] = []
    links = Links({}, {})
    for _ in chain(find(own, pools, found, links.addresses), fold(found, links, folded)):
        pass
    return folded


def find(
    own: Iterable[Problem],
    pools: Sequence[PoolStatus],
    into: list[Problem],
    addresses: dict[tuple[str | None, str | None], str],
) -> Iterator[None]:
    """Add the problems of `pools` and the daemon's problems (`own`) to `into`, in the order of KINDS.

    `addresses` gets the address of each failing backend. Yields often, so that the event loop can run.
    """
    work = 0
    for pool in pools:
        found: list[Problem] = []
        with contained("problems"):
            found = _of_pool(pool)
        failing = {each.backend for each in found if each.kind in BACKEND_FAILS}
        addresses |= {(pool.name, each.name): each.address for each in pool.backends if each.name in failing}
        into += found
        work += len(pool.backends) + 1
        if work >= _PER_TURN:
            work = 0
            yield
    by_name = {pool.name: pool for pool in pools}
    for problem in own:
        if problem.kind in _OF_EVENTS and not _is_wanted(problem.backend, by_name.get(problem.pool or "")):
            continue
        of = by_name.get(problem.pool or "") if problem.kind in ATTEMPTS_FAIL else None
        if of is not None:
            with contained("problems"):
                problem = _with_backend(problem, of, addresses)
        into.append(problem)
        work += 1 if of is None else len(of.backends)
        if work >= _PER_TURN:
            work = 0
            yield
    into.sort(key=rank_of)


def rank_of(problem: Problem) -> int:
    return _RANKS.get(problem.kind, _RANKS[STOPPING.name])  # other versions have other kinds


def _is_wanted(name: str | None, pool: PoolStatus | None) -> bool:
    """Whether the pool still has this backend, and no operator has taken it out of use."""
    return pool is not None and any(each.name == name and each.weight and not each.drained for each in pool.backends)


def _with_backend(problem: Problem, pool: PoolStatus, failing: Collection[tuple[str | None, str | None]]) -> Problem:
    """Add the name of a backend to a problem about failed requests, if that backend has most of these errors.

    Backends that have a problem of their own count together.
    """
    symptom = symptom_of(problem.reason)
    if symptom is Symptom.LOGIN:
        return problem
    erring = [each for each in pool.backends if each.last_minute.errors]
    known = [each for each in erring if each.faults.last_failure and symptom is not Symptom.UNKNOWN]
    alike = [each for each in known if each.faults.last_failure.startswith(STATUS) == (symptom is Symptom.ERROR_STATUS)]
    erring = alike or [each for each in erring if not known or not each.faults.last_failure]
    erring.sort(key=lambda each: -each.last_minute.errors)
    total = sum(each.last_minute.errors for each in erring)
    for suspects in ([each for each in erring if (pool.name, each.name) in failing], erring[:1]):
        if sum(each.last_minute.errors for each in suspects) > MOST * total:
            return msgspec.structs.replace(problem, backend=suspects[0].name).with_details(*_blind_check(suspects[0]))
    return problem


def error_of(attempt: AttemptRecord) -> tuple[str, str]:
    """Return the exact error of an attempt, or "", and the `reason` of the problems for which it is evidence."""
    if attempt.status >= 500 and (attempt.reason == COMPLETED.reason or not attempt.detail):
        return f"status {attempt.status}", ERROR_RESPONSE
    return attempt.detail, attempt.reason


# ---- problems that follow from the state of a pool


def may_stand_out(cells: Sequence[float]) -> bool:
    """Whether the traffic of a backend alone can make it slow or rejecting. `cells` are as in `RecentCounts`."""
    requests = sum(cells[: len(CODES)])
    if requests < min(SLOW_REQUESTS, REJECTS_REQUESTS):
        return False
    is_median_slow = 2 * sum(cells[_FIRST_SLOW:-1]) >= sum(cells[len(CODES) : -1])
    return is_median_slow or cells[_CLIENT_ERRORS] >= REJECTS_SHARE * requests


def _of_pool(pool: PoolStatus) -> list[Problem]:
    """Return the problems of a pool and its backends. Skip backends that an operator took out of use."""
    wanted = [backend for backend in pool.backends if backend.weight and not backend.drained]
    if not wanted:
        why = "all of its backends are drained or have the weight 0" if pool.backends else "it has no backends"
        effect = "the other pools of its split must take its share" if pool.in_split else "clients get 503"
        return [POOL_EMPTY.problem(f"{why}, so {effect}", pool=pool.name)] if pool.needed else []
    failing = {backend.name: problem for backend in wanted if (problem := _of_backend(pool, backend)) is not None}
    working = [backend for backend in wanted if backend.name not in failing]
    found = [*failing.values(), *_rejecting(pool, working), *_slow(pool, working), *_role_conflict(pool, working)]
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
    [(symptom, alike)] = Counter(symptom_of(each.reason) for each in causes).most_common(1)
    first = next(each for each in causes if symptom_of(each.reason) is symptom)
    is_vague = first.remedy.startswith("Look into the log")  # other remedies name what to correct
    remedy = f"{first.remedy} {kind.remedy}" if kind is POOL_FAILING and alike > 1 and is_vague else first.remedy
    text = f"{text}; {'for example, ' if len(causes) > 1 else ''}{first.backend} is {first.text}"
    since = max((each.since for each in causes if each.since), default=None)  # the pool fails with its last backend
    # Monitoring tools that watch single backends must find one of them here, unless the whole pool is reported as out.
    backend = first.backend if len(causes) == 1 or kind is POOL_PANIC else None
    return kind.problem(text, remedy=remedy, since=since, pool=pool.name, backend=backend, reason=first.reason)


def _of_backend(pool: PoolStatus, backend: BackendStatus) -> Problem | None:
    """Return the problem of a backend that fails, or None. The text is worded to follow "the backend is"."""
    faults, state = backend.faults, backend.state
    if pool.role and state == "unhealthy":
        return None  # the backend works, but has another role
    evidence, since = backend.evidence, min(filter(None, (backend.since, faults.failing_since)), default=None)
    reason = faults.last_failure or reason_in(evidence)  # after an upgrade, only the evidence text is still known
    if state == "unhealthy":
        reason = reason_of_check(evidence) or (reason if reason in evidence else "")
    cause = cause_of(reason) if reason and state not in (UNRESOLVED, PARTLY, MIXED) else None
    why = because(reason) if cause else ""
    if faults.outages >= FLAPS:
        text = f"flapping: it went down {faults.outages} times in {OUTAGES_WITHIN / 60:g} minutes, and is {state} now"
        kind, text, evidence, cause = BACKEND_FLAPPING, f"{text}; the last reason", faults.last_outage, None
    elif state == "unhealthy":
        kind, text = BY_STATE[state], "unhealthy, because its health checks fail"
    elif state == "half_open":
        kind, text = BY_STATE[state], f"waiting for a trial request (half_open) after it was ejected{why}"
        evidence = ""
    elif state in BY_STATE:
        kind, text = BY_STATE[state], f"{state}{why}"
    elif _fails(backend):
        kind, text = BACKEND_KEPT if backend.kept_in_use else BACKEND_FAILING, f"in use although it fails{why}"
        evidence = backend.kept_in_use or f"{faults.failures_in_a_row:,} failures in a row"
        evidence = _with_streak(evidence, faults.failures_in_a_row)
        since = faults.failing_since or None
    else:
        return None
    if evidence and cause and kind is not BY_STATE["unhealthy"]:
        text = f"{text} ({without_codes(evidence)})"
    elif evidence:
        text = f"{text}: {codes_as_words(evidence)}"
    return kind.problem(
        text,
        remedy=cause.remedy if cause else _remedy_if_busy(backend),
        since=since,
        details=_blind_check(backend) if cause else (),
        pool=pool.name,
        backend=backend.name,
        reason=UNRESOLVED if state == UNRESOLVED else reason,
    )


def _remedy_if_busy(backend: BackendStatus) -> str:
    """A short or mild overload shows only in its health checks. "" is the remedy of the kind."""
    has_answered = backend.last_minute.requests > backend.last_minute.errors
    return _BUSY if has_answered and CHECK_TIMED_OUT in backend.evidence else ""


def _blind_check(backend: BackendStatus) -> tuple[str, ...]:
    """Return a line for a backend whose requests fail, if its health check passes only because of a redirect."""
    check = backend.last_check
    if check is None or not check.ok or not check.result.removeprefix("status ").startswith("30"):
        return ()
    remedy = "check a path that needs no login, or set `health_check.expect_status: 200`"
    return (f"the health check passes on a redirect ({check.result}), so it cannot notice this; {remedy}",)


def _with_streak(evidence: str, failures: int) -> str:
    """Outlier detection wrote its evidence when it spared the backend. The failures have gone on since then."""
    count, words, rest = evidence.partition(" failures in a row")
    return f"{max(int(count), failures):,}{words}{rest}" if words and count.isdecimal() else evidence


def _fails(backend: BackendStatus) -> bool:
    """Whether the latest attempts at a backend have failed. Only a success ends this, not a time without traffic."""
    faults = backend.faults
    least = ERRORS_MIN if faults.last_failure.startswith(STATUS) else UNANSWERED_MIN
    # A backend that fails often also has successes. But one success shows that it accepts connections again.
    fails_often = backend.last_minute.errors and reason_in(backend.kept_in_use) not in UNREACHABLE
    is_kept = backend.kept_in_use and (fails_often or faults.failures_in_a_row)
    works = backend.health == UP or backend.state == PARTLY  # `faults` are those of its worst address
    return bool(is_kept) or (faults.failures_in_a_row >= least and not works)


def _role_conflict(pool: PoolStatus, backends: Sequence[BackendStatus]) -> list[Problem]:
    """Return a problem if several servers have a role that only one may have."""
    if (pool.role or "").lower() not in EXCLUSIVE_ROLES:
        return []
    passing = [(each, each.last_check) for each in backends if each.state == UP and each.last_check is not None]
    # In a switchover, the old server still has the role until its next check. So only later checks count.
    newest = max((each.since or "" for each, _ in passing), default="")
    names = {
        each.address: each.name for each, check in passing if check.ok and (check.time > newest or each.since == newest)
    }
    if len(names) < 2:
        return []
    text = f"{len(names)} backends have the role {pool.role}, and clients reach all of them"
    shown = ", ".join([*names.values()][:5])
    return [ROLE_CONFLICT.problem(f"{text}: {shown}", since=newest or None, pool=pool.name)]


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
    remedy = "" if pool.avoids_slow or len(backends) < 2 else f"{BACKEND_SLOW.remedy} {_AVOID_SLOW}"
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
        found.append(BACKEND_SLOW.problem(text, remedy=remedy, pool=pool.name, backend=backend.name))
    return found
