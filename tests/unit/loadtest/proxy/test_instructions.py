"""Tests of `python -m loadtest instructions`: errors, the load, and the comparison. One test uses a real valgrind."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from loadtest.harness.processes import RunError
from loadtest.harness.source_copies import copy_source
from loadtest.proxy.instructions.command import count, main, unmet
from loadtest.proxy.instructions.counted_worker import has_key
from loadtest.proxy.instructions.lockstep import CLIENTS, SCENARIOS, Backends, Load


def test_a_missing_valgrind_is_reported_with_its_package(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    result = CliRunner().invoke(main, ["--scenario", "get"])
    assert result.exit_code == 1
    assert "valgrind is not installed: apt-get install valgrind" in result.output


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (["--scenario", "get,put"], "'put' is not one of get, post, connect, tls, limited, http2_single, http2,"),
        (["--gates"], "add --against VERSION"),
        (["--profiles", "."], "name a new folder"),
    ],
)
def test_wrong_arguments_are_refused_before_anything_starts(arguments: list[str], problem: str) -> None:
    result = CliRunner().invoke(main, arguments)
    assert result.exit_code == 2
    assert problem in result.output


@pytest.mark.parametrize(
    "name", [name for name, each in SCENARIOS.items() if not (each.tls or each.streams or each.connects)]
)
def test_each_request_is_answered_before_the_next_is_sent(name: str) -> None:
    backends = Backends()
    load = Load(SCENARIOS[name], backends.ports[0], backends)  # with no balancer between them
    try:
        load.run(2 * CLIENTS)
    finally:
        load.close()
        backends.close()


def test_an_unknown_version_is_refused(tmp_path: Path) -> None:
    with pytest.raises(RunError, match="no-such-version"):
        copy_source("no-such-version", tmp_path / "source")


def test_the_features_of_a_version_are_found_by_their_keys(project: Path) -> None:
    assert [has_key(project, key) for key in ("http2", "rate_limits", "no_such_key")] == [True, True, False]


def test_one_percent_more_instructions_are_allowed() -> None:
    assert unmet({"get": 101.0, "post": 101.1, "tls": 99.0}, {"get": 100.0, "post": 100.0, "tls": 100.0}) == ["post"]


def test_a_measurement_that_only_one_version_has_is_not_compared() -> None:
    assert unmet({"get": 100.0, "http2": 500.0}, {"get": 100.0}) == []


def test_a_rate_limit_may_cost_three_percent() -> None:
    assert unmet({"limited": 103.0}, {"limited": 100.0}) == []
    assert unmet({"limited": 103.1}, {"limited": 100.0}) == ["limited"]


@pytest.mark.full
@pytest.mark.real_part("valgrind", "openssl")
@pytest.mark.timeout(600)
def test_a_real_worker_is_counted(tmp_path: Path, project: Path) -> None:
    assert count(str(project), ["get"], tmp_path / "run")["get"] > 0


def test_tracing_may_cost_two_percent() -> None:
    assert [unmet({"traced": count}, {"traced": 100.0}) for count in (102.0, 102.1)] == [[], ["traced"]]
