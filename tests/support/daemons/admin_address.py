"""A real admin address without a daemon behind it: the HTTP server and the API over a supervisor of the tests' own."""

import asyncio
import socket
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from balancer.admin.authors import NOBODY, Author
from balancer.admin.changes import (
    LiveWeight,
    NewBackend,
    Outcome,
    RefusedChangeError,
    ReloadResult,
    UnknownBackendError,
)
from balancer.admin.listener_status import Http3Status, UdpStatus
from balancer.admin.overrides import Override
from balancer.admin.pool_statuses import PoolFacts, pool_statuses
from balancer.admin.problems.current import current
from balancer.admin.problems.kinds import Problem
from balancer.admin.refusal_status import RefusalStatus
from balancer.admin.status import BackendStatus, CertificateStatus, Lately, PoolStatus
from balancer.config import model
from balancer.fleet.decisions import descriptions
from balancer.fleet.decisions.carrying import carried_to, settled
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.layers import Layers
from balancer.fleet.decisions.record import DecisionRecord
from balancer.telemetry.aggregate import Aggregate
from balancer.transport.api.http_server import HttpServer, Request, Response


def backend(name: str, *, weight: int = 1, host: str = "127.0.0.1", port: int = 9001) -> model.Backend:
    """A backend of the file."""
    return model.Backend(name=name, host=host, port=port, weight=weight)


def file_of(*pools: model.Pool) -> model.Config:
    """A file's configuration of these pools alone."""
    return model.Config(listeners=(), routes=(), pools=pools)


def pools_in(file: model.Config) -> dict[str, model.Pool]:
    return {pool.name: pool for pool in file.pools}


def decided(file: model.Config, *decisions: Decision, after: DecisionRecord | None = None) -> DecisionRecord:
    """Return the record with these local decisions, as a balancer with `file` has it."""
    live = (DecisionRecord() if after is None else after).with_decisions(decisions)
    return settled(carried_to(live, pools_in(file))[0])


def facts_of(**known: Any) -> PoolFacts:
    """The facts of a daemon without traffic and live changes, except for those in `known`."""
    usual: dict[str, Any] = {
        "aggregate": Aggregate(),
        "in_flight": lambda slot: 0,
        "conditions": lambda pool, name: {},
        "operator": Layers(DecisionRecord()),
        "recent": lambda pool, name: None,
        "idle": Lately(),
        "why_unresolved": lambda backend: "",
        "elsewhere": lambda pool, name: {},
    }
    return PoolFacts(**(usual | known))


TWO_POOLS = file_of(
    model.Pool(name="api", strategy="weighted", backends=(backend("a", weight=3), backend("b", port=9002))),
    model.Pool(name="odd/[pool]", backends=(backend("127.0.0.1:9001"),)),
)


class Supervisor:
    """What the real one does with changes, but for the workers: `live` holds them. `reloads` keeps what was asked.

    What is asked for everywhere is kept in `everywhere` and answered with `notes`, or with `fault`.
    """

    def __init__(self, file: model.Config = TWO_POOLS) -> None:
        self.file = file
        self.live = DecisionRecord()
        self.result = ReloadResult(True, 2, ["pool api: +1 backend"])
        self.reloads: list[tuple[bool, bool]] = []
        self.authors: list[Author] = []
        self.shared_pools: set[str] = set()
        self.everywhere: list[tuple[str, str, LiveWeight | None, bool | None]] = []
        self.notes: list[str] = []
        self.fault: Exception | None = None
        self.in_flight: Callable[[int], int] = lambda slot: slot
        self.upgraded_to = "1.1"
        self.ended: list[tuple[str, str]] = []  # backends whose tunnels were

    def readiness(self) -> str | None:
        return None

    def remark(self) -> str:
        return ""

    def refusals(self) -> list[RefusalStatus]:
        return []

    def http3_listeners(self) -> list[Http3Status]:
        return []

    def floating_address(self) -> None:
        return None

    def udp_listeners(self) -> list[UdpStatus]:
        return []

    def cache_status(self) -> None:
        return None

    def certificates(self) -> list[CertificateStatus]:
        return []

    def removed_backends(self) -> dict[str, list[BackendStatus]]:
        return {}

    async def listed_problems(self, own: Sequence[Problem], pools: Sequence[PoolStatus]) -> list[Problem]:
        return current(own, pools)

    async def problems(self) -> list[Problem]:
        return []

    async def aggregate(self) -> Aggregate:
        return Aggregate()

    async def last_minute(self) -> Lately:
        return Lately()

    async def excerpt(self, names: object = None) -> None:
        return None

    async def pools(self) -> list[PoolStatus]:
        config = self.live.apply(self.file)
        named = [(pool.name, entry) for pool in config.pools for entry in pool.backends]
        resolved = [
            model.ResolvedBackend(
                pool=pool, name=entry.name, host=entry.host, address=(entry.host, entry.port, entry.path), slot=slot
            )
            for slot, (pool, entry) in enumerate(named)
        ]
        return await pool_statuses(config, resolved, facts_of(in_flight=self.in_flight, operator=self.values))

    def generation(self) -> int:
        return 1

    async def change(
        self,
        pool: str,
        name: str,
        *,
        weight: LiveWeight | None,
        drained: bool | None,
        everywhere: bool | None = None,
        keep_sessions: bool = False,
        author: Author = NOBODY,
    ) -> Outcome:
        self.authors.append(author)
        if self.fault is not None:
            raise self.fault
        if everywhere or (everywhere is None and pool in self.shared_pools):
            self.everywhere.append((pool, name, weight, drained))
            return Outcome(True, self.notes)
        entry = self._entry(pool, name)
        if weight is not None:
            number = entry.weight if weight == "file" else weight
            self._decide(Decision(kind="weight", pool=pool, name=name, is_on=number != entry.weight, weight=number))
        if drained is not None:
            self._decide(Decision(kind="drain", pool=pool, name=name, is_on=drained, keep_sessions=keep_sessions))
        return Outcome()

    async def end_tunnels(self, pool: str, name: str) -> None:
        self.ended.append((pool, name))

    async def add(
        self, pool: str, spec: NewBackend, *, everywhere: bool | None = None, author: Author = NOBODY
    ) -> Outcome:
        entry = spec.entry()
        self.live.check_new_backend(self._pool(pool), entry)
        self._decide(Decision(kind="backend", pool=pool, name=entry.name, entry=entry))
        return Outcome()

    async def delete(self, pool: str, name: str, *, everywhere: bool | None = None, author: Author = NOBODY) -> Outcome:
        self._entry(pool, name)
        if (pool, name) not in self.live.added:
            raise RefusedChangeError(f"`{name}` is a backend of the file; drain it, or remove it there and reload")
        self._decide(Decision(kind="backend", pool=pool, name=name, is_on=False))
        return Outcome()

    def _pool(self, name: str) -> model.Pool:
        pools = pools_in(self.file)
        if name not in pools:
            raise UnknownBackendError(name, None, pools)
        return pools[name]

    def _entry(self, pool: str, name: str) -> model.Backend:
        entries = {each.name: each for each in self.live.pool_in_use(self._pool(pool)).backends}
        if name not in entries:
            raise UnknownBackendError(pool, name, entries)
        return entries[name]

    def _decide(self, decision: Decision) -> None:
        self.live = decided(self.file, decision, after=self.live)

    @property
    def values(self) -> Layers:
        return Layers(self.live)

    async def reload(self, *, dry_run: bool, discard_live: bool, author: Author = NOBODY) -> ReloadResult:
        self.authors.append(author)
        self.reloads.append((dry_run, discard_live))
        return self.result

    async def upgrade(self, author: Author) -> str:
        if self.fault is not None:
            raise self.fault
        return self.upgraded_to

    def overrides(self) -> list[Override]:
        return []

    async def differs(self) -> list[str]:
        return list(descriptions.words(self.live, {}))


@contextmanager
def served(api: Callable[[Request], Awaitable[Response]]) -> Iterator[str]:
    """Serves the API on a free port from a thread; gives its URL."""
    sock = socket.socket()
    sock.bind(("127.0.0.1", 0))
    sock.listen()
    loop = asyncio.new_event_loop()
    stop = asyncio.Event()

    async def serve() -> None:
        server = HttpServer(api)
        await server.start(sock)
        await stop.wait()
        await server.close()

    thread = threading.Thread(target=loop.run_until_complete, args=(serve(),))
    thread.start()
    try:
        yield f"http://127.0.0.1:{sock.getsockname()[1]}"
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join(10)
        loop.close()
