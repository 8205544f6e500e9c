"""Folds repeated events into rows with a count, for the dashboard and `balancer top`.

Invariant: the rows of a trouble end with its present state. Its recovery has a row only if no relapse has followed.
"""

from collections import defaultdict
from collections.abc import Iterable
from operator import attrgetter
from typing import NamedTuple

from balancer.telemetry import events
from balancer.telemetry.recent_events import REPEAT_WITHIN, LoggedEvent, Subject


class _Trouble(NamedTuple):
    """Events that alternate while something fails or flaps. They belong together if their fields `by` are equal."""

    failure: str
    recovery: str
    by: tuple[str, ...] = ()
    trial: str = ""


_BACKEND = ("pool", "backend", "address")
_TROUBLES = (
    _Trouble(events.BACKEND_EJECTED, events.BACKEND_RETURNED, _BACKEND, trial=events.BACKEND_HALF_OPEN),
    _Trouble(events.BACKEND_UNHEALTHY, events.BACKEND_HEALTHY, _BACKEND),
    _Trouble(events.BACKEND_HANGS, events.HANG_ENDED, _BACKEND),
    _Trouble(events.BACKEND_SLOWED, events.BACKEND_SPED_UP, _BACKEND),
    _Trouble(events.POOL_WENT_DOWN, events.POOL_CAME_BACK, ("pool",)),
    _Trouble(events.PANIC_BEGAN, events.PANIC_ENDED, ("pool",)),
    _Trouble(events.LOOK_UPS_FAIL, events.LOOK_UPS_WORK),
    _Trouble(events.CONTAINERS_LOST, events.CONTAINERS_REACHED),
    _Trouble(events.TRACE_EXPORT_FAILED, events.TRACE_EXPORT_RECOVERED),
    _Trouble(events.ACCESS_LOG_WRITE_FAILED, events.ACCESS_LOG_WRITE_RECOVERED, ("path",)),
    _Trouble(events.CLUSTER_CUT_OFF, events.CLUSTER_REACHED),
    _Trouble(events.NODE_LEFT, events.NODE_JOINED, ("node",)),
    _Trouble(events.DUTY_ENDED, events.DUTY_BEGAN, ("duty",)),
)
_TROUBLE_OF = {event: each for each in _TROUBLES for event in (each.failure, each.recovery, each.trial) if event}

# Each action of an operator may explain a curve, so each keeps its own row.
_ACTIONS = frozenset(
    (
        *(events.DAEMON_STARTED, events.UPGRADE_BEGAN, events.UPGRADE_FAILED, events.STEPPED_DOWN, events.RELOADED),
        *(events.BACKEND_WEIGHT_SET, events.BACKEND_DRAIN_BEGAN, events.BACKEND_DRAIN_ENDED, events.CHANGE_TAKEN),
        *(events.LIVE_CHANGE_ENDED, events.CACHE_PURGED, events.LISTENER_OPENED, events.LISTENER_CLOSED),
        *(events.RESTRICTION_BEGAN, events.RESTRICTION_ENDED),
    )
)


class _Run:
    """The repeats of one event, with the trials and recoveries between them."""

    def __init__(self, first: LoggedEvent) -> None:
        self.row = first
        self.until = first.time
        self._recovery: LoggedEvent | None = None

    def add(self, logged: LoggedEvent) -> None:
        self.until = max(self.until, logged.time)
        if logged.event == self.row.event:
            self.row = self.row.merged(logged)
        elif logged.event == _TROUBLE_OF[logged.event].recovery:
            self._recovery = logged

    def rows(self) -> list[LoggedEvent]:
        recovery = self._recovery
        return [self.row] if recovery is None or recovery.time < self.row.time else [self.row, recovery]


def folded(logged: Iterable[LoggedEvent]) -> list[LoggedEvent]:
    """Return one row for each run of repeats. A row is the latest event of its run. The oldest row comes first."""
    runs: list[_Run] = []
    latest: defaultdict[str, dict[Subject, _Run]] = defaultdict(dict)
    for each in sorted(logged, key=attrgetter("began")):
        trouble = _TROUBLE_OF.get(each.event)
        if trouble is None:
            kind, subject = each.event, each.subject()
        else:
            kind, subject = trouble.failure, tuple(str(each.fields.get(name)) for name in trouble.by)
        run = latest[kind].get(subject)
        if run is not None and each.began - run.until <= REPEAT_WITHIN and run.row.event in (each.event, kind):
            run.add(each)
            continue
        runs.append(_Run(each))
        if each.event not in _ACTIONS:
            latest[kind][subject] = runs[-1]
        if each.event == events.RELOADED:  # a later refusal is about another mistake
            latest[events.RELOAD_REFUSED].clear()
    return sorted((row for run in runs for row in run.rows()), key=attrgetter("time"))
