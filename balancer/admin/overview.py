"""The state of the whole balancer in one answer: its problems, and rows for listeners, routes, pools and backends.

The dashboard and `balancer top` show this answer. A balancer can have thousands of routes and backends, so the daemon
selects and sorts the rows.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Literal, get_args

import msgspec

from balancer.admin import health_words
from balancer.admin.cache import CacheStatus
from balancer.admin.health_words import PROBLEM, Health, Tone
from balancer.admin.listener_status import Http3Status, UdpStatus
from balancer.admin.overrides import Override
from balancer.admin.problems.kinds import Problem
from balancer.admin.status import CHECKING, MIXED, PARTLY, UNCHECKED, UP, BackendStatus, Lately, PoolStatus
from balancer.admin.traffic import Part, Tallies, Tally
from balancer.config.model import Config, Route

Order = Literal["problems", "name", "requests", "errors", "latency", "in_flight"]
ORDERS: tuple[Order, ...] = get_args(Order)

PROBLEMS_MAX = 100  # more problems would usually repeat the same cause; /api/v1/status has all of them
REFRESH_MIN = 2.0
# The refresh interval grows by one second for this many backends or routes. This keeps the cost of an open dashboard at
# about 1 % of a core.
BACKENDS_PER_SECOND, ROUTES_PER_SECOND = 100, 1000
_PER_TURN = 200  # after this many rows (at most 3 ms), other tasks can run


class Entry(msgspec.Struct, frozen=True):
    """A backend in one of its pools. A request to change the backend must give `pool` and `backend.name`.

    `cluster` is the scope of a change that names none. `is_last` is true if no other backend of the pool works.
    """

    pool: str
    backend: BackendStatus
    cluster: bool = False
    is_last: bool = False


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """One listener, route, pool or backend. The name of a backend is its address.

    `troubled` is True if a problem refers to this row. People are shown `health` in the colour of `tone`. `state` and
    `in_flight` exist only for pools and backends, `queued` only for pools, `entries` only for backends, `rule` and
    `action` only for routes, and `udp` and `http3` only for listeners with these protocols.
    """

    name: str
    troubled: bool = False
    state: str = ""
    health: str = ""
    tone: Tone = "plain"
    in_flight: int | None = None
    queued: int | None = None
    rule: str = ""
    action: str = ""
    last_minute: Lately = Lately()
    entries: tuple[Entry, ...] = ()
    udp: UdpStatus | None = None
    http3: Http3Status | None = None


class Rows(msgspec.Struct, frozen=True):
    """The selected rows, up to the limit. `total` is the number of selected rows without the limit."""

    total: int
    rows: list[Row]


class Overview(msgspec.Struct, frozen=True, kw_only=True):
    """The answer of /api/v1/overview. A program that polls should wait `refresh_s` seconds between requests."""

    time: str
    version: str
    generation: int
    refresh_s: float
    problems: list[Problem]
    problems_total: int
    decisions: list[Override] = []  # the first PROBLEMS_MAX, with maintenance first and blocks last
    decisions_total: int = 0
    routes_in_maintenance: int = 0
    blocks: int = 0
    waits_for_cluster: bool = False
    checking: int = 0  # the backends that wait for their first health check
    last_minute: Lately = Lately()  # all requests, also those without a route or pool
    listeners: Rows
    routes: Rows
    pools: Rows
    backends: Rows
    cache: CacheStatus | None = None


class Selection(msgspec.Struct, frozen=True, kw_only=True):
    """Selects the rows of an overview: only rows whose names contain `match`, and at most `limit` of each kind.

    For a backend, `match` is also compared with the names of its pools, and with its name and state in each pool.
    """

    match: str = ""
    order: Order = "problems"
    limit: int = 50


def refresh_seconds(config: Config) -> float:
    backends = sum(len(pool.backends) for pool in config.pools)
    return round(max(REFRESH_MIN, backends / BACKENDS_PER_SECOND + len(config.routes) / ROUTES_PER_SECOND), 1)


class Tables:
    """Makes the rows of one overview. `tallies` has the traffic of the last `seconds`."""

    def __init__(self, problems: Sequence[Problem], tallies: Tallies, seconds: float, selection: Selection) -> None:
        self._affected = [part for problem in problems for part in problem.parts]
        self._tallies = tallies
        self._seconds = seconds
        self._selection = selection
        self._match = selection.match.casefold()

    async def listeners(self, config: Config, udp: Iterable[UdpStatus] = (), http3: Iterable[Http3Status] = ()) -> Rows:
        troubled, by_name = {part.listener for part in self._affected}, {each.listener: each for each in udp}
        rows = self._named([each.name for each in config.listeners], troubled)
        uses = {each.listener: each for each in http3}
        filled = (msgspec.structs.replace(row, udp=by_name.get(row.name), http3=uses.get(row.name)) for row in rows)
        return await self._rows("listener", filled)

    async def routes(
        self, config: Config, summary: Callable[[Route], tuple[str, str]], closed: Collection[str]
    ) -> Rows:
        """`summary` returns the rule and the action of a route in words. Those in `closed` are in maintenance."""
        troubled = {part.route for part in self._affected}
        by_name = {each.name: each for each in config.routes}
        marked = (
            msgspec.structs.replace(row, health="maintenance", tone="warning") if row.name in closed else row
            for row in self._named(by_name, troubled)
        )
        chosen, rows = await self._rows("route", marked), []
        for place, row in enumerate(chosen.rows, start=1):
            rule, action = summary(by_name[row.name])
            rows.append(msgspec.structs.replace(row, rule=rule, action=action))
            if place % _PER_TURN == 0:
                await asyncio.sleep(0)
        return Rows(chosen.total, rows)

    async def pools(self, pools: Sequence[PoolStatus]) -> Rows:
        troubled = {part.pool for part in self._affected}
        rows = (_pool_row(pool, troubled=pool.name in troubled) for pool in pools if self._matches(pool.name))
        return await self._rows("pool", rows)

    async def backends(self, pools: Sequence[PoolStatus], is_cluster_wide: Callable[[str, str], bool]) -> Rows:
        """`is_cluster_wide` gets a pool and the name of a backend."""
        troubled = {(part.pool, part.backend) for part in self._affected}
        by_address: dict[str, list[tuple[PoolStatus, BackendStatus]]] = {}
        for pool in pools:
            for backend in pool.backends:
                by_address.setdefault(backend.address, []).append((pool, backend))
        rows = (
            _backend_row(address, uses, troubled=any((pool.name, each.name) in troubled for pool, each in uses))
            for address, uses in by_address.items()
            if self._matches(address) or any(self._matches(pool.name, *_words_of(each)) for pool, each in uses)
        )
        chosen, shown = await self._rows("backend", rows), []
        working = {pool.name: sum(map(_works, pool.backends)) for pool in pools}
        for place, row in enumerate(chosen.rows, start=1):
            entries = tuple(
                Entry(pool, each, is_cluster_wide(pool, each.name), is_last=working[pool] == 1 and _works(each))
                for pool, each in ((entry.pool, entry.backend) for entry in row.entries)
            )
            shown.append(msgspec.structs.replace(row, entries=entries))
            if place % _PER_TURN == 0:
                await asyncio.sleep(0)
        return Rows(chosen.total, shown)

    def _matches(self, *names: str) -> bool:
        return not self._match or any(self._match in name.casefold() for name in names)

    def _named(self, names: Iterable[str], troubled: Collection[str | None]) -> Iterator[Row]:
        for name in filter(self._matches, dict.fromkeys(names)):
            word, tone = PROBLEM if name in troubled else Health("", "plain")
            yield Row(name=name, troubled=name in troubled, health=word, tone=tone)

    async def _rows(self, part: Part, rows: Iterator[Row]) -> Rows:
        """Sort `rows`, and add the traffic figures to the rows that are within the limit."""
        tallies, idle, rank = self._tallies[part], Tally(), _RANKS[self._selection.order]
        ranked = []
        for place, row in enumerate(rows, start=1):
            ranked.append((rank(row, tallies.get(row.name, idle)), place, row))
            if place % _PER_TURN == 0:
                await asyncio.sleep(0)
        first = [row for *_, row in sorted(ranked)[: self._selection.limit]]
        shown = [
            msgspec.structs.replace(row, last_minute=self._lately(part, tallies.get(row.name, idle))) for row in first
        ]
        return Rows(len(ranked), shown)

    def _lately(self, part: Part, tally: Tally) -> Lately:
        return tally.lately(self._seconds, has_bytes=part != "route")


_RANKS: dict[Order, Callable[[Row, Tally], float | str]] = {
    "problems": lambda row, tally: -(4 * (row.tone == "bad") + 2 * row.troubled + _is_decided(row)),
    "name": lambda row, tally: row.name.casefold(),
    "requests": lambda row, tally: -tally.requests,
    "errors": lambda row, tally: -tally.errors,
    "latency": lambda row, tally: -(tally.latency().p99_ms or 0),
    "in_flight": lambda row, tally: -(row.in_flight or 0),
}
"""For each order, the value by which rows are sorted. Rows with equal values keep the order of the file."""


def _pool_row(pool: PoolStatus, *, troubled: bool) -> Row:
    word, tone = health_words.of_pool([health_words.in_pool(each, pool) for each in pool.backends], troubled=troubled)
    return Row(
        name=pool.name,
        troubled=troubled,
        state=f"{sum(each.state in (UP, PARTLY) for each in pool.backends)} of {len(pool.backends)} up",
        health=word,
        tone=tone,
        in_flight=sum(each.in_flight for each in pool.backends),
        queued=pool.queued,
    )


def _backend_row(address: str, uses: Sequence[tuple[PoolStatus, BackendStatus]], *, troubled: bool) -> Row:
    entries = tuple(Entry(pool.name, backend) for pool, backend in uses)
    word, tone = health_words.of_backend([health_words.in_pool(each, pool) for pool, each in uses], troubled=troubled)
    return Row(
        name=address,
        troubled=troubled,
        state=_common_state(entries),
        health=word,
        tone=tone,
        in_flight=sum(each.backend.in_flight for each in entries),
        entries=entries,
    )


def _words_of(backend: BackendStatus) -> tuple[str, ...]:
    return backend.name, backend.health, "drained" if backend.drained else ""


def _is_decided(row: Row) -> bool:
    return row.health == "maintenance" or any(each.backend.drained or each.backend.weight_by for each in row.entries)


def _works(backend: BackendStatus) -> bool:
    return backend.health in (UP, UNCHECKED, CHECKING, PARTLY) and backend.weight > 0 and not backend.drained


def _common_state(entries: Sequence[Entry]) -> str:
    """Return the state of a backend in all of its pools."""
    states = {each.backend.state for each in entries}
    if len(states) == 1:
        return states.pop()
    return PARTLY if UP in states else MIXED
