"""The gates of the benchmarks compare with the last release in the same run, whatever the machine."""

from dataclasses import replace

import pytest
from click.testing import CliRunner

from loadtest.benchmarks import command
from loadtest.benchmarks.limits import GATED, rulings
from loadtest.benchmarks.page import RESULTS
from loadtest.benchmarks.parts import PARTS
from loadtest.benchmarks.records import Record, Samples, read_record

RELEASE = "1.2.0"


def equal_to_the_release() -> dict[str, Record]:
    records = {}
    for part, measures in GATED.items():
        samples = Samples(facts={"failed": 0, "growth": 2, "earlier growth": 2})
        samples.beside_earlier = {key: {"balancer": [10] * 3, "earlier": [10] * 3} for key in measures}
        stored = read_record(RESULTS / f"{part}.json")
        earlier = f"{RELEASE} (compiled)"
        records[part] = replace(stored, earlier=earlier, rounds=PARTS[part].rounds, other_load=0, samples=samples)
    return records


def unmet(records: dict[str, Record]) -> list[str]:
    return [line for met, line in rulings(records, RELEASE) if not met]


@pytest.mark.parametrize(
    ("part", "key", "ours", "earlier", "met"),
    [
        ("cpu", "get64", [50, 100, 500], [50, 100, 500], True),  # a slow machine slows both
        ("cpu", "get64", [102] * 3, [100] * 3, True),
        ("cpu", "get64", [52, 104, 520], [50, 100, 500], False),
        ("cpu", "get64", [90, 110, 130], [100] * 3, True),  # the interval includes a tie
        ("cpu", "get64", [70] * 3, [100] * 3, True),
        ("cluster", "puts 1", [95] * 3, [100] * 3, False),
        ("cluster", "puts 1", [130] * 3, [100] * 3, True),
        ("large", "one pool memory", [104], [100], False),
        ("large", "one pool memory", [101], [100], True),
    ],
)
def test_a_gate_is_unmet_if_the_figure_is_clearly_worse(part, key, ours, earlier, met) -> None:
    records = equal_to_the_release()
    records[part].samples.beside_earlier[key] = {"balancer": ours, "earlier": earlier}
    assert len(unmet(records)) == (0 if met else 1)


def test_what_was_not_measured_reliably_beside_the_release_meets_no_gate() -> None:
    records = equal_to_the_release()
    records["usual"] = replace(records["usual"], earlier="1.1.0 (compiled)")
    del records["cpu"].samples.beside_earlier["get64"]
    records["udp"] = replace(records["udp"], other_load=0.9)
    assert unmet(records) == [
        "usual: not measured beside 1.2.0; repeat it with --earlier",
        "cpu: GET, 64 B: not measured",
        "udp: not measured reliably: other load on the machine",
    ]


@pytest.mark.parametrize("facts", [{"failed": 1}, {"growth": 3.5}])
def test_changes_may_neither_fail_a_request_nor_keep_more_memory(facts) -> None:
    records = equal_to_the_release()
    records["changes"].samples.facts.update(facts)
    (line,) = unmet(records)
    assert line.startswith("changes: ")


def test_the_release_is_no_competitor_on_the_page() -> None:
    samples = Samples({"puts": {"raft": [3], "etcd": [2], "earlier": [1]}}, {"earlier": 800})
    samples.set_earlier_aside("raft")
    assert (samples.rows, samples.facts) == ({"puts": {"raft": [3], "etcd": [2]}}, {})
    assert samples.beside_earlier == {"puts": {"balancer": [3], "earlier": [1]}}


def test_gates_without_the_release_are_refused_before_any_measurement() -> None:
    done = CliRunner().invoke(command.main, ["--gates"])
    assert done.exit_code == 2
    assert "with --earlier" in done.output
