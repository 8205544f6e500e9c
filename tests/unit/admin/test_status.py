import asyncio
import bisect

import msgspec
import pytest

from balancer.admin.pool_statuses import pool_statuses
from balancer.admin.status import BackendStatus, Condition, PoolStatus
from balancer.config import model
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.layers import Layers
from balancer.fleet.decisions.record import DecisionRecord
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.metrics import BOUNDS
from balancer.telemetry.registry import Sample
from tests.support.daemons.admin_address import decided, facts_of


def cells_of(seconds: list[float]) -> list[float]:
    cells = [0.0] * (len(BOUNDS) + 2)
    for value in seconds:
        cells[bisect.bisect_left(BOUNDS, value)] += 1
        cells[-1] += value
    return cells


def config_of(*pools: model.Pool) -> model.Config:
    return model.Config(listeners=(), routes=(), pools=pools)


def resolved(name: str, host: str, slot: int) -> model.ResolvedBackend:
    return model.ResolvedBackend(pool="api", name=name, host=host, address=(host, 80, ""), slot=slot)


def statuses_of(config: model.Config, backends: list[model.ResolvedBackend], aggregate: Aggregate) -> list[PoolStatus]:
    return asyncio.run(pool_statuses(config, backends, facts_of(aggregate=aggregate, in_flight=lambda slot: 10**slot)))


def test_the_status_of_a_backend_has_its_counts_and_addresses() -> None:
    aggregate = Aggregate()
    labels = ("api", "a")
    aggregate.add(
        0,
        [
            Sample(metrics.BACKEND_REQUESTS, labels, [1, 0, 5, 0, 0, 2]),
            Sample(metrics.BACKEND_DURATION, labels, cells_of([0.003])),
            Sample(metrics.UPSTREAM_CONNECTIONS, (*labels, "idle"), [3]),
            Sample(metrics.UPSTREAM_CONNECTIONS, (*labels, "active"), [4]),
            Sample(metrics.UPSTREAM_CONNECTS, (*labels, "ok"), [7]),
            Sample(metrics.UPSTREAM_CONNECTS, (*labels, "timeout"), [1]),
            Sample(metrics.UPSTREAM_CONNECTS, (*labels, "failed"), [2]),
        ],
    )
    pool = model.Pool(name="api", backends=(model.Backend(name="a", host="app", port=80, weight=2, max_connections=9),))
    backends = [resolved("a", "192.0.2.1", 1), resolved("a", "192.0.2.2", 2)]
    ((status,),) = [pool_.backends for pool_ in statuses_of(config_of(pool), backends, aggregate)]
    assert (status.address, status.addresses) == ("app:80", ("192.0.2.1:80", "192.0.2.2:80"))
    assert (status.weight, status.file_weight, status.max_connections) == (2, 2, 9)
    assert status.in_flight == 110
    assert status.requests == {"none": 1, "1xx": 0, "2xx": 5, "3xx": 0, "4xx": 0, "5xx": 2}
    connections = status.connections
    assert (connections.idle, connections.active, connections.opened, connections.failed) == (3, 4, 7, 3)
    assert status.latency.average_ms == 3.0


def test_a_backend_without_an_address_is_unresolved() -> None:
    pool = model.Pool(name="api", backends=(model.Backend(name="a", host="gone", port=80),))
    ((status,),) = [pool_.backends for pool_ in statuses_of(config_of(pool), [], Aggregate())]
    assert (status.state, status.addresses, status.in_flight) == ("unresolved", (), 0)


def test_pools_and_backends_keep_the_order_of_the_file() -> None:
    same = (model.Backend(name="b", path="/run/b"), model.Backend(name="a", host="::1", port=1))
    pools = [model.Pool(name=name, backends=same) for name in ("z", "api", "m")]
    found = statuses_of(config_of(*pools), [resolved("a", "::1", 0)], Aggregate())
    assert [pool.name for pool in found] == ["z", "api", "m"]
    assert [backend.address for backend in found[0].backends] == ["unix:/run/b", "[::1]:1"]
    assert [[backend.in_flight for backend in pool.backends] for pool in found] == [[0, 0], [0, 1], [0, 0]]


def test_the_status_stays_equal_when_it_is_encoded_as_json_and_decoded() -> None:
    status = PoolStatus(name="p", strategy="random", backends=(BackendStatus(name="a", address="x:1"),))
    assert msgspec.json.decode(msgspec.json.encode(status), type=PoolStatus) == status


API = model.Pool(name="api", backends=(model.Backend(name="a", host="app", port=80, weight=2),))


def status_of(conditions: list[Condition], live: DecisionRecord | None = None, name: str = "a") -> BackendStatus:
    """Return the status of a backend whose host name has one address for each of the `conditions`."""
    config = config_of(API) if live is None else live.apply(config_of(API))
    found = asyncio.run(
        pool_statuses(
            config,
            [resolved(name, f"192.0.2.{slot}", slot) for slot in range(len(conditions))],
            facts_of(
                conditions=lambda pool, name: dict(enumerate(conditions)), operator=Layers(live or DecisionRecord())
            ),
        )
    )
    return next(backend for backend in found[0].backends if backend.name == name)


def test_the_status_of_a_backend_has_its_state_and_the_evidence() -> None:
    condition = Condition(state="unhealthy", since=1_700_000_000.25, evidence="GET / answered 500", share=0.5)
    status = status_of([condition])
    assert (status.state, status.evidence, status.share) == ("unhealthy", "GET / answered 500", 0.5)
    assert status.since == "2023-11-14T22:13:20.250Z"


@pytest.mark.parametrize(
    ("states", "told", "evidence"),
    [
        (("up", "up"), "up", ""),
        (("up", "ejected"), "partly", "192.0.2.1:80 ejected: why 1"),
        (("ejected", "ejected"), "ejected", "192.0.2.0:80 ejected: why 0; 192.0.2.1:80 ejected: why 1"),
        (("unhealthy", "ejected"), "mixed", "192.0.2.0:80 unhealthy: why 0; 192.0.2.1:80 ejected: why 1"),
    ],
)
def test_a_backend_is_up_only_if_all_its_addresses_are_up(states: tuple[str, ...], told: str, evidence: str) -> None:
    conditions = [
        Condition(state=state, evidence=f"why {index}", since=index * 60.0, share=1 - index / 2)
        for index, state in enumerate(states)
    ]
    status = status_of(conditions)
    assert (status.state, status.evidence, status.share) == (told, evidence, 0.75)
    assert status.since == "1970-01-01T00:01:00.000Z"


def test_the_status_has_the_live_weight_and_the_weight_of_the_file() -> None:
    live = decided(config_of(API), Decision(kind="weight", pool="api", name="a", weight=9))
    status = status_of([Condition()], live)
    assert (status.weight, status.file_weight, status.source, status.drained) == (9, 2, "file", False)
    assert status_of([], live).weight == 9


@pytest.mark.parametrize(
    ("state", "told"),
    [("up", "draining"), ("unhealthy", "unhealthy"), ("drained", "drained"), ("draining", "draining")],
)
def test_the_state_shows_a_drain_unless_the_backend_has_a_problem(state: str, told: str) -> None:
    live = decided(config_of(API), Decision(kind="drain", pool="api", name="a"))
    status = status_of([Condition(state=state)], live)
    assert (status.state, status.drained) == (told, True)


def test_an_added_backend_has_no_weight_in_the_file() -> None:
    added = model.Backend(name="c", host="192.0.2.9", port=80, weight=4, backup=True)
    live = decided(config_of(API), Decision(kind="backend", pool="api", name="c", entry=added))
    status = status_of([], live, name="c")
    assert (status.source, status.weight, status.file_weight, status.backup) == ("api", 4, None, True)
