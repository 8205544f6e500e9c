"""The output of `balancer simulate`: a table of times, a table of shares and a plot, or one JSON object."""

import math
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final

import msgspec
from rich.table import Table
from rich.text import Text

from balancer.cli.terminal import print_table, printable, table_console
from balancer.diagnosis.simulation.comparison import Comparison, Row
from balancer.diagnosis.simulation.logged_scenario import LoggedBackend
from balancer.diagnosis.simulation.result import Result

PERCENTILES: Final = {"p50": 0.5, "p99": 0.99, "p99.9": 0.999}
BACKENDS_SHOWN: Final = 20  # more lines would push the times off the screen
PLOT_WIDTH, PLOT_WIDTH_MIN, PLOT_HEIGHT = 60, 10, 3
_LEVELS, _ASCII_LEVELS = " ▁▂▃▄▅▆▇█", " ...::::#"
_LOST: Final = "x"
_MILLISECONDS: Final = 1000
_LONG_UNITS: Final = ((7200, 3600, "h"), (300, 60, "min"), (10, 1, "s"))  # threshold, seconds per unit, name


def as_object(comparison: Comparison, rows: Sequence[Row]) -> str:
    """Return the results as JSON. docs/how-to/simulate.md describes the fields. An infinite time becomes null."""
    results = [
        {
            "name": name,
            "requests": result.requests,
            **{f"{key}_ms": round(result.percentile(share) * _MILLISECONDS, 3) for key, share in PERCENTILES.items()},
            "errors": result.errors,
            "in_time": result.in_time,
            "attempts": result.attempts,
            "limited_s": round(result.limited_s, 3),
            "overload": _overload(result),
            "shares": {backend.name: _share(result, backend.name) for backend in comparison.pool.backends},
        }
        for name, result in rows
    ]
    backends = {
        name: {"most_at_once": backend.most, "slots": backend.capacity and backend.capacity.slots}
        for name, backend in comparison.logged.items()
    }
    return msgspec.json.encode({"rows": results, "backends": backends, "notes": comparison.notes}).decode()


def print_comparison(comparison: Comparison, rows: Sequence[Row]) -> None:
    console = table_console()
    for table in (_times(rows), _shares(comparison, rows)):
        print_table(console, table)
        console.print()
    if any(row.result.limited_s for row in rows):
        print_table(console, _overloads(rows))
        console.print()
    indent = max(len(row.name) for row in rows) + 2
    width = max(min(PLOT_WIDTH, console.width - indent), PLOT_WIDTH_MIN)
    for line in _plot(rows, indent, width, _ASCII_LEVELS if console.options.ascii_only else _LEVELS):
        line.rstrip()
        console.print(line, soft_wrap=True)
    if comparison.notes:
        console.print()
    for note in comparison.notes:
        console.print(Text(f"note: {printable(note)}."), soft_wrap=True)


def _table(first: str, headings: Sequence[str]) -> Table:
    table = Table(box=None, pad_edge=False)
    table.add_column(first)
    for heading in headings:
        table.add_column(heading, justify="right")
    return table


def _times(rows: Sequence[Row]) -> Table:
    table = _table("", ["requests", *PERCENTILES, "errors", "in time", "attempts"])
    for name, result in rows:
        times = (_time(result.percentile(share)) if result.seconds else "-" for share in PERCENTILES.values())
        shares = _percent(result.errors), _percent(result.in_time)
        table.add_row(name, f"{result.requests:,}", *times, *shares, f"{result.attempts:,}")
    return table


def _overload(result: Result) -> dict[str, object] | None:
    worst = result.overload
    if worst is None:
        return None
    return {
        "limit": worst.limit,
        "served_per_second": round(worst.served, 1),
        "offered_per_second": round(worst.offered, 1),
        "missing_backends": worst.missing_backends,
        "one_client": worst.one_client,
    }


def _overloads(rows: Sequence[Row]) -> Table:
    """Return the table of the rows in which the adaptive limit was on, with the figures of their worst moment."""
    table = _table("overload", ["limited for", "limit", "offered/s", "served/s", "missing backends"])
    for name, result in rows:
        worst = result.overload
        if worst is not None and worst.served:
            figures = (worst.limit, worst.offered, worst.served, worst.missing_backends)
            table.add_row(name, f"{result.limited_s:,.1f} s", *(f"{each:,.0f}" for each in figures))
        elif result.limited_s:
            table.add_row(name, f"{result.limited_s:,.1f} s", *"----")
    return table


def _shares(comparison: Comparison, rows: Sequence[Row]) -> Table:
    """Return the table of shares.

    For a large pool, it shows only the backends whose shares differ most between results.
    """
    shares = {backend.name: [_share(row.result, backend.name) for row in rows] for backend in comparison.pool.backends}
    shown = set(sorted(shares, key=lambda name: min(shares[name]) - max(shares[name]))[:BACKENDS_SHOWN])
    table = _table("share of", [*(row.name for row in rows), *(["capacity in the log"] if comparison.logged else [])])
    for name in filter(shown.__contains__, shares):
        logged = [_capacity(comparison.logged[name])] if comparison.logged else []
        table.add_row(Text(printable(name)), *map(_percent, shares[name]), *logged)
    if len(shares) > len(shown):
        rest = (sum(shares[name][place] for name in shares.keys() - shown) for place in range(len(rows)))
        table.add_row(f"{len(shares) - len(shown):,} others", *map(_percent, rest))
    return table


def _share(result: Result, backend: str) -> float:
    return result.served[backend] / max(result.requests, 1)


def _capacity(backend: LoggedBackend) -> str:
    return f"unknown, had {backend.most:,}" if backend.capacity is None else f"{backend.capacity.slots:,} at once"


def _time(seconds: float) -> str:
    if seconds == math.inf:
        return "too late"
    for least, length, unit in _LONG_UNITS:
        if seconds >= least:
            return f"{seconds / length:.1f} {unit}"
    return f"{seconds * _MILLISECONDS:,.{1 if seconds < 0.1 else 0}f} ms"


def _percent(share: float) -> str:
    """Format a share. The result is 0 % or 100 % only if that is exact, so rounding never hides a few requests."""
    if share in (0.0, 1.0):
        return f"{share * 100:.0f} %"
    return f"{min(max(share * 100, 0.01), 99.99):.2f} %"


def _plot(rows: Sequence[Row], indent: int, width: int, levels: str) -> Iterator[Text]:
    """Yield the lines of a plot of p99 over time. All rows have the same logarithmic scale."""
    end = max(max((*row.result.arrived, *row.result.failed_at), default=0.0) for row in rows)
    parts_of_rows = [_parts(row.result, end, width) for row in rows]
    times = [time for parts in parts_of_rows for part in parts if 0.0 < (time := part.percentile(0.99)) < math.inf]
    low, high = min(times, default=1.0), max(times, default=1.0)
    extent = f", from {_time(low)} to {_time(high)} (logarithmic)" if times else ""
    yield Text(f"p99 over time{extent}; {_LOST}: over 1 % failed or too late")
    steps = len(levels) - 1
    top = PLOT_HEIGHT * steps
    scale = (top - 1) / math.log(max(high / low, 2.0))  # a small difference must not fill the whole height
    for row, parts in zip(rows, parts_of_rows, strict=True):
        logs = [math.log(max(part.percentile(0.99), low) / low) for part in parts]
        heights = [
            round(min(1 + log * scale, top)) if part.seconds else 0 for part, log in zip(parts, logs, strict=True)
        ]
        for floor in reversed(range(0, top, steps)):
            bars = "".join(levels[max(min(height - floor, steps), 0)] for height in heights)
            yield Text.assemble(("" if floor else row.name).ljust(indent), (bars, "cyan"))
        marks = "".join(_LOST if part.requests and part.in_time < 0.99 else " " for part in parts)
        if _LOST in marks:
            yield Text(" " * indent + marks, "red")
    yield Text(" " * indent + "0" + _time(end).rjust(width - 1))


def _parts(result: Result, end: float, count: int) -> list[Result]:
    """Divide the time until `end` into `count` equal parts, and group the requests by the part in which they
    arrived.
    """
    parts = [Result() for _ in range(count)]
    failed = ((arrived, None) for arrived in result.failed_at)
    for arrived, seconds in chain(zip(result.arrived, result.seconds, strict=True), failed):
        parts[min(int(arrived / (end or 1.0) * count), count - 1)].add(arrived, seconds, None, 0)
    return parts
