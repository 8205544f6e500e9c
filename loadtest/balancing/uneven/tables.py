"""The results as Markdown, for the terminal."""

from collections.abc import Iterable, Sequence
from typing import Final

from loadtest.balancing.uneven.gates import Ruling
from loadtest.balancing.uneven.results import Results, Rounds, estimate, highest_busy
from loadtest.balancing.uneven.saturation import SATURATED
from loadtest.balancing.uneven.workloads import WORKLOADS
from loadtest.harness.report import shown
from loadtest.harness.statistics import Estimate

FIGURE_NAMES: Final = {
    "in_time": "in time",
    "failed_in_fault": "errors after the first second",
    "p50": "p50",
    "p90": "p90",
    "p99": "p99",
    "p999": "p99.9",
}


def host_lines(results: Results) -> str:
    """The machine, the versions, and how exact the client was."""
    runs = [one for found in results.runs.values() for rounds in found.values() for one in rounds.values()]
    lines = [f"- {name}: {text}" for name, text in results.host.items()]
    lines.append(f"- Runs: {len(runs)} count, and {results.refused} were refused because they were disturbed.")
    if runs:
        late = max(figures.late_p99 for figures in runs)
        lines.append(f"- Client: in each run that counts, it sent 99 % of the requests at most {late:.1f} ms late.")
    return "\n".join(lines)


def gate_table(rulings: Iterable[Ruling]) -> str:
    """One row for each gate."""
    rows = []
    for ruling in rulings:
        gate = ruling.gate
        what = f"{FIGURE_NAMES[gate.figure]} of `{gate.contestant}`"
        if ruling.base is None:
            measured, unit = _bounded(ruling.measured, 3, 100.0), "%"
        else:
            measured, unit = shown(ruling.measured, 2), "x"
            what += f", to `{ruling.base}`" if gate.base == ruling.base else f", to {gate.base} (`{ruling.base}`)"
            what += f" in {gate.base_workload}" if gate.base_workload else ""
        limit = f"{'at least' if gate.figure == 'in_time' else 'at most'} {gate.limit:g} {unit}"
        verdict = ("met" if ruling.met else "**missed**") + ("" if ruling.certain else " (too few requests or rounds)")
        floor = "" if ruling.floor is None else f"{ruling.floor:.2f}"
        rows.append((gate.workload, what, limit, measured, floor, verdict))
    return _table(("Workload", "Figure", "Goal", "Measured", "Work alone", "Result"), rows)


def workload_tables(results: Results) -> str:
    """A heading and a table for each workload."""
    parts = []
    for name in results.workloads():
        contestants = results.contestants(name)
        rows = [_row(contestant, rounds) for contestant, rounds in contestants.items()]
        some = max(contestants.values(), key=len)
        work = [f"{estimate(some, figure).value:,.1f}" for figure in ("work_p99", "work_p999")]
        rows.append(("the work alone", "", "", "", "", *work, "", ""))
        times = ("p50, ms", "p90, ms", "p99, ms", "p99.9, ms")
        heads = ("Contestant", "Requests", "In time, %", *times, "Attempts", "Busy, %")
        parts.append(f"### {name}: {WORKLOADS[name].title}\n\n{_table(heads, rows)}")
    return "\n\n".join(parts)


def _row(contestant: str, rounds: Rounds) -> tuple[str, ...]:
    return (
        f"`{contestant}`",
        f"{sum(figures.requests for figures in rounds.values()):,}",
        _bounded(estimate(rounds, "in_time"), 2, 100.0),
        *(_latency(rounds, figure) for figure in ("p50", "p90", "p99", "p999")),
        f"{estimate(rounds, 'attempts').value:.3f}",
        _busy(rounds),
    )


def _busy(rounds: Rounds) -> str:
    busy = highest_busy(rounds)
    return "" if busy is None else f"{busy:.0f}{' (saturated)' if busy >= SATURATED else ''}"


def has_failed(rounds: Rounds, figure: str) -> bool:
    """True if the request at this percentile has failed in some round. The percentile then has no time."""
    return any(getattr(figures, figure) >= figures.deadline for figures in rounds.values())


def _latency(rounds: Rounds, figure: str) -> str:
    return "failed" if has_failed(rounds, figure) else _bounded(estimate(rounds, figure), 1, float("inf"))


def _bounded(found: Estimate, digits: int, highest: float) -> str:
    """An interval of few rounds can include impossible values. They are cut off."""
    if found.low == found.high:
        return f"{found.value:,.{digits}f}"
    return shown(Estimate(found.value, max(found.low, 0.0), min(found.high, highest)), digits)


def _table(heads: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    widths = [max(map(len, column)) for column in zip(heads, *rows, strict=True)]
    lines = [heads, ["-" * width for width in widths], *rows]
    return "\n".join(f"| {' | '.join(map(str.ljust, line, widths, strict=False))} |" for line in lines)
