import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack

from balancer.config.model import Backend, Config, Pool
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.exposition import read_process
from balancer.telemetry.registry import SLICE, Known, Registry, Sample


def total(aggregate: Aggregate, family: str, *labels: str) -> float:
    return aggregate.values(family, labels)[0]


def test_counters_of_all_workers_add_up() -> None:
    aggregate = Aggregate()
    aggregate.add(0, [Sample(metrics.STALE_CONNECTIONS, ("web",), [2])])
    aggregate.add(1, [Sample(metrics.STALE_CONNECTIONS, ("web",), [3])])
    assert total(aggregate, metrics.STALE_CONNECTIONS, "web") == 5


def test_a_gauge_is_the_sum_of_the_latest_values_of_all_workers() -> None:
    aggregate = Aggregate()
    for worker, value in ((0, 4), (1, 5), (0, 1)):
        aggregate.add(worker, [Sample(metrics.DOWNSTREAM_CONNECTIONS, ("web",), [value])])
    assert total(aggregate, metrics.DOWNSTREAM_CONNECTIONS, "web") == 6


def test_an_ended_worker_keeps_its_totals_and_loses_its_gauges() -> None:
    aggregate = Aggregate()
    aggregate.add(
        0,
        [Sample(metrics.DOWNSTREAM_CONNECTIONS, ("web",), [4]), Sample(metrics.STALE_CONNECTIONS, ("web",), [2])],
    )
    aggregate.add(1, [Sample(metrics.DOWNSTREAM_CONNECTIONS, ("web",), [1])])
    aggregate.worker_gone(0)
    assert total(aggregate, metrics.DOWNSTREAM_CONNECTIONS, "web") == 1
    assert total(aggregate, metrics.STALE_CONNECTIONS, "web") == 2


def test_a_gauge_that_no_worker_reports_has_no_series() -> None:
    aggregate = Aggregate()
    aggregate.add(0, [Sample(metrics.LOOP_LAG, ("0",), [0.1])])
    aggregate.worker_gone(0)
    assert list(aggregate.series(metrics.LOOP_LAG)) == []


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(0, 50), st.booleans()), max_size=40))
def test_totals_stay_complete_and_never_decrease_when_workers_die(
    steps: list[tuple[int, int, bool]],
) -> None:
    aggregate = Aggregate()
    registries = {worker: Registry() for worker in range(3)}
    counted, before = 0, 0.0
    for worker, raised, dies in steps:
        cells = registries[worker].cells(metrics.REQUESTS, "web", "all", "web")
        cells[2] += raised
        counted += raised
        aggregate.add(worker, registries[worker].changes())
        if dies:
            aggregate.worker_gone(worker)
            registries[worker] = Registry()
        now = aggregate.values(metrics.REQUESTS, ("web", "all", "web"))[2]
        assert now >= before
        before = now
    assert before == counted


def test_a_negative_change_of_a_counter_is_ignored() -> None:
    aggregate = Aggregate()
    aggregate.add(0, [Sample(metrics.STALE_CONNECTIONS, ("web",), [2])])
    aggregate.add(0, [Sample(metrics.STALE_CONNECTIONS, ("web",), [-1])])
    assert total(aggregate, metrics.STALE_CONNECTIONS, "web") == 2


@pytest.mark.parametrize(
    "sample",
    [
        Sample("balancer_unheard_of", (), [1]),
        Sample(metrics.STALE_CONNECTIONS, ("web",), [1, 2]),
        Sample(metrics.STALE_CONNECTIONS, ("web", "more"), [1]),
    ],
)
def test_a_sample_that_fits_no_family_is_refused(sample: Sample) -> None:
    with pytest.raises(ValueError, match="balancer_"):
        Aggregate().add(0, [sample])


def test_counters_of_the_supervisor_never_decrease() -> None:
    aggregate = Aggregate()
    aggregate.set(metrics.WORKER_RESTARTS, (), 3)
    aggregate.set(metrics.WORKER_RESTARTS, (), 1)
    assert total(aggregate, metrics.WORKER_RESTARTS) == 3


def test_the_gauge_of_the_supervisor_is_replaced_and_stays_when_workers_end() -> None:
    aggregate = Aggregate()
    aggregate.set(metrics.BACKEND_WEIGHT, ("web", "a"), 3)
    aggregate.set(metrics.BACKEND_WEIGHT, ("web", "a"), 2)
    aggregate.worker_gone(0)
    assert total(aggregate, metrics.BACKEND_WEIGHT, "web", "a") == 2
    assert aggregate.pools() == {"web"}


def test_a_removed_series_is_not_shown_any_more() -> None:
    aggregate = Aggregate()
    aggregate.set(metrics.WORKER_UP, ("3",), 1)
    aggregate.remove(metrics.WORKER_UP, ("3",))
    aggregate.remove(metrics.WORKER_UP, ("4",))
    assert total(aggregate, metrics.WORKER_UP, "3") == 0
    assert list(aggregate.series(metrics.WORKER_UP)) == []


def test_the_process_families_are_read_from_this_process() -> None:
    aggregate = Aggregate()
    read_process(aggregate)
    assert total(aggregate, metrics.PROCESS_START_TIME) > 1.6e9
    assert total(aggregate, metrics.PROCESS_RESIDENT) > 1e6
    assert total(aggregate, metrics.PROCESS_OPEN_FDS) >= 3
    assert total(aggregate, metrics.PROCESS_CPU) > 0


def test_series_that_the_configuration_no_longer_has_are_forgotten() -> None:
    config = Config(listeners=(), routes=(), pools=(Pool(name="web", backends=(Backend(name="a"),)),))
    aggregate = Aggregate()
    for pool, backend in [("web", "a"), ("web", "b"), ("old", "a")]:
        aggregate.add(0, [Sample(metrics.UPSTREAM_CONNECTS, (pool, backend, "ok"), [1])])
        aggregate.set(metrics.BACKEND_WEIGHT, (pool, backend), 1)
    for _ in aggregate.forget(Known(config, [("web", "b")])):
        pass
    assert aggregate.pools() == {"web"}
    shown = [series.labels for part in aggregate.series(metrics.UPSTREAM_CONNECTS) for series in part]
    assert shown == [("web", "a", "ok"), ("web", "b", "ok")]
    for _ in aggregate.forget(Known(config)):
        pass
    assert [series.labels for part in aggregate.series(metrics.BACKEND_WEIGHT) for series in part] == [("web", "a")]


@pytest.mark.parametrize("pools", [1, SLICE])
def test_forgetting_pauses_after_a_number_of_series_in_however_many_pools(pools: int) -> None:
    aggregate = Aggregate()
    for number in range(2 * SLICE):
        aggregate.set(metrics.BACKEND_WEIGHT, (f"p{number % pools}", f"b{number}"), 1)
    pauses = list(aggregate.forget(Known(Config(listeners=(), routes=(), pools=()))))
    assert len(pauses) == 2
    assert not aggregate.pools()


def test_the_next_process_gets_totals_but_no_gauges() -> None:
    before = Aggregate()
    before.add(0, [Sample(metrics.UPSTREAM_CONNECTS, ("web", "a", "ok"), [3])])
    before.set(metrics.BACKEND_WEIGHT, ("web", "a"), 1)
    read_process(before)
    after = Aggregate()
    after.add(1000, before.totals())
    assert total(after, metrics.UPSTREAM_CONNECTS, "web", "a", "ok") == 3
    assert {sample.family for sample in before.totals()} == {metrics.UPSTREAM_CONNECTS}


def test_the_series_of_a_backend_share_the_memory_of_their_labels() -> None:
    aggregate = Aggregate()
    sent = [Sample(metrics.UPSTREAM_CONNECTS, ("web", "10.0.0.1:80", result), [1]) for result in ("ok", "refused")]
    aggregate.add(0, msgpack.decode(msgpack.encode(sent), type=list[Sample]))
    [[first, second]] = aggregate.series(metrics.UPSTREAM_CONNECTS)
    assert first.labels[1] is second.labels[1]
