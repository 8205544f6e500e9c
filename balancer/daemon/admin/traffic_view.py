"""Provides three things to the admin API: the overview, the history of the last hour, and that hour's events."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import chain
from operator import attrgetter

import msgspec

from balancer import __version__
from balancer.admin.api import json_response, reading
from balancer.admin.folded_events import folded
from balancer.admin.history import HOUR, History, Piece
from balancer.admin.overview import ORDERS, PROBLEMS_MAX, Overview, Selection, Tables, refresh_seconds
from balancer.admin.query import Query, bad_query
from balancer.admin.status import CHECKING, time_text
from balancer.admin.tokens import TrustedRequest, problems_without_values, without_values
from balancer.admin.traffic import PARTS, Traffic, no_tallies, total
from balancer.clock import monotonic, wall
from balancer.config.model import Route
from balancer.daemon.admin.admin_view import AdminView
from balancer.daemon.messages.takeover import Past
from balancer.daemon.part import Part, Stage, task
from balancer.diagnosis.explaining.route_summary import action_of, rule_of
from balancer.telemetry.events import EVENTS
from balancer.telemetry.last_minute import SECONDS
from balancer.telemetry.recent_events import RECENT, newest_of_each_kind
from balancer.transport.api.http_server import Request, Response
from balancer.transport.scheduling.ticks import sleep_about
from balancer.transport.scheduling.turns import in_turns

ROWS_MAX = 1000  # the maximum number of rows of each kind in one overview, which then has about 1 MB
CURVES_MAX = 200  # the maximum number of names in one request for history; the answer then has about 1 MB
EVENTS_MAX = 1000  # the maximum number of events in one answer or one message
_CURVES_PER_TURN = 10  # after the curves of this many names (about 4 ms), other tasks can run
# A young daemon also has a history with short periods, until the usual one has enough points for a plot.
FINE_SECONDS = 2.0
FINE_POINTS = 60


class TrafficView(Part):
    """Keeps the counts of the last minute up to date, and records the history.

    `pull_counters` makes the workers report their counts.
    """

    def __init__(self, view: AdminView, pull_counters: Callable[[], Awaitable[None]]) -> None:
        self._view = view
        self._pull_counters = pull_counters
        self._history = History()
        self._fine: History | None = History()
        self.paths = {
            "/api/v1/overview": reading(self._overview),
            "/api/v1/history": reading(self._curves),
            "/api/v1/events": reading(self._events),
        }

    @task(Stage.IN_CHARGE, "statistics")
    async def run(self) -> None:
        """End a period every SECONDS, and add its point to the history."""
        began = monotonic()
        while True:
            await sleep_about(SECONDS)
            await self._pull_counters()  # without this call, some periods would contain more worker reports than others
            now, tallies = monotonic(), no_tallies()
            await in_turns(chain(self._view.end_period(now), self._view.traffic.last_period(tallies)))
            await in_turns(self._history.add(wall(), now - began, tallies))
            began = now
            if self._view.problem_view.is_due():
                await self._view.survey()

    @task(Stage.SERVING, "statistics")
    async def record_start(self) -> None:
        """Record the fine history. Large configurations have none, because a point may visit all their series."""
        began = monotonic()
        traffic = Traffic(self._view.counted, began)
        for _ in range(FINE_POINTS):
            history = self._fine
            if history is None or refresh_seconds(self._view.config) > FINE_SECONDS:
                break
            await sleep_about(FINE_SECONDS)
            await self._pull_counters()
            now = monotonic()
            for counts in traffic.counts:
                await in_turns(counts.turn(now))
            tallies = no_tallies()
            traffic.use_addresses(self._view.traffic.addresses)
            await in_turns(traffic.last_period(tallies))
            await in_turns(history.add(wall(), now - began, tallies))
            began = now
        self._fine = None

    def hand_over(self) -> Iterator[Past]:
        """Yield the history and the events for a successor."""
        yield from (Past(history=msgspec.msgpack.encode(piece)) for piece in self._history.pieces())
        events = tuple(RECENT.since(wall() - HOUR))
        yield from (Past(events=events[first : first + EVENTS_MAX]) for first in range(0, len(events), EVENTS_MAX))
        onsets = list(self._view.problem_view.onsets.current.items())
        yield from (Past(onsets=dict(onsets[at : at + EVENTS_MAX])) for at in range(0, len(onsets), EVENTS_MAX))

    def inherit(self, past: Past) -> None:
        """Take over a part of the predecessor's history and events."""
        RECENT.add(past.events)
        self._view.problem_view.onsets.inherit(past.onsets, wall())
        if past.history:
            self._fine = None
            self._history.continue_from(msgspec.msgpack.decode(past.history, type=Piece))

    async def _overview(self, request: Request) -> Response:
        query = Query(request, "match", "sort", "limit")
        order = query.choice("sort", ORDERS, "problems")
        selection = Selection(match=query.text("match"), order=order, limit=query.number("limit", 50, ROWS_MAX))
        view, tallies = self._view, no_tallies()
        config, pools = view.config, await view.pools(tallies)
        problems = await view.listed_problems(await view.problems(), pools)
        values = isinstance(request, TrustedRequest)
        if not values:
            problems = problems_without_values(problems)
        seconds = round(view.traffic.attempts.seconds(monotonic()), 1)
        tables = Tables(problems, tallies, seconds, selection)
        decisions = sorted(view.overrides(), key=lambda each: (each.kind != "maintenance", each.kind == "block"))
        closed = {each.name for each in decisions if each.kind == "maintenance"}
        overview = Overview(
            time=time_text(wall()),
            version=__version__,
            generation=view.generation(),
            refresh_s=refresh_seconds(config),
            problems=problems[:PROBLEMS_MAX],
            problems_total=len(problems),
            decisions=decisions[:PROBLEMS_MAX],
            decisions_total=len(decisions),
            routes_in_maintenance=len(closed),
            blocks=sum(each.kind == "block" for each in decisions),
            waits_for_cluster=view.waits_for_cluster,
            checking=sum(each.state == CHECKING for pool in pools for each in pool.backends),
            last_minute=total(tallies["listener"].values()).lately(seconds),
            listeners=await tables.listeners(config, view.udp_listeners(), view.http3_listeners()),
            routes=await tables.routes(config, partial(_summary, values=values), closed),
            pools=await tables.pools(pools),
            backends=await tables.backends(pools, view.is_cluster_wide),
            cache=view.cache_status(),
        )
        return json_response(overview)

    async def _curves(self, request: Request) -> Response:
        query = Query(request, "kind", "name", "fine")
        part, names = query.choice("kind", PARTS), list(dict.fromkeys(query.texts("name")))
        if not 1 <= len(names) <= CURVES_MAX:
            raise bad_query(f"give 1 to {CURVES_MAX} names, as in ?kind=pool&name=web&name=api")
        fine = self._fine if query.choice("fine", ("0", "1"), "0") == "1" else None
        history = fine or self._history
        step = FINE_SECONDS if fine else SECONDS
        while True:  # begin again if a point is added meanwhile
            times, curves = list(history.times), {}
            for place, name in enumerate(names, start=1):
                curves[name] = msgspec.Raw(msgspec.json.encode(history.of(part, name)))
                if place % _CURVES_PER_TURN == 0:
                    await asyncio.sleep(0)
            if times == list(history.times):
                return json_response({"step_s": step, "times": [time_text(at) for at in times], "curves": curves})

    async def _events(self, request: Request) -> Response:
        query, start = Query(request, "limit", "fold"), wall() - HOUR
        limit, fold = query.number("limit", 200, EVENTS_MAX), query.choice("fold", ("0", "1"), "0") == "1"
        # Older events are folded too, so that a trouble of several hours keeps its first time.
        logged = [row for row in folded(RECENT.since(0.0)) if row.time > start] if fold else RECENT.since(start)
        chosen = newest_of_each_kind(logged, limit)
        if fold:
            chosen.sort(key=attrgetter("began"))  # a row stays in its place, so its repeats push out no later change
        shown = [
            {
                "time": time_text(each.time),
                "level": each.level,
                "event": each.event,
                "meaning": EVENTS[each.event].help if each.event in EVENTS else "",
                "fields": each.fields if isinstance(request, TrustedRequest) else without_values(each),
                **({"count": each.count, "first_time": time_text(each.began)} if fold else {}),
            }
            for each in chosen
        ]
        return json_response({"total": len(logged), "events": shown})


def _summary(route: Route, *, values: bool) -> tuple[str, str]:
    return rule_of(route.match, values=values), action_of(route, values=values)
