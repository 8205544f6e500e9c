from balancer.config.model import Backend, Config, Listener, Pool, PoolAction, Route
from balancer.telemetry import metrics
from balancer.telemetry.registry import Known, Registry, Sample


def test_one_series_always_has_the_same_list_of_cells() -> None:
    registry = Registry()
    cells = registry.cells(metrics.RETRIES, "web", "reset")
    cells[0] += 1
    assert registry.cells(metrics.RETRIES, "web", "reset") is cells


def test_counters_report_differences_and_gauges_report_values() -> None:
    registry = Registry()
    counter = registry.cells(metrics.RETRIES, "web", "reset")
    gauge = registry.cells(metrics.DOWNSTREAM_CONNECTIONS, "web")
    counter[0], gauge[0] = 5, 5
    registry.changes()
    counter[0], gauge[0] = 7, 4
    assert registry.changes() == [
        Sample(metrics.RETRIES, ("web", "reset"), [2]),
        Sample(metrics.DOWNSTREAM_CONNECTIONS, ("web",), [4]),
    ]


def test_a_new_series_is_reported_once_although_it_is_zero() -> None:
    registry = Registry()
    registry.cells(metrics.RETRIES, "web", "reset")
    assert registry.changes() == [Sample(metrics.RETRIES, ("web", "reset"), [0])]
    assert registry.changes() == []


def test_a_reported_sample_does_not_change_afterwards() -> None:
    registry = Registry()
    cells = registry.cells(metrics.REQUESTS, "web", "all", "web")
    cells[2] = 1
    (sample,) = registry.changes()
    cells[2] = 100
    assert sample.values[2] == 1


def test_slices_report_each_series_once_and_have_a_limited_size() -> None:
    registry = Registry()
    for number in range(25):
        registry.cells(metrics.STALE_CONNECTIONS, f"pool{number}")[0] = number
    parts = list(registry.changes_in_slices(10))
    assert [len(part) for part in parts] == [10, 10, 5]
    assert {sample.labels[0]: sample.values[0] for part in parts for sample in part} == {
        f"pool{number}": number for number in range(25)
    }


def test_a_series_made_between_two_slices_is_in_the_next_report() -> None:
    registry = Registry()
    registry.cells(metrics.STALE_CONNECTIONS, "a")
    slices = registry.changes_in_slices(1)
    next(slices)
    registry.cells(metrics.STALE_CONNECTIONS, "b")[0] = 3
    assert list(slices) == []
    assert [sample.labels for sample in registry.changes()] == [("b",)]


# ---- what the configuration no longer has


CONFIG = Config(
    listeners=(Listener(name="in", bind=()),),
    routes=(Route(name="all", action=PoolAction(pool="web")),),
    pools=(Pool(name="web", backends=(Backend(name="a"), Backend(name="b"))),),
)
KNOWN = [
    (metrics.REQUESTS, ("in", "all", "web")),
    (metrics.REQUESTS, ("in", "-", "-")),
    (metrics.REQUEST_DURATION, ("all",)),
    (metrics.RETRIES, ("web", "reset")),
    (metrics.BACKEND_REQUESTS, ("web", "a")),
    (metrics.UPSTREAM_CONNECTS, ("web", "b", "ok")),
    (metrics.TERMINATIONS, ("in", "client", "done", "why")),
    (metrics.LIMIT_REJECTIONS, ("descriptors",)),
    (metrics.ACCESS_LOG_DROPPED, ()),
]
UNKNOWN = [
    (metrics.REQUESTS, ("out", "all", "web")),
    (metrics.REQUESTS, ("in", "gone", "web")),
    (metrics.REQUESTS, ("in", "all", "gone")),
    (metrics.REQUEST_DURATION, ("gone",)),
    (metrics.RETRIES, ("gone", "reset")),
    (metrics.BACKEND_REQUESTS, ("web", "c")),
    (metrics.BACKEND_REQUESTS, ("gone", "a")),
    (metrics.UPSTREAM_CONNECTS, ("web", "c", "ok")),
    (metrics.TERMINATIONS, ("out", "client", "done", "why")),
]


def forget(registry: Registry, known: Known) -> None:
    for _ in registry.forget(known):
        pass


def test_only_series_of_the_configuration_are_kept() -> None:
    known = Known(CONFIG)
    assert [row for row in KNOWN if not known.has(*row)] == []
    assert [row for row in UNKNOWN if known.has(*row)] == []


def test_a_removed_backend_with_work_under_way_keeps_its_series() -> None:
    known = Known(CONFIG, [("web", "c"), ("gone", "a")])
    assert known.has(metrics.BACKEND_REQUESTS, ("web", "c"))
    assert known.has(metrics.STALE_CONNECTIONS, ("gone",))
    assert not known.has(metrics.BACKEND_REQUESTS, ("web", "d"))


def test_a_forgotten_series_reports_its_last_change_and_then_nothing() -> None:
    registry = Registry()
    for row in KNOWN + UNKNOWN:
        registry.cells(row[0], *row[1])
    registry.changes()
    registry.cells(metrics.BACKEND_REQUESTS, "web", "c")[2] += 3
    forget(registry, Known(CONFIG))
    assert [(sample.family, sample.labels) for sample in registry.changes()] == [
        (metrics.BACKEND_REQUESTS, ("web", "c"))
    ]
    assert {(family, labels) for family, labels in registry._cells} == set(KNOWN)
    assert registry.changes() == []


def test_a_series_that_returns_before_its_last_report_keeps_its_cells() -> None:
    registry = Registry()
    cells = registry.cells(metrics.BACKEND_REQUESTS, "web", "c")
    registry.changes()
    forget(registry, Known(CONFIG))
    assert registry.cells(metrics.BACKEND_REQUESTS, "web", "c") is cells
    cells[2] = 1
    assert [sample.values[2] for sample in registry.changes()] == [1]
    assert registry.cells(metrics.BACKEND_REQUESTS, "web", "c") is cells


def test_a_forgotten_series_that_returns_counts_from_zero() -> None:
    registry = Registry()
    registry.cells(metrics.BACKEND_REQUESTS, "web", "c")[2] = 5
    forget(registry, Known(CONFIG))
    assert [sample.values[2] for sample in registry.changes()] == [5]
    registry.cells(metrics.BACKEND_REQUESTS, "web", "c")[2] = 2
    assert [sample.values[2] for sample in registry.changes()] == [2], "the sum of both is what came in all"


def test_a_series_forgotten_before_its_first_count_is_never_reported() -> None:
    registry = Registry()
    registry.cells(metrics.BACKEND_REQUESTS, "web", "c")
    forget(registry, Known(CONFIG))
    assert registry.changes() == []


def test_a_supervisor_gets_only_families_that_it_knows() -> None:
    registry = Registry([metrics.RETRIES])
    registry.cells(metrics.QUEUED, "web")[0] += 1
    registry.cells(metrics.RETRIES, "web", "reset")[0] += 1
    assert [sample.family for sample in registry.changes()] == [metrics.RETRIES]
