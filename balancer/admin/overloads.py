"""Finds the pools that are overloaded, or were so in the last minute, from the events of their adaptive limit.

Invariant: a pool counts as overloaded only if its capacity was measured. A limit that gets no responses proves nothing,
because the backends may hang.
"""

from balancer.admin import problem_kinds
from balancer.admin.event_problems import EACH_MAX, REPEATED
from balancer.admin.problem_kinds import Problem
from balancer.admin.status import time_text
from balancer.telemetry import events
from balancer.telemetry.recent_events import LoggedEvent, RecentEvents

_LOAD = (
    "{offered_per_second:,} requests per second {arrive}, and the pool {can} serve {served_per_second:,}; "
    "this load would need {missing_backends:,} more {noun} than the {backends:,} in use"
)


def overloads(recent: RecentEvents, started: float, now: float) -> list[Problem]:
    """Return a problem for each such pool. `started` is the start of the supervisor. Both times are Unix times."""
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
    load = _LOAD.format(arrive=arrive, can=can, noun=noun, **fields)
    limit = f"the adaptive limit of requests in flight {was} {fields['limit']}"
    if fields["one_client"]:
        text = f"one client has abandoned most of its requests, so only this client {was} held back"
        details = (f"counting only this client, {load}", limit) if fields["missing_backends"] else (limit,)
        return problem_kinds.CLIENT_OVERLOADS.problem(text, since=time_text(since), details=details, pool=pool)
    text = f"it {was} overloaded: {load}"
    return problem_kinds.POOL_OVERLOADED.problem(text, since=time_text(since), details=(limit,), pool=pool)
