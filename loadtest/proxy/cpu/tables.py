"""The results of the CPU time per request: tables for people, JSON for comparison."""

import math
from collections.abc import Sequence
from dataclasses import asdict

from rich import box
from rich.console import Console
from rich.table import Table

from loadtest.harness.load import CONNECTIONS, LOAD_CORE, PROXY_CORE
from loadtest.harness.proxies import OURS
from loadtest.harness.report import shown
from loadtest.harness.statistics import Estimate, mean, ratio, verdict
from loadtest.proxy.cpu.gates import Results, Ruling, better_peer
from loadtest.proxy.cpu.rounds import Plan, Row
from loadtest.proxy.cpu.workloads import WORKLOADS, Workload

_QUIET = 0.05  # share of the proxy's core that others may take before the table says so


def print_workload(console: Console, workload: Workload, rows: Sequence[Row]) -> None:
    """One table: cost with its interval, ratio to the better peer, and rate."""
    idle = workload.request is None
    table = Table(title=f"{workload.name}: {workload.what}", title_justify="left")
    table.add_column("proxy")
    table.add_column("bytes each [95 %]" if idle else "CPU us / request [95 %]", justify="right")
    table.add_column("to the better peer [95 %]", justify="right")
    table.add_column("resident before, MiB" if idle else "requests/s", justify="right")
    table.add_column("verdict")
    for row in rows:
        if row.void:
            table.add_row(row.label, "void", "", "", row.void)
            continue
        peer = better_peer(rows, row.mode if row.mode in workload.modes else workload.modes[0])
        related = shown(ratio(row.costs, peer.costs), 2) if peer and peer is not row and min(peer.costs) > 0 else ""
        judged = verdict(row.costs, peer.costs) if peer and row.proxy == OURS else ""
        table.add_row(row.label, shown(mean(row.costs), 0 if idle else 1), related, _further(row), judged)
    busy = [one.others_share for row in rows for one in row.runs]
    if busy and max(busy) > _QUIET:
        table.caption = f"not a quiet machine: other processes took {max(busy):.0%} of the proxy's core"
    console.print(table)


def _further(row: Row) -> str:
    if row.idle:
        return f"{mean([one.base_bytes / 2**20 for one in row.idle]).value:.1f}"
    return f"{mean([one.requests_per_second for one in row.runs]).value:,.0f}"


def print_rulings(console: Console, rulings: Sequence[Ruling]) -> None:
    """The gates, one line each, as Markdown."""
    table = Table(title="Gates", title_justify="left", box=box.MARKDOWN)
    for name in ("workload", "what", "measured [95 %]", "limit", "ruling"):
        table.add_column(name)
    for ruling in rulings:
        gate = ruling.gate
        measured = shown(ruling.estimate, 2 if gate.unit == "x" else 0) if ruling.estimate else ""
        table.add_row(gate.workload, gate.what, measured, f"{gate.limit:g} {gate.unit}", ruling.text)
    console.print(table)


def document(results: Results, plan: Plan, rulings: Sequence[Ruling], host: dict[str, object]) -> dict[str, object]:
    """Everything measured, run by run, with the summaries of the tables."""
    return {
        "host": host,
        "method": {
            "proxy_core": PROXY_CORE,
            "load_core": LOAD_CORE,
            "connections": CONNECTIONS,
            "rounds": plan.rounds,
            "seconds": plan.seconds,
        },
        "workloads": {
            name: {"what": WORKLOADS[name].what, "rows": [_row(WORKLOADS[name], row, rows) for row in rows]}
            for name, rows in results.items()
        },
        "gates": [
            {
                "workload": ruling.gate.workload,
                "what": ruling.gate.what,
                "limit": ruling.gate.limit,
                "measured": _estimate(ruling.estimate) if ruling.estimate else None,
                "met": ruling.met,
                "text": ruling.text,
            }
            for ruling in rulings
        ],
    }


def _row(workload: Workload, row: Row, rows: Sequence[Row]) -> dict[str, object]:
    peer = better_peer(rows, row.mode if row.mode in workload.modes else workload.modes[0])
    counts = not row.void and peer is not None and min(peer.costs) > 0
    return {
        "proxy": row.proxy,
        "mode": row.mode,
        "void": row.void,
        "cost": _estimate(mean(row.costs)),
        "to_better_peer": _estimate(ratio(row.costs, peer.costs)) if counts and peer else None,
        "runs": [asdict(one) for one in row.runs] + [asdict(one) for one in row.idle],
    }


def _estimate(estimate: Estimate) -> dict[str, float | None]:
    return {name: None if math.isnan(value) else value for name, value in asdict(estimate).items()}
