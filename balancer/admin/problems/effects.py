"""Folds each problem into the problem that explains it, so that the status lists each cause once. Pure.

`_RULES` says which cause explains which effect. In addition, a server that is dead in several pools is one cause.

Invariant: no problem is lost. Each one is either listed, or is among the `effects` of exactly one listed problem.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from balancer import errors
from balancer.admin.problems import kinds
from balancer.admin.problems.causes import STATUS, Symptom, symptom_of
from balancer.admin.problems.kinds import Effect, Kind, Problem
from balancer.admin.problems.wording import with_exact_error, without_cause

LINES_MAX = 4  # `details` shows this many effects; further ones mostly repeat them for other backends
NAMES_MAX = 10  # of pools or backends in one line
CHECK_TIMED_OUT = "no answer within"  # in the evidence of a health check
_PER_TURN = 200  # after this many problems (about 3 ms), other tasks can run


def _names(*listed: Kind) -> frozenset[str]:
    return frozenset(kind.name for kind in listed)


POOL_OUT = _names(kinds.POOL_DOWN, kinds.POOL_EMPTY, kinds.POOL_FAILING)
POOL_FAILS = POOL_OUT | _names(kinds.POOL_PANIC)
BACKEND_FAILS = _names(*kinds.BY_STATE.values(), kinds.BACKEND_FLAPPING, kinds.BACKEND_KEPT, kinds.BACKEND_FAILING)
REQUESTS_FAIL = _names(kinds.ERROR_RESPONSES, kinds.REQUESTS_FAIL, kinds.SOME_REQUESTS_FAIL)
ATTEMPTS_FAIL = REQUESTS_FAIL | _names(kinds.MANY_RETRIES)
_HANGS, _RESTS, _REFUSED = _names(kinds.BACKEND_HANGS), _names(kinds.BACKEND_RESTS), _names(kinds.CLIENTS_REFUSED)
_SLOW = _names(kinds.POOL_SLOW, kinds.BACKEND_SLOW)
_WAITING = _names(kinds.POOL_FULL, kinds.POOL_LIMITED, kinds.CLIENTS_GIVE_UP)
_LOST = _names(kinds.DATAGRAMS_LOST)
_OVERLOADED = _names(kinds.POOL_OVERLOADED, kinds.CLIENT_OVERLOADS)
_CHECKS_FAIL = BACKEND_FAILS | _names(kinds.POOL_PANIC)
_WASTED = _names(kinds.ATTEMPTS_WASTED)
# These symptoms belong to the server. Error statuses and TLS failures may depend on the settings of one pool.
_OF_SERVER = (Symptom.UNRESOLVED, Symptom.UNREACHABLE, Symptom.LATE, Symptom.BROKEN)

type _Fits = Callable[[Problem, Problem], bool]


class _Rule(NamedTuple):
    """Each of `causes` explains each of `effects` that has the same names in the fields `same`, if `fits` agrees."""

    causes: frozenset[str]
    effects: frozenset[str]
    same: tuple[str, ...] = ()
    fits: _Fits = lambda cause, effect: True


def _same_symptom(cause: Problem, effect: Problem) -> bool:
    symptoms = {symptom_of(cause.reason), symptom_of(effect.reason)}
    return len(symptoms) == 1 or Symptom.UNKNOWN in symptoms


def _same_side(cause: Problem, effect: Problem) -> bool:
    """A dying server first cuts connections and then refuses them. But it does not explain answers with 5xx."""
    symptoms = {symptom_of(cause.reason), symptom_of(effect.reason)}
    return _same_symptom(cause, effect) or not symptoms & {Symptom.ERROR_STATUS, Symptom.LOGIN}


def _has(*outcomes: errors.Outcome) -> _Fits:
    return lambda cause, effect: any(effect.reason == outcome.reason for outcome in outcomes)


def _shows(*symptoms: Symptom) -> _Fits:
    return lambda cause, effect: symptom_of(effect.reason) in symptoms


def _check_timed_out(cause: Problem, effect: Problem) -> bool:
    return CHECK_TIMED_OUT in effect.text


def _rejected_certificate(cause: Problem, effect: Problem) -> bool:
    is_invalid = cause.kind == kinds.CERTIFICATE_NOT_ORDERED.name or "expired" in cause.text
    return is_invalid and effect.reason == errors.TLS_REFUSED_BY_CLIENT.reason


_POOL, _BACKEND, _LISTENER = ("pool",), ("pool", "backend"), ("listener",)
# The first rule that applies decides. The rules must not form a cycle between different kinds.
_RULES = (
    _Rule(_names(kinds.DESCRIPTORS_SHORT), ATTEMPTS_FAIL, fits=_has(errors.NOT_CONNECTED)),
    _Rule(_names(kinds.DESCRIPTORS_SHORT, kinds.CONNECTIONS_FULL), REQUESTS_FAIL, fits=_has(errors.CONNECTIONS)),
    _Rule(_names(kinds.NOT_SAVED), REQUESTS_FAIL, fits=_has(errors.UPLOAD_NOT_STORED)),
    _Rule(_names(kinds.INTERNAL_ERROR), REQUESTS_FAIL, fits=_has(errors.INTERNAL_ERROR)),
    _Rule(_names(kinds.FUNCTION_DOWN), REQUESTS_FAIL, fits=lambda cause, e: e.text.startswith(f"{cause.reason}: ")),
    _Rule(_names(kinds.KUBERNETES_SERVICE), _names(kinds.POOL_EMPTY), _POOL),
    _Rule(_names(kinds.KUBERNETES_API), _names(kinds.POOL_EMPTY), fits=lambda cause, _: "not known yet" in cause.text),
    _Rule(_names(kinds.POOL_OVERLOADED), _CHECKS_FAIL, _POOL, _check_timed_out),
    _Rule(POOL_FAILS, BACKEND_FAILS, _POOL, _same_symptom),
    _Rule(POOL_OUT, ATTEMPTS_FAIL | _WAITING, _POOL, lambda _, effect: symptom_of(effect.reason) is not Symptom.LOGIN),
    _Rule(POOL_FAILS | _names(kinds.POOL_FULL), _LOST, _POOL),
    _Rule(BACKEND_FAILS, _LOST, _POOL),
    _Rule(BACKEND_FAILS, _names(kinds.BACKEND_SILENT), _BACKEND),
    _Rule(BACKEND_FAILS, ATTEMPTS_FAIL | _HANGS | _RESTS | _SLOW, _BACKEND, _same_side),
    _Rule(POOL_FAILS, ATTEMPTS_FAIL, _POOL, _same_side),
    _Rule(BACKEND_FAILS, _WAITING, _POOL, lambda cause, _: symptom_of(cause.reason) is Symptom.LATE),
    _Rule(
        BACKEND_FAILS,
        REQUESTS_FAIL,
        fits=lambda cause, effect: (
            (cause.reason, effect.reason) == (f"{STATUS}{errors.LOOP.status}", errors.LOOP.reason)
        ),
    ),
    _Rule(BACKEND_FAILS, _names(kinds.LOOK_UPS_FAIL), fits=lambda cause, _: cause.reason == Symptom.UNRESOLVED),
    _Rule(_RESTS, _names(kinds.BACKEND_REJECTS), _BACKEND),
    _Rule(_RESTS, _names(kinds.POOL_ONLY_REFUSES), _POOL),
    _Rule(_RESTS, ATTEMPTS_FAIL, _POOL, _shows(Symptom.ERROR_STATUS, Symptom.NO_BACKEND)),
    _Rule(_HANGS, _names(kinds.BACKEND_SLOW), _BACKEND),
    _Rule(_OVERLOADED, _WAITING | _SLOW | _WASTED, _POOL),
    _Rule(POOL_FAILS, _WASTED, _POOL, lambda cause, _: symptom_of(cause.reason) is Symptom.LATE),
    _Rule(_WASTED, _WAITING | _names(kinds.POOL_SLOW), _POOL),
    _Rule(_OVERLOADED | _WASTED, ATTEMPTS_FAIL, _POOL, _shows(Symptom.LATE)),
    _Rule(_names(kinds.POOL_SLOW), _names(kinds.POOL_SLOW), _POOL),
    _Rule(_HANGS | _SLOW, _WAITING, _POOL),
    _Rule(_HANGS | _SLOW, ATTEMPTS_FAIL, _POOL, _shows(Symptom.LATE)),
    _Rule(_names(kinds.POOL_FULL), _names(kinds.CLIENTS_GIVE_UP), _POOL),
    _Rule(_names(kinds.CLIENTS_GIVE_UP), _names(kinds.POOL_LIMITED), _POOL),
    _Rule(REQUESTS_FAIL, _names(kinds.MANY_RETRIES), _POOL, _same_side),
    _Rule(_names(kinds.POOL_REJECTS), _names(kinds.BACKEND_REJECTS), _POOL),
    _Rule(_names(kinds.LOGIN_BROKEN), _names(kinds.LOGIN_BROKEN), fits=lambda one, other: one.reason == other.reason),
    _Rule(_names(kinds.LOGIN_BROKEN), _REFUSED, fits=_has(errors.AUTH_REFUSED)),
    _Rule(POOL_FAILS, _names(kinds.PROVIDER_UNUSABLE), _POOL),
    _Rule(_names(kinds.CLOCK_DIFFERS), _names(kinds.CLOCK_DIFFERS)),
    _Rule(_names(kinds.CLOCK_DIFFERS, kinds.PROVIDER_UNUSABLE), _REFUSED, fits=_has(errors.TOKEN_INVALID)),
    _Rule(_names(kinds.CERTIFICATE_NOT_ORDERED, kinds.FILE_NEEDS_CARE), _REFUSED, fits=_rejected_certificate),
    _Rule(_names(kinds.CLIENT_FLOODS), _names(kinds.RATE_LIMITED), _LISTENER),
    _Rule(_names(kinds.CLIENT_FLOODS), _names(kinds.WORKER_OVERLOADED)),
    _Rule(_names(kinds.NO_MAJORITY, kinds.DISK_HANGS, kinds.STORE_FULL), _names(kinds.CUT_OFF)),
    _Rule(_names(kinds.NO_MAJORITY), _names(kinds.MEMBER_LOST)),
    _Rule(_names(kinds.LOG_STALLED), _names(kinds.LOG_LINES_LOST), fits=lambda _, e: "standard error" in e.text),
    *(_Rule(_names(kind), _names(kind)) for kind in (kinds.WORKER_OVERLOADED, kinds.WORKER_FAILED, kinds.TRACES_LOST)),
)
_AS_CAUSE = {name: [rule for rule in _RULES if name in rule.causes] for name in kinds.KINDS}
_AS_EFFECT = {name: [rule for rule in _RULES if name in rule.effects] for name in kinds.KINDS}


class Links(NamedTuple):
    """What connects pools. `addresses` has the address of each backend with a problem, by pool and name. `logins` has
    the pools of the login services of each route.
    """

    addresses: dict[tuple[str | None, str | None], str]
    logins: Mapping[str, Sequence[str]]


def fold(problems: Sequence[Problem], links: Links, into: list[Problem]) -> Iterator[None]:
    """Add one problem for each cause to `into`, in the order of `problems`. O(problems).

    Yields often, so that the event loop can run.
    """
    explained_by: dict[int, int] = {}
    yield from _apply_rules(problems, links.logins, explained_by)
    groups: dict[int, list[Problem]] = defaultdict(list)  # by the place of the cause, which is not in the list
    for place, problem in enumerate(problems):
        cause = place
        while cause in explained_by:
            cause = explained_by[cause]
        groups[cause] += [] if cause == place else [problem]
    causes = {place: problems[place] for place in sorted(groups)}
    yield from _join_servers(causes, groups, links.addresses)
    for count, (place, problem) in enumerate(causes.items(), start=1):
        into.append(with_exact_error(_with_effects(problem, groups[place])))
        if count % _PER_TURN == 0:
            yield


def _apply_rules(
    problems: Sequence[Problem], logins: Mapping[str, Sequence[str]], explained_by: dict[int, int]
) -> Iterator[None]:
    """Set the place of the direct cause for the place of each effect."""
    causes: dict[Hashable, dict[str, int]] = defaultdict(dict)  # one cause for each reason keeps the search short
    for place, problem in enumerate(problems):
        for rule in _AS_CAUSE.get(problem.kind, ()):
            causes[_scope(rule, problem)].setdefault(problem.reason, place)
        if (place + 1) % _PER_TURN == 0:
            yield
    failing_pools = {each.pool: place for place, each in enumerate(problems) if each.kind in POOL_FAILS}
    for place, problem in enumerate(problems):
        found = [
            other
            for rule in _AS_EFFECT.get(problem.kind, ())
            for other in causes.get(_scope(rule, problem), {}).values()
            if (other < place or problems[other].kind != problem.kind) and rule.fits(problems[other], problem)
        ]
        if problem.kind in REQUESTS_FAIL and symptom_of(problem.reason) is Symptom.LOGIN:
            found += [failing_pools[pool] for pool in logins.get(problem.route or "", ()) if pool in failing_pools]
        if found:
            explained_by[place] = found[0]
        if (place + 1) % _PER_TURN == 0:
            yield


def _scope(rule: _Rule, problem: Problem) -> Hashable:
    return rule.causes, rule.same, tuple(getattr(problem, field) for field in rule.same)


def _join_servers(
    causes: dict[int, Problem], groups: dict[int, list[Problem]], addresses: Mapping[tuple[str | None, str | None], str]
) -> Iterator[None]:
    """Fold each cause whose dead servers all belong to another cause. Pools that cannot serve stay in front."""
    servers = {
        place: {
            addresses.get((each.pool, each.backend)) for each in (cause, *groups[place]) if each.kind in BACKEND_FAILS
        }
        for place, cause in causes.items()
        if cause.kind in POOL_FAILS | BACKEND_FAILS and symptom_of(cause.reason) in _OF_SERVER
    }
    owners: dict[tuple[str | None, Symptom], int] = {}
    # The order does not depend on the states of the backends, so that a problem does not move between pools.
    order = sorted(servers, key=lambda at: (causes[at].kind not in POOL_OUT, -len(servers[at]), causes[at].pool or ""))
    for count, place in enumerate(order, start=1):
        keys = [(address, symptom_of(causes[place].reason)) for address in servers[place]]
        found = {owners.get(key) for key in keys}
        owner = found.pop() if len(found) == 1 else None
        if owner is None:
            owners |= {key: place for key in keys if key not in owners}
        else:
            joined = causes.pop(place)
            groups[owner] += [joined, *groups[place]]
            if servers[place] == servers[owner] and joined.since and joined.since < (causes[owner].since or ""):
                causes[owner] = replace(causes[owner], since=joined.since)
        if count % _PER_TURN == 0:
            yield


def _with_effects(cause: Problem, effects: Sequence[Problem]) -> Problem:
    """Return `cause` with its effects as data, and with lines for those that its text does not contain yet."""
    data = tuple(
        Effect(kind=one.kind, text=one.text, listener=one.listener, route=one.route, pool=one.pool, backend=one.backend)
        for one in effects
    )
    if not data:
        return cause
    quoted = [each for each in effects if each.pool == cause.pool and f"{each.backend} is {each.text}" in cause.text]
    others = [
        *dict.fromkeys(each.pool or "" for each in effects if each.kind in BACKEND_FAILS and each.pool != cause.pool)
    ]
    shown = [
        each for each in effects if each not in quoted and (each.pool == cause.pool or each.kind not in BACKEND_FAILS)
    ]
    alike = [each.backend or "" for each in shown if _fails_alike(cause, each)]
    shown = [each for each in shown if not _fails_alike(cause, each)]
    shown.sort(key=lambda each: each.kind in BACKEND_FAILS)  # the costs for clients come first
    lines = [*dict.fromkeys((*cause.details, *(line for each in quoted for line in each.details)))]
    if alike:
        lines.append(f"the same failure affects these backends: {_listed(alike)}")
    if others:
        lines.append(f"the same failure affects these pools: {_listed(others)}")
    for each in shown[:LINES_MAX]:
        is_here = each.place == cause.place or (
            each.pool and (each.pool, each.route, each.backend) == (cause.pool, None, cause.backend)
        )
        text = without_cause(each) if _repeats_cause(cause, each) else each.text
        lines.append(f"also: {text}" if is_here else f"also: {each.place}: {text}")
    if len(shown) > LINES_MAX:
        lines.append(f"and {len(shown) - LINES_MAX:,} more")
    return replace(cause, details=tuple(lines), effects=data)


def _fails_alike(cause: Problem, effect: Problem) -> bool:
    """Whether `effect` is about a further backend with the failure that `cause` quotes."""
    if cause.kind not in POOL_FAILS or effect.kind not in BACKEND_FAILS:
        return False
    return cause.text.endswith(effect.text) or (bool(cause.reason) and cause.reason == effect.reason)


def _repeats_cause(cause: Problem, effect: Problem) -> bool:
    if effect.kind not in ATTEMPTS_FAIL or not effect.reason:
        return False
    symptom = symptom_of(effect.reason)
    if symptom is Symptom.NO_BACKEND:
        return cause.kind in POOL_OUT
    if symptom is Symptom.OTHER:
        return cause.reason == effect.reason
    return symptom is symptom_of(cause.reason)


def _listed(names: Sequence[str]) -> str:
    more = f" and {len(names) - NAMES_MAX:,} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more
