"""What the admin API shows, also while a new generation comes into use."""

import asyncio
from random import Random
from types import SimpleNamespace
from typing import cast

import pytest

from balancer.admin.removed_backends import RemovedBackends
from balancer.admin.status import TABLES_MAX
from balancer.config.model import Backend, Config, HealthCheck, Http2, Listener, Pool, ResolvedBackend
from balancer.config.model.tcp import Tcp
from balancer.daemon.acme.automatic_certificates import AutomaticCertificates
from balancer.daemon.admin.admin_view import GAUGES_PER_TURN, AdminView
from balancer.daemon.admin.operator import Operator
from balancer.daemon.cache.shared_cache import SharedCache
from balancer.daemon.health.standings import Standings
from balancer.daemon.messages.worker import BackendStates, Restrict
from balancer.daemon.sources.all_sources import AllSources
from balancer.daemon.sources.names.backend_names import BackendNames
from balancer.daemon.workers.shared_memory import Area, SharedMemory
from balancer.daemon.workers.worker_slots import Workers
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.registry import Sample


class NoWorkers:
    restrictions = Restrict()
    slots: tuple[int, ...] = ()
    restarts_total = 0
    cache = SharedCache(list)

    async def pull_counters(self) -> None:
        pass

    def ready(self) -> list[object]:
        return []


NO_CHANGES = SimpleNamespace(
    weight=lambda *_: None,
    weight_by=lambda *_: None,
    drained=lambda *_: False,
    drained_by=lambda *_: (),
    source=lambda *_: "file",
    deployment=lambda *_: "",
)


def ignore(_worker: int, _message: BackendStates) -> None:
    pass


def standings() -> Standings:
    return Standings(send=ignore, workers=list, counted=Aggregate(), rng=Random(1), now=lambda: 0.0)


def view_of(
    config: Config,
    memory: SharedMemory,
    workers: object,
    states: Standings | None = None,
    counted: Aggregate | None = None,
) -> AdminView:
    return AdminView(
        config,
        counted or Aggregate(),
        memory,
        cast(Workers, workers),
        states or standings(),
        operator=cast(
            Operator,
            SimpleNamespace(removed=RemovedBackends(lambda slot: 0), values=NO_CHANGES, conditions=lambda *_: {}),
        ),
        sources=cast(AllSources, SimpleNamespace(names=BackendNames())),
        further_problems=(),
        automatic=cast(AutomaticCertificates, None),
        preconditions=(),
        parts=None,
        member_pid=lambda: None,
    )


def test_a_backend_without_a_standing_is_shown_with_its_configured_weight() -> None:
    """The view gets a new generation before the standings get it. A request for the status may arrive in between."""
    config = Config(
        user="www", listeners=(), routes=(), pools=(Pool(name="p", backends=(Backend(name="a", port=1, weight=3),)),)
    )
    backend = ResolvedBackend(pool="p", name="a", host="h", address=("10.0.0.1", 1, ""), slot=0, weight=3)
    memory = SharedMemory.create(rows=1, backends=1)
    states = standings()
    view = view_of(config, memory, NoWorkers(), states)
    view.serve_generation(1, config, [backend])
    aggregate = asyncio.run(view.aggregate())
    assert aggregate.values(metrics.BACKEND_WEIGHT, ("p", "a")) == [3.0]
    states.configure(config, [backend])
    states.set_live("p", "a", weight=5)
    aggregate = asyncio.run(view.aggregate())
    assert aggregate.values(metrics.BACKEND_WEIGHT, ("p", "a")) == [5.0]
    memory.close()


def test_summaries_count_the_requests_in_flight_of_all_workers_and_of_a_predecessor() -> None:
    names = [f"p{number}" for number in range(TABLES_MAX + 1)]
    pools = tuple(Pool(name=name, backends=(Backend(name="a", port=1),)) for name in names)
    config = Config(user="www", listeners=(), routes=(), pools=pools)
    backends = [
        ResolvedBackend(pool=name, name="a", host="h", address=("10.0.0.1", 1, ""), slot=slot, weight=1)
        for slot, name in enumerate(names)
    ]
    memory = SharedMemory.create(rows=2, backends=len(names))
    states, counted = standings(), Aggregate()
    states.configure(config, backends)
    view = view_of(config, memory, NoWorkers(), states, counted)
    view.serve_generation(1, config, backends)
    memory.row(Area.IN_FLIGHT, 0)[TABLES_MAX] = 1
    memory.row(Area.IN_FLIGHT, 1)[TABLES_MAX] = 2
    counted.add(7, [Sample(metrics.BACKEND_IN_FLIGHT, ("p1", "a"), [4.0])])
    counted.set(metrics.BACKEND_IN_FLIGHT, ("p2", "a"), 5.0)  # left from an earlier scrape
    excerpt = asyncio.run(view.excerpt())
    assert excerpt is not None
    assert {each.name: each.in_flight for each in excerpt.summaries if each.in_flight} == {"p1": 4, names[-1]: 3}
    memory.close()


class CountingAggregate(Aggregate):
    """Counts the calls of `set`."""

    sets = 0

    def set(self, family: str, labels: tuple[str, ...], value: float) -> None:
        self.sets += 1
        super().set(family, labels, value)


def test_the_status_of_a_large_pool_is_built_in_steps_and_shared_by_callers() -> None:
    count = 20 * GAUGES_PER_TURN
    config = Config(user="www", listeners=(), routes=(), pools=(Pool(name="p"),))
    backends = [
        ResolvedBackend(pool="p", name=str(slot), host="h", address=("10.0.0.1", 1 + slot, ""), slot=slot, weight=1)
        for slot in range(count)
    ]
    memory = SharedMemory.create(rows=1, backends=count)
    counted = CountingAggregate()
    view = view_of(config, memory, NoWorkers(), counted=counted)
    view.serve_generation(1, config, backends)
    counted.sets = 0

    async def longest_turn() -> int:
        asked = asyncio.gather(*(view.aggregate() for _ in range(8)))
        longest = before = 0
        while not asked.done():
            await asyncio.sleep(0)
            longest, before = max(longest, counted.sets - before), counted.sets
        return longest

    assert asyncio.run(longest_turn()) < 2 * GAUGES_PER_TURN
    assert 2 * count <= counted.sets < 3 * count
    memory.close()


class OneWorker(NoWorkers):
    def all_frozen(self) -> bool:
        return False

    def ready(self) -> list[object]:
        return [self]


def test_readiness_needs_one_resolved_backend_and_lists_the_unresolved_backends() -> None:
    pools = tuple(
        Pool(name=name, backends=(Backend(name=f"{name}:80", host=name, port=80),)) for name in ("api", "shop")
    )
    config = Config(user="www", listeners=(), routes=(), pools=pools)
    memory = SharedMemory.create(rows=1, backends=1)
    view = view_of(config, memory, OneWorker())
    view.ready = True
    view.serve_generation(1, config, [])
    why = view.readiness()
    assert why is not None
    assert "without an address: api:80 of pool api, shop:80 of pool shop" in why
    found = ResolvedBackend(pool="api", name="api:80", host="api", address=("10.0.0.1", 80, ""), slot=0)
    view.serve_generation(2, config, [found])
    assert view.readiness() is None
    assert view.remark() == "without an address: shop:80 of pool shop"
    view.serve_generation(3, config, [])
    assert view.readiness() is None, "names do not take a balancer out that has served"
    memory.close()


def test_a_balancer_without_backends_is_ready() -> None:
    config = Config(user="www", listeners=(), routes=(), pools=())
    memory = SharedMemory.create(rows=1, backends=1)
    view = view_of(config, memory, OneWorker())
    view.ready = True
    view.serve_generation(1, config, [])
    assert view.readiness() is None
    assert view.remark() == ""
    memory.close()


def test_a_stopping_daemon_reports_its_stop_as_the_first_problem() -> None:
    memory = SharedMemory.create(rows=1, backends=1)
    view = view_of(Config(user="www", listeners=(), routes=(), pools=()), memory, NoWorkers())
    assert asyncio.run(view.problems()) == []
    view.draining = True
    assert [(problem.subject, problem.text) for problem in asyncio.run(view.problems())] == [
        ("daemon", "it is stopping")
    ]
    memory.close()


def test_a_missing_library_for_http_2_is_shown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("balancer.protocols.http2.session.MISSING", "it was not found; install it")
    listener = Listener(name="web", bind=(), http2=Http2())
    memory = SharedMemory.create(rows=1, backends=1)
    view = view_of(Config(user="www", listeners=(listener,), routes=(), pools=()), memory, NoWorkers())
    (problem,) = asyncio.run(view.problems())
    memory.close()
    assert (problem.subject, problem.text[-28:]) == ("http2", "it was not found; install it")


def test_a_role_is_recommended_for_a_tcp_service_that_is_checked_by_http() -> None:
    check = HealthCheck(path="/primary", port=8008)
    listener = Listener(name="db", bind=(), tcp=Tcp(pool="db", server_names={"replicas.test": "replicas"}))
    pools = (
        Pool(name="db", health_check=check),
        Pool(name="replicas", health_check=check, panic_threshold=0.0),
        Pool(name="web", health_check=check),
    )
    memory = SharedMemory.create(rows=1, backends=1)
    view = view_of(Config(user="www", listeners=(), routes=(), pools=()), memory, NoWorkers())
    view.serve_generation(1, Config(user="www", listeners=(listener,), routes=(), pools=pools), [])
    (problem,) = asyncio.run(view.problems())
    memory.close()
    assert (problem.subject, problem.pool) == ("configuration", "db")
    assert problem.text.startswith("its health check asks HTTP about a TCP service")
