"""The tables of `balancer status`: the backends of each pool, and the automatic certificates."""

from collections.abc import Collection, Sequence
from datetime import datetime

import click
from rich.console import Console
from rich.markup import escape
from rich.table import Table

from balancer.admin.status import (
    BY_DEFAULT,
    FAILING,
    OUT,
    REMOVED,
    UNCHECKED,
    UNRESOLVED,
    UP,
    BackendStatus,
    CertificateStatus,
    PoolStatus,
)
from balancer.cli.pool_lines import clients_text, failures, milliseconds, rate
from balancer.cli.terminal import print_table, printable, table_console
from balancer.clock import time_left, wall

# The maximum number of rows per pool without --all. So a pool fills at most one or two screens.
_ROWS_MAX = 50
# If the terminal has fewer columns than this, the table does not show addresses, totals and connections.
_WIDTH_FULL = 115
_COLUMNS = (
    "weight",
    "share",
    "in flight",
    "req/s",
    "errors",
    "4xx",
    "p50",
    "p99",
    "since start",
    "failed",
    "idle/open",
)
_ONLY_WIDE = ("4xx", "since start", "failed", "idle/open")
# All other states are shown in yellow. Those states are either temporary, or set by the operator.
_STATE_STYLES = {UP: "green", UNCHECKED: "dim", FAILING: "red", UNRESOLVED: "red", "unhealthy": "red", "ejected": "red"}


def show_pools(pools: Sequence[PoolStatus], troubled: Collection[object], *, every: bool) -> None:
    """`troubled` has the pool and the name of each backend with a problem."""
    console = table_console()
    for pool in pools:
        _show_pool(console, pool, troubled, every=every)


def show_certificates(certificates: Sequence[CertificateStatus], *, every: bool) -> None:
    console = table_console()
    console.print()
    print_table(console, _certificates(certificates if every else certificates[:_ROWS_MAX], wall()))


def _show_pool(console: Console, pool: PoolStatus, troubled: Collection[object], *, every: bool) -> None:
    rows_max = len(pool.backends) if every else _ROWS_MAX
    backends = list(pool.backends)
    if len(backends) > rows_max:
        backends.sort(key=lambda backend: (pool.name, backend.name) not in troubled)
    console.print()
    print_table(console, _table(pool, backends[:rows_max], narrow=console.width < _WIDTH_FULL))
    if pool.strategy != REMOVED:
        queued = f"; {pool.queued:,} in the queue now" if pool.queued else ""
        click.echo(f"  clients: {clients_text(pool.last_minute)}{queued}")
    if buffering := _buffering(pool):
        click.echo(f"  buffered: {printable(buffering)}")
    for backend in backends[:rows_max]:
        if (pool.name, backend.name) not in troubled and (backend.health not in (UP, UNCHECKED) or backend.share < 1):
            console.print(f"  {escape(printable(_why(backend)))}", highlight=False, soft_wrap=True)
    if any(backend.health == UNCHECKED for backend in backends[:rows_max]):
        console.print("  [dim]unchecked: in use, but without a `health_check` or an answer yet[/]", highlight=False)


def _buffering(pool: PoolStatus) -> str:
    """The default for responses is the same in all pools, so it gets no line."""
    if pool.buffers_requests and pool.buffers_requests == pool.buffers_responses:
        return f"requests and responses, because {pool.buffers_requests}"
    reasons = {"requests": pool.buffers_requests, "responses": pool.buffers_responses}
    return "; ".join(f"{bodies}, because {why}" for bodies, why in reasons.items() if why not in ("", BY_DEFAULT))


def _strategy_of(pool: PoolStatus) -> str:
    weights = {backend.weight for backend in pool.backends if backend.weight}
    if pool.strategy == "round_robin" and pool.uses_weights and len(weights) > 1:
        return "round_robin with weights"
    return pool.strategy


def _table(pool: PoolStatus, backends: Sequence[BackendStatus], *, narrow: bool) -> Table:
    """Return the table of a pool. It shows only `backends`, because the pool may have too many."""
    with_role = f", only backends with the role {escape(printable(pool.role))}" if pool.role else ""
    table = Table(
        title=f"[bold]{escape(pool.name)}[/]  {_strategy_of(pool)}{with_role}",
        title_justify="left",
        title_style="",
        box=None,
        pad_edge=False,
        padding=(0, 1 if narrow else 2, 0, 0),
    )
    table.add_column("backend", style="bold", min_width=15)
    with_address = not narrow and any(backend.name != backend.address for backend in pool.backends)
    if with_address:
        table.add_column("address", min_width=15)
    table.add_column("state")
    with_share = any(backend.share < 1 for backend in pool.backends)
    columns = [name for name in _COLUMNS if (name != "share" or with_share) and not (narrow and name in _ONLY_WIDE)]
    for heading in columns:
        table.add_column(heading, justify="right")
    for backend in backends:
        names = [escape(backend.name), escape(backend.address)] if with_address else [escape(backend.name)]
        cells = _cells(backend)
        table.add_row(*names, _state(backend, pool.role), *(cells[name] for name in columns))
    left_out = len(pool.backends) - len(backends)
    if left_out > 0:
        table.caption = f"and {left_out:,} more; --all shows them"
        table.caption_justify = "left"
    if not pool.backends:
        table.add_row("[dim]no backends[/]")
    return table


def _certificates(certificates: Sequence[CertificateStatus], now: float) -> Table:
    table = Table(
        title="[bold]automatic certificates[/]", title_justify="left", title_style="", box=None, pad_edge=False
    )
    for heading in ("host", "ends in", "next order", "last error"):
        table.add_column(heading, justify="right" if heading == "ends in" else "left")
    for one in certificates:
        left = "[red]none[/]"
        if one.expires is not None:
            left = time_left(datetime.fromisoformat(one.expires).timestamp() - now)
        error = f"[red]{escape(printable(one.error))}[/]" if one.failures else "[dim]-[/]"
        table.add_row(escape(one.host), left, f"{one.next_order[:16]}Z", error)
    return table


def _state(backend: BackendStatus, role: str | None) -> str:
    """Return the state of a backend. If the backend is not from the file, add its origin. `role` is the pool's role."""
    style = _STATE_STYLES.get(backend.health, "yellow")
    if role and backend.state == "unhealthy":
        style = "dim"  # a backend with another role is not a problem, so do not show it in red
    source = "deployed" if backend.deployed else backend.source
    marks = [word for word, holds in (("backup", backend.backup), (source, source != "file")) if holds]
    marks += ["terminating"] if backend.terminating else []
    marks += [] if backend.drained else [f"{address} drained" for address in backend.drained_addresses]
    state = f"[{style}]{escape(backend.health)}[/]"
    return f"{state} [dim]({', '.join(marks)})[/]" if marks else state


def _why(backend: BackendStatus) -> str:
    """Return a text for a backend without a problem: its state, the time when this state began, and the reason."""
    if backend.health == FAILING:
        return f"{backend.name}: failing since {backend.faults.failing_since}: {backend.evidence}"
    since = f" since {backend.since}" if backend.since else ""
    if backend.drained:
        since = f" {_drained_by(backend)}{since}" + (", until its sessions end" if backend.keeps_sessions else "")
    if backend.state == UP and backend.share < 1 and (not backend.evidence or backend.health == UNCHECKED):
        less = "it gets less than its weight now: slow start, or slower than its pool"
        return f"{backend.name}: {backend.health}{since}; {less}"
    # If the operator has set the state, the backend's last event did not cause it. So do not show that event as a
    # reason.
    is_cause = backend.state in OUT or backend.share < 1 or backend.source == REMOVED
    joint = ": " if is_cause else "; the last event there: "
    return f"{backend.name}: {backend.state}{since}" + (f"{joint}{backend.evidence}" if backend.evidence else "")


def _drained_by(backend: BackendStatus) -> str:
    """Return a text for people that describes where the backend is drained: here, or in the whole cluster."""
    if "cluster" not in backend.drained_by:
        return "by the operator"
    return "in the whole cluster" if len(backend.drained_by) == 1 else "in the whole cluster, and here by itself"


def _cells(backend: BackendStatus) -> dict[str, str]:
    requests = sum(backend.requests.values())
    errors = backend.failed_attempts
    lately = backend.last_minute
    weight = str(backend.weight)
    marks = ["cluster"] if backend.weight_by == "cluster" else []
    if backend.file_weight is not None and backend.weight != backend.file_weight:
        marks.append(f"file {backend.file_weight}")
    if marks:
        weight += f" [dim]({', '.join(marks)})[/]"
    limit = f"/{backend.max_connections}" if backend.max_connections else ""
    connections = backend.connections
    return {
        "weight": weight if backend.weight else f"[yellow]{weight}[/]",
        "share": _share_of_weight(backend),
        "in flight": f"{backend.in_flight}{limit}",
        "req/s": rate(lately.per_second),
        "errors": _failed(lately.errors, lately.requests),
        "4xx": f"{backend.rejected:,}",
        "p50": milliseconds(lately.latency.p50_ms),
        "p99": milliseconds(lately.latency.p99_ms),
        "since start": f"{requests:,}",
        "failed": _failed(errors, requests),
        "idle/open": f"{connections.idle}/{connections.idle + connections.active}",
    }


def _share_of_weight(backend: BackendStatus) -> str:
    if backend.state in OUT:
        return "[dim]-[/]"  # do not show a share, because the strategy does not choose the backend
    return f"{backend.share:.0%}" if backend.share == 1 else f"[yellow]{backend.share:.0%}[/]"


def _failed(errors: int, requests: int) -> str:
    return f"[red]{failures(errors, requests)}[/]" if errors else "0"
