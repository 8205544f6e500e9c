"""The page of benchmarks: it shows the stored results, and judges them by their intervals."""

from copy import deepcopy
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import pytest
from click.testing import CliRunner

from balancer.telemetry.exposition import Selection, pieces
from balancer.telemetry.metrics import FAMILIES
from loadtest.benchmarks import command, rows
from loadtest.benchmarks.comparisons import Comparison, Measure, number
from loadtest.benchmarks.page import PAGE, PROJECT, RESULTS, doubts, page, published_files, with_headlines
from loadtest.benchmarks.parts import PARTS, Order
from loadtest.benchmarks.records import Record, Samples, read_record
from loadtest.harness.processes import RunError
from loadtest.micro.scrape import busy_balancer
from loadtest.resilience.busy_site import run as busy_site
from loadtest.resilience.busy_site import slow_visitors
from loadtest.resilience.capacity import side_by_side
from loadtest.resilience.capacity.run import Run
from loadtest.resilience.steady.scenarios import SCENARIOS

TIME, RATE, FAILED = Measure("", "ms"), Measure("", "per s", more_is_better=True), Measure("", "%", margin=0.5)
INVENTED = {
    "usual": Samples({key: {"balancer": [90], "nginx": [100], "haproxy": [120]} for key in rows.USUAL}),
    "large": Samples({key: {"balancer": [1] * 3, "haproxy": [0.25] * 3} for key in rows.LARGE}, {"pools": 1000}),
    "slow": Samples(
        {
            f"{transfer} {figure}": {name: [count] for name in slow_visitors.CONTESTANTS}
            for transfer in slow_visitors.TRANSFERS
            for figure, count in (("complete", 2), ("pages", 20))
        },
        {"seconds": 12},
    ),
    "settings": Samples({key: {"balancer": [2] * 3, "nginx": [9] * 3, "haproxy": [8] * 3} for key in rows.SETTINGS}),
    "busy": Samples(
        {
            f"{busy_site.OVERLOADS[0]} {figure}": {name: [value] for name in busy_site.CONTESTANTS}
            for figure, value in (("pages", 1200), ("median", 2))
        },
        {"seconds": 300, "possible": 2400},
    ),
    "features": Samples({"bare": {"balancer": [40_000]}, "cors": {"balancer": [50_000]}}),
}


def reliable(name: str) -> Record:
    """The stored or invented record, as if it had its usual rounds on a quiet machine."""
    if name in INVENTED:
        return replace(reliable("cpu"), rounds=PARTS[name].rounds, samples=deepcopy(INVENTED[name]))
    record, samples = read_record(RESULTS / f"{name}.json"), Samples()
    for key, row in record.samples.rows.items():
        for contestant, values in row.items():
            samples.add(key, contestant, *(values[0] * (1 + turn / 100) for turn in range(PARTS[name].rounds)))
    samples.facts = record.samples.facts | {"disturbed": 0}
    return replace(record, rounds=PARTS[name].rounds, other_load=0.0, samples=samples)


def test_the_page_the_plots_and_the_readme_show_the_stored_results() -> None:
    files = published_files(RESULTS)
    stale = [name for name, text in files.items() if (PROJECT / name).read_text(encoding="utf-8") != text]
    assert stale == [], "run python -m loadtest benchmarks --stored"
    assert all(len(ElementTree.fromstring(text)) for name, text in files.items() if name.endswith(".svg"))


def test_the_page_shows_the_pages_of_a_busy_site_as_a_share_of_the_possible_ones() -> None:
    text = page({name: reliable(name) for name in PARTS})
    assert "| 1.5 times the capacity, visitors wait 10 s | 1,200 (50 %), 2.0 s |" in text


def test_the_page_has_a_row_for_each_fault() -> None:
    assert set(rows.FAULTS) == {one.name for one in SCENARIOS}


@pytest.mark.parametrize(
    ("measure", "ours", "best", "verdict"),
    [
        (TIME, [10, 20, 30], [20, 41, 59], "better"),  # only pairs of the same round show it
        (TIME, [20, 41, 59], [10, 20, 30], "worse"),
        (TIME, [10, 30, 20], [20, 20, 30], "undecided"),
        (TIME, [95, 100, 105], [100, 100, 100], "equal"),
        (TIME, [100, 110, 120], [100, 100, 100], "undecided"),  # only the upper end is outside
        (TIME, [100, 100, 100], [100, 110, 120], "undecided"),
        (TIME, [102, 102, 102], [100, 100, 100], "equal"),
        (TIME, [10, 10], [20, 20], "undecided"),
        (RATE, [10, 20, 30], [20, 41, 59], "worse"),
        (FAILED, [0, 0, 0], [0, 0, 0], "equal"),
        (FAILED, [0.4, 0.4, 0.4], [0, 0, 0], "undecided"),
        (FAILED, [29, 30, 31], [30, 30, 30], "equal"),
        (FAILED, [20, 30, 40], [30, 30, 30], "undecided"),
        (FAILED, [1, 1.1, 1], [0, 0, 0], "worse"),
    ],
)
def test_a_verdict_needs_a_clear_difference_to_the_best_peer(
    measure: Measure, ours: list[float], best: list[float], verdict: str
) -> None:
    poor = [1.0 if measure.more_is_better else 1000.0] * len(ours)
    assert (
        Comparison(measure, {"ours": ours, "poor": poor, "best": best}, "ours", ["poor", "best"]).verdict() == verdict
    )


def test_numbers_have_three_digits() -> None:
    assert [number(value) for value in (0, 0.034, 1.5, 10, 41.66, 100, 2108.4)] == [
        *("0", "0.034", "1.5", "10", "41.7", "100", "2,108")
    ]


def test_a_loss_reaches_the_table_the_summary_and_the_readme() -> None:
    records = {name: reliable(name) for name in PARTS}
    records["uneven"].samples.rows.clear()
    records["retries"].samples.rows.clear()
    records["overload"].samples.rows["w7 failed"] = {"adaptive": [58, 58, 58], "envoy-concurrency": [58, 58, 58]}
    records["uneven"].samples.rows["w1 failed"] = {"adaptive": [4, 4, 4], "haproxy-leastconn": [1, 1, 1]}
    records["settings"].samples.rows["hangs tuned"] = {"balancer": [4, 4, 4], "haproxy": [1, 1, 1]}
    text, readme = page(records), with_headlines("a\n<!-- benchmarks -->\nold\n<!-- /benchmarks -->\nb", records)
    assert "| 4 | - | 1 | - | **worse** |" in text
    assert "(#uneven-backends) | 0 | 1 | 1 | 0 | 7 |" in text
    assert "unreliable" not in text.lower()
    assert "health checks, retries | 4 % failed | 1 % failed (HAProxy) |\n" in readme
    assert "\nold\n" not in readme
    assert readme.endswith("\n<!-- /benchmarks -->\nb")


@pytest.mark.parametrize(("ours", "factor", "verdict"), [(50, "0.50", "better"), (200, "2.00", "**worse**")])
def test_each_row_of_the_part_cpu_is_shown_as_it_was_measured(ours: int, factor: str, verdict: str) -> None:
    records = {name: reliable(name) for name in PARTS}
    records["cpu"] = replace(records["cpu"], peers={"nginx": "1.2.3", "haproxy": "4.5.6"})
    for key in rows.CPU | rows.IDLE | rows.BURST:
        records["cpu"].samples.rows[key] = {"balancer": [ours] * 3, "nginx": [300] * 3, "haproxy": [100] * 3}
    text = page(records)
    for measure in (rows.CPU | rows.BURST).values():
        assert f"| {measure.title} | {ours} | 300 | 100 | {factor} [{factor} - {factor}] | {verdict} |" in text
    assert f"| Connection of HTTP/1.1 with TLS | {ours} | 300 | 100 |" in text
    assert "nginx 1.2.3, HAProxy 4.5.6" in text


def test_the_worst_row_of_each_subject_has_the_largest_ratio() -> None:
    records = {name: reliable(name) for name in PARTS}
    records["udp"].samples.rows["query"] = {"balancer": [5000] * 3, "nginx": [100] * 3}
    records["faults"].samples.rows.clear()
    records["faults"].samples.rows["killed"] = {"balancer": [3] * 3, "nginx": [0.1] * 3}
    records["faults"].samples.rows["slow"] = {"balancer": [90] * 3, "nginx": [45] * 3}
    records["faults"].samples.rows["reset"] = {"balancer": [0, 0.05, 0.05], "nginx": [0] * 3}
    records["large"].samples.rows["reload"] = {"balancer": [70] * 3, "haproxy": [1] * 3}
    records["cpu"].samples.rows["idle"] = {"balancer": [60] * 3, "nginx": [1] * 3}
    records["cluster"].samples.rows["locks"] = {"raft": [1] * 3, "paxos": [1] * 3, "etcd": [40] * 3}
    text = page(records)
    assert "Failed requests: One backend is killed | 3 % | 0.1 % (nginx) | 30 |" in text
    assert "large site: A reload of one backend | 70 ms | 1 ms (HAProxy) | 70 |" in text
    assert "Memory: Connection of HTTP/1.1 | 60 B | 1 B (nginx) | 60 |" in text
    assert "cluster: Handovers of a lock among 8 clients | 1 per s | 40 per s (etcd) | 40 |" in text
    assert "Queries, each from a new port (UDP) | 5,000 µs | 100 µs (nginx) | 50 |" in text
    records["faults"].samples.rows["slow"]["nginx"] = [0] * 3
    assert "Failed requests: One is 30 times slower, least connections | 90 % | 0 % (nginx) | - |" in page(records)


@pytest.mark.parametrize("ours", [[1, 1, 1], [0, 9, 0]], ids=["equal", "undecided"])
def test_the_readme_calls_a_row_without_a_winner_about_equal(ours: list[float]) -> None:
    records = {name: reliable(name) for name in PARTS}
    records["settings"].samples.rows["hangs tuned"] = {"balancer": ours, "haproxy": [1, 1, 1]}
    readme = with_headlines("<!-- benchmarks -->\n<!-- /benchmarks -->", records)
    assert "| about equal: 1 % failed (HAProxy) |\n" in readme


def test_the_readme_has_only_reliable_rows_and_the_page_names_the_version_of_each() -> None:
    records, marks = {name: reliable(name) for name in PARTS}, "<!-- benchmarks -->\n<!-- /benchmarks -->"
    records["settings"] = replace(records["settings"], balancer="9.9.9 (compiled)")
    readme = with_headlines(marks, records)
    assert readme.count("\n| ") == 1 + 6
    assert page(records).count("| 9.9.9 |") == 2
    later = replace(records["settings"], balancer="9.9.9.post20270101210122+gf088866dc9 (compiled)")
    assert page(records | {"settings": later}).count("| after 9.9.9 |") == 2
    assert "hangs" not in with_headlines(marks, records | {"settings": replace(records["settings"], rounds=1)})
    assert "No part" in with_headlines(marks, {})


def test_the_page_names_the_method_of_each_stored_result() -> None:
    records = {name: reliable(name) for name in PARTS}
    records["usual"].samples.in_slices = True
    text = page(records)
    assert "In the part `usual`, the proxies take turns" in text
    assert "In the parts `cpu`, `http3`, `udp`, the stored CPU times come from whole runs" in text
    for record in records.values():
        record.samples.in_slices = True
    assert "whole runs" not in page(records)


def test_a_ratio_is_the_quotient_of_the_values_beside_it() -> None:
    records = {name: reliable(name) for name in PARTS}
    records["large"].samples.rows["scrape"] = {"balancer": [10, 10, 80], "haproxy": [1, 8, 8]}
    assert "| A scrape (ms) | 20 | 4 | 5 |" in page(records)


def test_a_failure_in_one_round_is_not_shown_as_zero() -> None:
    records = {name: reliable(name) for name in PARTS}
    records["faults"].samples.rows["killed"] = {"balancer": [0, 0, 0.06], "nginx": [0, 0, 0]}
    assert "| One backend is killed | 0.02 | 0 | - | undecided |" in page(records)


def test_a_row_without_rounds_stays_in_its_table() -> None:
    records = {name: reliable(name) for name in PARTS}
    records["capacity"].samples.rows.clear()
    assert "| A rolling restart (% failed) | - | - | - | no result |" in page(records)


def test_noise_is_no_figure() -> None:
    records = {name: reliable(name) for name in PARTS}
    records["latency"].samples.rows["p99"] = {"balancer": [900] * 3, "nginx": [-5, 10, 20], "haproxy": [50] * 3}
    assert "| Added to p99 | noise | noise | noise | undecided |" in page(records)


def test_a_peer_that_fell_behind_the_load_is_left_out_but_the_balancer_is_not() -> None:
    records = {name: reliable(name) for name in PARTS}
    row = {"adaptive": [3000] * 3, "nginx-least-conn": [10] * 3, "envoy-full-scan": [18, 3800, 3000]}
    records["uneven"].samples.rows.update({"equal p50": row, "equal p99": row})
    assert "Equal backends (p99, ms) | 3,000 | 10 | - | - | **worse** |" in page(records)


def test_the_usual_site_comes_first_and_features_stand_beside_the_bare_route() -> None:
    records = {name: reliable(name) for name in PARTS}
    text, readme = page(records), with_headlines("<!-- benchmarks -->\n<!-- /benchmarks -->", records)
    assert text.index("a usual site, HTTP/1.1") < text.index("one bare route")
    assert "| HTTP/2 and gzip | 90 | 100 | 120 | 0.90" in text
    assert "| CORS | 50 | 1.25 |" in text
    assert "--:|\n| Requests per second on one core: a usual site" in readme
    assert "competitors tuned | 11,100 | 10,000 (nginx) |" in readme


def test_the_locks_beside_zookeeper_have_a_table_of_their_own() -> None:
    records = {name: reliable(name) for name in PARTS}
    records["cluster"].samples.rows["kazoo locks"] = {"balancer": [50] * 3, "zookeeper": [100] * 3}
    assert "among 8 sessions | 50 | 100 | 0.50 [0.50 - 0.50] | **worse** |" in page(records)
    records["cluster"].samples.rows["blocking locks"] = {"balancer": [200] * 3, "zookeeper": [100] * 3}
    assert "beside kazoo at ZooKeeper | 200 | 100 | 2.00" in page(records)


def test_the_page_marks_unreliable_parts() -> None:
    records = {name: reliable(name) for name in PARTS}
    records["cpu"] = replace(records["cpu"], rounds=2, other_load=0.9)
    records["uneven"].samples.facts.update(runs=10, disturbed=2)
    assert doubts("cpu", records["cpu"]) == ["too few rounds", "other load on the machine"]
    assert "unreliable:** `cpu`, `uneven`." in page(records)
    assert "2 of 10 runs disturbed. **Unreliable: many disturbed runs.**" in page(records)


def test_http3_is_judged_beside_the_best_peer() -> None:
    records = {name: reliable(name) for name in PARTS}
    records["http3"].samples.rows["get64"] = {"balancer": [50] * 3, "caddy": [100] * 3, "nginx": [1] * 3}
    assert "| GET, 64 B | 50 | 100 | 1 | 50.00 [50.00 - 50.00] | **worse** |" in page(records)
    assert "GET, 64 B (HTTP/3) | 50 µs | 1 µs (nginx) | 50 |" in page(records)


def test_the_page_compares_the_costs_of_a_change() -> None:
    records = {name: reliable(name) for name in PARTS}
    records["changes"].samples.rows["change"] = {"few": [2] * 3, "many": [8] * 3}
    assert "2 ms of CPU time with 10 pools, and 8 ms with 1,000 pools: 4.00 [" in page(records)


def test_an_idle_share_of_a_large_site_has_no_ratio() -> None:
    records = {name: reliable(name) for name in PARTS}
    assert "| A scrape (ms) | 1 | 0.25 | 4 |" in page(records)
    assert "| Idle (% of a core) | 1 | 0.25 | - |" in page(records)


def test_a_failed_part_loses_no_other_part_and_a_quick_run_publishes_nothing(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def fail(_order: Order) -> Samples:
        raise RunError("no answer")

    measured = Samples({"round_robin": {"two workers": [10.0], "two daemons": [7.0]}})
    monkeypatch.setitem(PARTS, "latency", replace(PARTS["latency"], measure=fail, peers=()))
    monkeypatch.setitem(PARTS, "workers", replace(PARTS["workers"], measure=lambda _order: measured))
    monkeypatch.setattr(command, "_TOOLS", ())
    monkeypatch.setattr(command, "_LOOK_SECONDS", 0.01)
    monkeypatch.setattr(command, "_circumstances", lambda *_: reliable("cpu"))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    before = published_files(RESULTS)
    arguments = ["--quick", "--part", "latency", "--part", "workers", "--balancer", "true"]
    done = CliRunner().invoke(command.main, arguments)
    assert done.exit_code == 1
    assert "repeat with --part latency\n" in done.output
    assert "1.40 with `round_robin`" in next(tmp_path.glob(f"*/{PAGE}")).read_text(encoding="utf-8")
    assert published_files(RESULTS) == before
    assert (PROJECT / PAGE).read_text(encoding="utf-8") == before[PAGE]


def test_the_scraped_balancer_has_every_metric_of_a_backend() -> None:
    text = b"".join(pieces(busy_balancer(2, pools=1), Selection())).decode()
    of_backends = [name for name, family in FAMILIES.items() if family.labels[:2] == ("pool", "backend")]
    assert [name for name in of_backends if f"\n{name}" not in text] == []


def test_a_row_loses_the_round_in_which_a_run_was_disturbed(monkeypatch: pytest.MonkeyPatch) -> None:
    row = {"balancer": [Run(1, 100), Run(2, 100)], "nginx": [Run(50, 100, lag=1.0), Run(3, 100)]}
    monkeypatch.setattr(side_by_side, "run_all", lambda conditions, *_: {one.name: row for one in conditions})
    samples = PARTS["capacity"].measure(Order(("balancer",), {}, rounds=2, quick=False))
    assert samples.rows["bad_record"] == {"balancer": [2], "nginx": [3]}


@pytest.mark.parametrize(("page_bytes", "best"), [(1050, "haproxy"), (1200, "nginx")])
def test_a_peer_with_much_larger_pages_does_not_decide_a_row_with_gzip(page_bytes: int, best: str) -> None:
    row = {"balancer": [90.0], "nginx": [100.0], "haproxy": [60.0]}
    samples = Samples({"http1": row, "http1 gzip": row}, {"balancer": 1000, "nginx": 1000, "haproxy": page_bytes})
    found = rows.compared(replace(reliable("usual"), samples=samples), rows.USUAL)
    assert (found["http1"].best_peer, found["http1 gzip"].best_peer) == ("haproxy", best)
