"""`balancer simulate` reads a load or a log, applies the changes, and prints the comparison."""

import gzip
import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from balancer.cli.main import main
from tests.support.running.rows import failing
from tests.support.samples.simulated_log import log_line

LOAD = "duration: 5s\nrate: 30\nbackends: [{name: fast, count: 2, time: 10ms}, {name: slow, time: 20ms}]\n"
LOG = "".join(log_line(number / 10, 10, backend="ab"[number % 2]) for number in range(60))
CONFIGURATION = """\
workers: 1
listeners: {web: {bind: "127.0.0.1:8080"}}
routes: [{name: all, pool: web}]
pools:
  web:
    strategy: weighted
    health_check: /healthz
    backends:
      - {name: a, address: "127.0.0.1:9001", weight: 3}
      - {name: b, address: "127.0.0.1:9002"}
      - {name: c, address: "127.0.0.1:9003"}
"""
FILES = {
    "load.yaml": LOAD.encode(),
    "access.log": LOG.encode(),
    "packed": gzip.compress(LOG.encode()),
    "wide.log": LOG.replace("\n", "\r\n").encode("utf-16"),
    "cut.gz": gzip.compress(LOG.encode())[:-20],
    "balancer.yaml": CONFIGURATION.encode(),
    "empty": b"",
    "combined.log": b'192.0.2.17 - - [20/Dec/2026:16:20:00 +0000] "GET / HTTP/1.1" 200 5120 "-" "curl/8.5.0"\n',
    "few-fields.log": b'{"time":"2026-12-01T00:00:01.000Z","total_ms":3}\n',
    "wrong.yaml": LOAD.replace("5s", "5").encode(),
    "huge.yaml": LOAD.replace("5s", "24h").encode(),
}


@pytest.fixture(autouse=True)
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name, content in FILES.items():
        (tmp_path / name).write_bytes(content)


def run(words: str) -> Result:
    return CliRunner().invoke(main, ["simulate", *words.split()], catch_exceptions=False)


def rows(words: str) -> dict[str, Any]:
    result = run(f"{words} --json")
    assert result.exit_code == 0, result.output
    return {row["name"]: row for row in json.loads(result.stdout)["rows"]}


def test_the_output_has_times_and_shares_and_a_plot_but_no_escape_sequences() -> None:
    times, shares, plot, _notes = (part.splitlines() for part in run("load.yaml").stdout.split("\n\n"))
    assert times[0].split() == ["requests", "p50", "p99", "p99.9", "errors", "in", "time", "attempts"]
    assert [line.split()[0] for line in times[1:]] == ["round_robin", "least_connections", "adaptive"]
    assert " ".join(times[1].split()[2:12]) == "10.0 ms 20.0 ms 20.0 ms 0 % 100 %"
    assert [line.split()[0] for line in shares[1:]] == ["fast-1", "fast-2", "slow"]
    assert plot[0].startswith("p99 over time, from 10.0 ms to 20.0 ms")
    assert "█" in plot[3]
    assert "\x1b" not in "".join((*times, *shares, *plot))


@pytest.mark.ci
def test_an_overload_is_shown_and_can_be_compared_with_the_limit_off() -> None:
    Path("crowd.yaml").write_text(
        "duration: 10s\nrate: 50\nrates: [{from: 1s, for: 9s, rate: 400}]\ndeadline: 300ms\n"
        "backends: [{name: app, count: 2, slots: 1, time: 20ms}]\n"
    )
    unlimited, limited = rows("crowd.yaml --strategy round_robin --adaptive-concurrency on").values()
    assert limited["limited_s"] > 0 == unlimited["limited_s"]
    assert limited["overload"]["missing_backends"] > 0
    assert unlimited["overload"] is None
    assert limited["in_time"] > unlimited["in_time"]
    assert "missing backends" in run("crowd.yaml --strategy adaptive").stdout
    assert [name for name, row in rows("crowd.yaml").items() if row["limited_s"]] == ["adaptive"]
    assert rows("crowd.yaml --strategy adaptive --adaptive-concurrency off")["adaptive"]["limited_s"] == 0
    assert "--max-connections off" in run("crowd.yaml --max-connections 1 --adaptive-concurrency on").output


def test_changes_are_compared_with_the_unchanged_pool() -> None:
    found = rows("load.yaml --strategy weighted --without slow --weight fast-1=3 --rate 2")
    before, after = found["unchanged round_robin"], found["weighted"]
    assert (before["p99_ms"], after["p99_ms"]) == (20, 10)
    assert after["shares"] == pytest.approx({"fast-1": 0.75, "fast-2": 0.25, "slow": 0}, abs=0.01)
    assert after["requests"] == pytest.approx(2 * before["requests"], rel=0.2)


def test_a_weight_that_the_strategy_ignores_causes_a_note() -> None:
    note = "note: the strategy first ignores all weights except 0."
    assert note in run("load.yaml --weight slow=3 --strategy first").stdout
    assert "ignores" not in run("load.yaml --weight slow=0 --strategy first").stdout
    assert "ignores" not in run("load.yaml --weight slow=3 --strategy weighted").stdout


def test_options_for_limits_and_hedging_and_deadlines_affect_the_simulation() -> None:
    assert rows("load.yaml --strategy random --without fast-* --max-connections 1")["random"]["p99_ms"] > 30
    hedged = rows("load.yaml --strategy random --hedge 15ms")["random"]
    assert hedged["attempts"] > hedged["requests"]
    late = rows("load.yaml --strategy round_robin --deadline 15ms")["round_robin"]
    assert (late["p99_ms"], late["in_time"]) == (None, pytest.approx(2 / 3, abs=0.01))


def test_the_first_row_shows_logged_values_and_the_next_uses_the_configured_settings() -> None:
    found = rows("access.log --config balancer.yaml")
    assert list(found) == ["logged", "weighted", "least_connections", "adaptive"]
    assert (found["logged"]["shares"]["a"], found["weighted"]["shares"]["a"]) == (0.5, 0.75)


def test_notes_name_what_the_simulation_cannot_know() -> None:
    output = run("access.log --config balancer.yaml").stdout
    assert "unknown, had 1" in output
    assert "note: the log shows no limit for 2 of 2 backends" in output
    assert "note: these backends are left out, because the log has no request to them: `c`." in output
    assert "note: these settings of the pool are not simulated: health_check." in output


def test_compressed_logs_and_logs_saved_on_windows_give_the_same_result() -> None:
    assert rows("packed") == rows("wide.log") == rows("access.log")


def test_names_in_a_log_are_shown_as_text() -> None:
    Path("odd.log").write_text(log_line(1, 10, backend="[red]\x1b[2J"), encoding="utf-8")
    assert "[red]?[2J" in run("odd.log").stdout


REFUSALS = {
    "missing": (1, "missing: cannot be read: No such file or directory"),
    "empty": (1, "the file is empty"),
    "cut.gz": (1, "the packed file is damaged or incomplete"),
    "balancer.yaml": (1, "this is a configuration; pass it with --config"),
    "combined.log": (1, "a log of nginx, but it has no durations ($request_time)"),
    "few-fields.log": (1, "line 1: Object missing required field `pool`"),
    "wrong.yaml": (1, "wrong.yaml:1:11: duration: `5` has no unit"),
    "huge.yaml": (1, "more than 2,000,000 requests would arrive"),
    "load.yaml --without fast": (1, "no backend has the name `fast`; the backends are `fast-1`, `fast-2`, `slow`"),
    "load.yaml --weight *=0": (1, "no backend is left"),
    "load.yaml --config balancer.yaml --pool api": (1, "there is no pool `api`; the configuration has `web`"),
    "load.yaml --config load.yaml": (1, "the configuration has errors"),
    "load.yaml --pool web": (2, "add --config FILE"),
    "load.yaml --weight 3": (2, "write, for example, app-1=2"),
    "load.yaml --max-connections 0": (2, "`0` is out of range"),
    "load.yaml --hedge 5": (2, "`5` has no unit"),
    "load.yaml --rate nan": (2, "is not a factor"),
}


def test_each_refusal_has_its_reason_and_exit_status() -> None:
    def check(words: str) -> None:
        result, (status, reason) = run(words), REFUSALS[words]
        assert (result.exit_code, result.stdout) == (status, "")
        assert reason in result.stderr

    assert failing(check, list(REFUSALS)) == []
