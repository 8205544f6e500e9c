"""The comparison of the consensus engines: its gates, its report, and the configuration of its clusters."""

from pathlib import Path

import click
import pytest
import yaml

from loadtest.cluster.engines import fail_over_report, package_of, problems, puts_report
from loadtest.cluster.trio import ours


def test_the_comparison_reports_each_gate_that_paxos_misses() -> None:
    enough, few = {"raft": [1000, 2000], "paxos": [910, 1820]}, {"raft": [1000, 2000], "paxos": [890, 1780]}
    soon, late = {"raft": [0.1, 0.1, 0.1], "paxos": [0.29, 0.29, 9.0]}, {"raft": [0.1, 0.1], "paxos": [0.31, 0.31]}
    assert problems({1: enough, 16: enough}, soon) == []
    assert [each.partition(":")[0] for each in problems({1: enough, 16: few}, late)] == [
        "puts with 16 connections",
        "fail-over",
    ]


def test_the_report_compares_paxos_with_raft_and_raft_with_its_earlier_version() -> None:
    samples = {"raft": [2.0, 4.0], "paxos": [1.0, 2.0], "earlier": [1.0, 2.0]}
    assert puts_report(16, samples).splitlines()[1:] == [
        "  paxos / raft: 0.50 x (95 %: 0.50 to 0.50)",
        "  raft / earlier: 2.00 x (95 %: 2.00 to 2.00)",
    ]
    assert fail_over_report(samples).splitlines()[-2:] == ["  paxos - raft: -1.500", "  raft - earlier: +1.500"]


@pytest.mark.parametrize("engine", ["paxos", None])
def test_a_configuration_names_an_engine_only_if_one_is_chosen(engine: str | None, tmp_path: Path) -> None:
    """Earlier versions do not know the key."""
    for member in ours(tmp_path, engine=engine).members:
        written = yaml.safe_load((member.folder / "balancer.yaml").read_text())
        assert written["coordination"]["embedded"].get("engine") == engine


def test_a_folder_without_the_package_is_refused_as_the_earlier_version(tmp_path: Path) -> None:
    """Otherwise Python would find today's package, and the command would compare it with itself."""
    with pytest.raises(click.BadParameter, match="name a commit, a checkout, or a folder with the installed package"):
        package_of(str(tmp_path), tmp_path)
