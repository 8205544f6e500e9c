"""The results of the rows with a limited capacity, for the terminal."""

from collections.abc import Sequence
from statistics import median

from loadtest.harness.proxies import OURS
from loadtest.resilience.capacity.conditions import CONDITIONS, Condition, Figure
from loadtest.resilience.capacity.proxies import Proxy
from loadtest.resilience.capacity.run import Run
from loadtest.resilience.capacity.side_by_side import Results
from loadtest.resilience.capacity.verdicts import standing


def _cell(condition: Condition, runs: Sequence[Run]) -> str:
    if not runs:
        return "-"
    in_percent = condition.figure is Figure.CAPACITY
    values = [run.percent if in_percent else run.count for run in runs]
    text = f"{median(values):.0f}{' %' if in_percent else ''}"
    if round(min(values)) != round(max(values)):
        text += f" ({min(values):.0f} to {max(values):.0f})"
    return f"{text}, disturbed" if any(run.disturbed for run in runs) else text


def table(results: Results, proxies: Sequence[Proxy]) -> str:
    """The figures and the verdicts, as Markdown."""
    names = [proxy.name for proxy in proxies]
    others = [name for name in names if name != OURS] if OURS in names else []
    lines = [["Row", "Figure", *names, *(f"compared with {name}" for name in others)]]
    for condition in CONDITIONS:
        if row := results.get(condition.name):
            total = median(run.total for runs in row.values() for run in runs)
            figure = condition.figure.value + ("" if condition.figure is Figure.CAPACITY else f" of {total:,.0f}")
            cells = [_cell(condition, row.get(name, [])) for name in names]
            lines.append([condition.name, figure, *cells, *(standing(condition, row, OURS, name) for name in others)])
    head, *body = (f"| {' | '.join(line)} |" for line in lines)
    return "\n".join([head, "|" + "---|" * len(lines[0]), *body])
