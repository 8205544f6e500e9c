"""The defaults for rules that guess, and the lines that bring back those of earlier releases."""

from balancer import __version__
from balancer.config.load import Loaded, load
from balancer.daemon.handover.former_defaults import advice, missing_lines
from tests.support.running.rows import failing

WITH_LIMIT, WITHOUT_LIMIT = "0.3.0.post20261227074617+g461462e6a0", "0.1.0.post20261226045625+g776e46a000"
SLOW_START, LATENCY, LIMIT = "slow_start: 30s", "outlier_detection: {latency: true}", "adaptive_concurrency: true"


def loaded(*keys: str, listener: str = "", backend: str = "a:1", pools: int = 1) -> Loaded:
    file = f'listeners: {{web: {{bind: "127.0.0.1:80", {listener}}}}}\n'
    file += "" if listener else "routes: [{name: all, pool: p0}]\n"
    file += "pools:\n" + "".join(f"  p{n}: {{backends: [{backend}], {', '.join(keys)}}}\n" for n in range(pools))
    return load(file.encode(), "f.yaml", {})


def test_the_file_decides_which_guesses_are_on() -> None:
    def check(row: tuple[tuple[str, ...], tuple[float | None, bool, bool]]) -> None:
        (pool,) = loaded(*row[0]).config.pools
        assert pool.outlier_detection is not None
        assert (pool.slow_start, pool.outlier_detection.latency, pool.finds_limit) == row[1]

    rows = [
        ((), (None, False, False)),
        (("strategy: least_connections",), (None, False, False)),
        (("strategy: adaptive",), (None, False, True)),
        (("strategy: adaptive", "adaptive_concurrency: false"), (None, False, False)),
        (("strategy: adaptive", "queue_timeout: off"), (None, False, False)),
        ((SLOW_START, LATENCY, LIMIT), (30.0, True, True)),
    ]
    assert failing(check, rows) == []


def test_a_pool_lacks_only_lines_that_it_does_not_decide_and_that_have_an_effect() -> None:
    rows = [
        (loaded(), [SLOW_START, LATENCY, LIMIT]),
        (loaded(SLOW_START, LATENCY, LIMIT), []),
        (loaded("slow_start: off", "outlier_detection: {latency: false}", "adaptive_concurrency: false"), []),
        (loaded("outlier_detection: off"), [SLOW_START, LIMIT]),
        (loaded("outlier_detection: {window: 5s}"), [SLOW_START, "latency: true", LIMIT]),
        (loaded("strategy: adaptive"), [SLOW_START, LATENCY]),
        (loaded("queue_timeout: off"), [SLOW_START, LATENCY]),
        (loaded(backend='{address: "a:1", max_connections: 4}'), [SLOW_START, LATENCY]),
        (loaded("health_check: /up"), [SLOW_START, LATENCY, LIMIT, "panic_threshold: 50%"]),
        (loaded("health_check: /up", "panic_threshold: auto"), [SLOW_START, LATENCY, LIMIT]),
        (loaded(listener="tcp: p0"), [SLOW_START, LATENCY]),
        (loaded(listener="udp: p0"), [SLOW_START, LATENCY]),
    ]
    assert [list(missing_lines(file)) for file, _ in rows] == [lines for _, lines in rows]


def test_the_lines_cause_no_warning() -> None:
    for listener in ("", "tcp: p0", "udp: p0"):
        assert loaded(*missing_lines(loaded(listener=listener)), listener=listener).warnings == []


def test_the_advice_has_what_the_replaced_version_had_on() -> None:
    lines = missing_lines(loaded("outlier_detection: {}", pools=2))
    both = ["slow_start: 30s  # pools p0, p1", "latency: true  # in outlier_detection of pools p0, p1"]
    assert advice(lines, WITH_LIMIT) == [*both, "adaptive_concurrency: true  # pools p0, p1"]
    assert advice(lines, WITHOUT_LIMIT) == advice(lines, "0.1.0") == both
    assert advice(lines, __version__) == []


def test_the_preview_had_only_another_panic_threshold() -> None:
    lines = missing_lines(loaded("health_check: /up"))
    assert advice(lines, "0.4.0.post20261230094315+gff1f140d00") == ["panic_threshold: 50%  # pool p0"]
    assert advice(lines, "0.5.0") == advice(lines, "0.5.0.post20270101000000+g0123456789") == []


def test_the_advice_for_many_pools_is_short() -> None:
    assert advice(missing_lines(loaded(pools=120)), WITH_LIMIT)[0].endswith(", p19 and 100 more")
