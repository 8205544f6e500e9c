"""Finds the pools that waste most attempts, and those whose adaptive limit has shown an overload in the last minute.

Invariant: a pool counts as overloaded only if its capacity was measured. A limit that gets no responses proves nothing,
because the backends may hang. Neither does waste, because they may wait for something slow.
"""

from collections.abc import Iterable

from balancer.admin.problems import kinds as problem_kinds
from balancer.admin.problems.event_problems import EACH_MAX, REPEATED, SHORT
from balancer.admin.problems.kinds import Problem
from balancer.admin.status import time_text
from balancer.config import model
from balancer.telemetry import events
from balancer.telemetry.recent_events import LoggedEvent, RecentEvents

_LOAD = "{offered_per_second:,} requests per second {arrive}, and the pool {can} serve {served_per_second:,}"
_NEEDED = "; this load would need {missing_backends:,} more {noun} than the {backends:,} in use"
_LOOK = "Look for what the application waits for, such as a database."


def wasted_attempts(recent: RecentEvents, pools: Iterable[model.Pool], started: float, now: float) -> list[Problem]:
    """Return a problem for each pool whose attempts are mostly wasted now. The times are as in `overloads`."""
    latest = {
        str(each.fields["pool"]): each
        for each in recent.since(max(started, now - SHORT), events.ATTEMPTS_WASTED, events.WASTE_ENDED)
    }
    lasting = {name: each for name, each in latest.items() if each.event == events.ATTEMPTS_WASTED}
    return [_waste(pool, lasting[pool.name]) for pool in pools if pool.name in lasting][:EACH_MAX] if lasting else []


def _waste(pool: model.Pool, logged: LoggedEvent) -> Problem:
    fields = logged.fields
    text = (
        "its backends are overloaded, or wait for something slow: {wasted_percent} % of the attempts are wasted, "
        "because clients leave or timeouts end them after about {patience_ms:,} ms"
    )
    text += "; responses usually take {usual_ms:,} ms" if fields["usual_ms"] else ""
    since = time_text(logged.time - float(str(fields["duration_ms"])) / 1000)
    return problem_kinds.ATTEMPTS_WASTED.problem(
        text.format(**fields), remedy=_remedy_of_waste(pool), since=since, pool=pool.name
    )


def _remedy_of_waste(pool: model.Pool) -> str:
    """Return "" for the remedy of the kind."""
    if pool.finds_limit:
        return f"{_LOOK} `adaptive_concurrency` is on, but has found no backlog that a limit would remove."
    if any(backend.max_connections for backend in pool.backends):
        return f"{_LOOK} If the backends are overloaded instead, give each of them a lower `max_connections`."
    if pool.has_windows:
        return (
            "Set `max_connections` of each backend to the requests that it can work on at once, so that no backlog "
            "forms. If the backends are not overloaded, look for what the application waits for, such as a database."
        )
    if pool.queue_timeout is None:
        return f"{problem_kinds.ATTEMPTS_WASTED.remedy} `adaptive_concurrency` also needs a `queue_timeout`."
    return ""


def overloads(recent: RecentEvents, started: float, now: float) -> list[Problem]:
    """Return a problem for each overloaded pool. `started` is the start of the supervisor. Both are Unix times."""
    since: dict[str, float] = {}
    measured: dict[str, LoggedEvent] = {}
    ended: set[str] = set()
    kinds = (events.OVERLOAD_BEGAN, events.OVERLOAD_MEASURED, events.OVERLOAD_ENDED)
    for each in recent.since(max(started, now - REPEATED), *kinds):
        pool = str(each.fields["pool"])
        since.setdefault(pool, each.time)
        if each.event == events.OVERLOAD_MEASURED:
            measured[pool] = each
            ended.discard(pool)
        elif each.event == events.OVERLOAD_ENDED:
            ended.add(pool)
    return [_problem(pool, measured[pool], since[pool], is_over=pool in ended) for pool in list(measured)[-EACH_MAX:]]


def _problem(pool: str, measured: LoggedEvent, since: float, *, is_over: bool) -> Problem:
    fields = measured.fields
    was, arrive, can = ("was", "arrived", "could") if is_over else ("is", "arrive", "can")
    noun = "backend" if fields["missing_backends"] == 1 else "backends"
    template = _LOAD + _NEEDED if fields["backends"] else _LOAD
    load = template.format(arrive=arrive, can=can, noun=noun, **fields)
    limit = f"the automatic limit of requests in flight {was} {fields['limit']}"
    if fields["one_client"]:
        text = f"one client has abandoned most of its requests, so only this client {was} held back"
        details = (f"counting only this client, {load}", limit) if fields["missing_backends"] else (limit,)
        return problem_kinds.CLIENT_OVERLOADS.problem(text, since=time_text(since), details=details, pool=pool)
    text = f"it {was} overloaded: {load}"
    return problem_kinds.POOL_OVERLOADED.problem(text, since=time_text(since), details=(limit,), pool=pool)
