"""Fetches what `balancer top` shows from the admin API."""

from collections.abc import Mapping
from urllib.parse import urlencode

import msgspec

from balancer.admin.coordination import CoordinationStatus
from balancer.admin.history import Curves
from balancer.admin.overview import Overview, Rows, Selection
from balancer.admin.traffic import PARTS, Part
from balancer.cli.running_daemon import RunningDaemon
from balancer.clock import monotonic
from balancer.telemetry.last_minute import SECONDS
from balancer.telemetry.recent_events import Value

EVENTS = 100  # more events would not fit on a screen
CURVES_MAX = 200  # the maximum number of names in one request for the history; this is the API's limit
QUERY_MAX = 12_000  # the maximum bytes of names in one request; the head of a request is limited to 16 KiB


class Event(msgspec.Struct, frozen=True):
    time: str
    level: str
    event: str
    fields: dict[str, Value] = {}
    count: int = 1
    first_time: str = ""


class _Events(msgspec.Struct):
    events: list[Event]


class _History(msgspec.Struct):
    curves: dict[str, Curves]


class Picture(msgspec.Struct, frozen=True):
    """The state of the daemon at one time.

    Some rows may have no entry in `curves`. The oldest of the `events` comes first.
    """

    overview: Overview
    curves: Mapping[tuple[Part, str], Curves] = {}
    events: list[Event] = []
    coordination: CoordinationStatus = CoordinationStatus(enabled=False)


def rows_of(overview: Overview, part: Part) -> Rows:
    return dict(zip(PARTS, (overview.listeners, overview.routes, overview.pools, overview.backends), strict=True))[part]


class Camera:
    """Fetches `Picture`s of a daemon.

    Curves are cached for SECONDS, because the daemon adds a point only that often.
    """

    def __init__(self, daemon: RunningDaemon) -> None:
        self._daemon = daemon
        self._curves: dict[tuple[Part, str], Curves] = {}
        self._curves_until = 0.0

    def take(self, selection: Selection) -> Picture:
        """Fetch the present state of the daemon. Raises NoDaemonError and RefusedError."""
        daemon = self._daemon
        query = {"match": selection.match, "sort": selection.order, "limit": selection.limit}
        answer = daemon.ask(f"/api/v1/overview?{urlencode(query, errors='replace')}")
        overview = daemon.decoded(answer, Overview)
        if monotonic() >= self._curves_until:
            self._curves, self._curves_until = {}, monotonic() + SECONDS
        for part in PARTS:
            self._fetch_curves(part, rows_of(overview, part))
        answer = daemon.ask(f"/api/v1/events?limit={EVENTS}&fold=1")
        events = daemon.decoded(answer, _Events).events
        coordination = daemon.decoded(daemon.ask("/api/v1/cluster"), CoordinationStatus)
        return Picture(overview, dict(self._curves), events, coordination)

    def _fetch_curves(self, part: Part, rows: Rows) -> None:
        """Fetch the missing curves, as many as one request allows. The rest is fetched with the next picture."""
        names = ""
        for name in [row.name for row in rows.rows if (part, row.name) not in self._curves][:CURVES_MAX]:
            parameter = f"&{urlencode({'name': name})}"
            if len(names) + len(parameter) <= QUERY_MAX:
                names += parameter
        if names:
            history = self._daemon.decoded(self._daemon.ask(f"/api/v1/history?kind={part}{names}"), _History)
            self._curves |= {(part, name): curves for name, curves in history.curves.items()}
