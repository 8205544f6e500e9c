"""`balancer status`: show the pools of a running daemon, as a table or as JSON."""

import sys
from collections.abc import Collection, Iterator, Sequence
from datetime import datetime

import click
import msgspec
from rich.console import Console
from rich.markup import escape
from rich.table import Table

from balancer import __version__
from balancer.admin.cache import CacheStatus, summary
from balancer.admin.deployments import ways_to_end
from balancer.admin.http3_listeners import Http3Status
from balancer.admin.overrides import Override
from balancer.admin.problems.current import OUT, current
from balancer.admin.problems.kinds import Problem
from balancer.admin.status import (
    FAILING,
    REMOVED,
    TABLES_MAX,
    UNCHECKED,
    UNRESOLVED,
    UP,
    BackendStatus,
    CertificateStatus,
    Lately,
    PoolStatus,
)
from balancer.admin.udp_listeners import UdpStatus
from balancer.cli.build_summary import in_words
from balancer.cli.pool_lines import failures, milliseconds, pool_lines, rate
from balancer.cli.running_daemon import RefusedError, RunningDaemon, daemon_options, with_daemon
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
# Without --all, at most this many problems are shown. Further problems usually have the same cause.
_PROBLEMS_MAX = 20


class _Answer(msgspec.Struct, kw_only=True):
    """The part of /api/v1/pools that the table shows."""

    generation: int
    version: str = ""  # "" if the daemon is so old that it does not report its version
    compiled_parts: dict[str, bool] = {}
    problems: list[Problem] | None = None  # None if the daemon is so old that it reports only `remarks`
    remarks: list[Problem] = []
    certificates: list[CertificateStatus] = []
    cache: CacheStatus | None = None
    udp: list[UdpStatus] = []
    http3: list[Http3Status] = []
    removed: dict[str, list[BackendStatus]] = {}
    overrides: list[Override] = []
    last_minute: Lately | None = None
    pools: list[PoolStatus]


@click.command("status")
@click.argument("pools", metavar="[POOL]...", nargs=-1)
@click.option("--problems", "only_problems", is_flag=True, help="Print only problems. Exit status 1: there are some.")
@click.option("--json", "as_json", is_flag=True, help="Print the daemon's answer as JSON.")
@click.option("--all", "every", is_flag=True, help="Show all problems, and a table with all backends for each pool.")
@with_daemon
def command(daemon: RunningDaemon, pools: tuple[str, ...], only_problems: bool, as_json: bool, every: bool) -> None:
    """Show a running daemon: its problems, and its pools with their backends, states, weights and traffic.

    If there are more than 10 pools, each pool gets one line. Name a POOL to see its backends.

    Requests per second, errors and latencies are those of the last minute. The line `clients` counts each request once.
    The rows of backends count attempts, so they also show errors that a retry has hidden from the client.

    If a weight was set while the daemon runs, the weight in the file is shown, too. The mark `cluster` means that a
    weight applies at all balancers of the cluster. Exit status: 0 shown, 1 refused, 2 no daemon reached.
    """
    if as_json:
        body = daemon.ask("/api/v1/status" if only_problems else "/api/v1/pools").body
        sys.stdout.write(body.decode())
        sys.exit(1 if only_problems and msgspec.json.decode(body)["problems"] else 0)
    path = "/api/v1/pools" if every or pools else "/api/v1/pools?brief=1"
    known = daemon.decoded(daemon.ask(path), _Answer)
    chosen = [pool for pool in _with_removed(known) if not pools or pool.name in pools]
    unknown = set(pools) - {pool.name for pool in chosen}
    if unknown:
        raise RefusedError(f"unknown pool {', '.join(sorted(unknown))}; `balancer status` lists all pools")
    listed = current(known.remarks, known.pools) if known.problems is None else known.problems
    problems = [problem for problem in listed if not pools or any(part.pool in pools for part in problem.parts)]
    console = table_console()
    if only_problems:
        _show_problems(console, problems, every=every, margin="")
        sys.exit(1 if problems else 0)
    console.print(
        f"[bold]balancer[/] at {escape(daemon.url)}, configuration generation {known.generation}", highlight=False
    )
    if known.version:
        console.print(f"version {_version(known)}", highlight=False, soft_wrap=True)
    if problems:
        console.print("\n[bold red]needs attention[/]")
    _show_problems(console, problems, every=every)
    for pool in chosen:
        if pool.deployment:
            line = f"pool {pool.name}: {pool.deployment}. {ways_to_end(pool.name, daemon_options())}"
            console.print(f"\n[yellow]{escape(printable(line))}[/]", highlight=False, soft_wrap=True)
    _show_overrides(console, [each for each in known.overrides if not pools or each.pool in pools], every=every)
    console.print("\n[dim]req/s, errors, p50 and p99 are those of the last minute[/]", highlight=False)
    if known.last_minute is not None and not pools:
        console.print(_all_clients(known.last_minute, known.pools), highlight=False, soft_wrap=True)
    troubled = {(part.pool, part.backend) for problem in problems for part in problem.parts}
    if every or pools or len(chosen) <= TABLES_MAX:
        for pool in chosen:
            _show_pool(console, pool, troubled, every=every)
    else:
        named = {pool for pool, _ in troubled}
        click.echo()
        troubled_first = sorted(chosen, key=lambda pool: pool.name not in named)
        click.echo("\n".join(pool_lines(troubled_first)))
        click.echo("\n`balancer status POOL` shows the backends of a pool")
    _show_udp(console, [each for each in known.udp if not pools or each.pool in pools])
    _show_http3(console, [] if pools else known.http3)
    if known.cache is not None and not pools:
        console.print(f"\n[bold]cache[/]  {summary(known.cache)}", highlight=False, soft_wrap=True)
    if known.certificates and not pools:
        console.print()
        print_table(console, _certificates(known.certificates if every else known.certificates[:_ROWS_MAX], wall()))


def _with_removed(known: _Answer) -> list[PoolStatus]:
    """Return the pools together with the removed backends that still have work."""
    pools = {pool.name: pool for pool in known.pools}
    for name, backends in known.removed.items():
        pool = pools.get(name) or PoolStatus(name=name, strategy=REMOVED)
        pools[name] = msgspec.structs.replace(pool, backends=(*pool.backends, *backends))
    return list(pools.values())


def _show_problems(console: Console, problems: Sequence[Problem], *, every: bool, margin: str = "  ") -> None:
    for line in problem_lines(problems if every else problems[:_PROBLEMS_MAX]):
        console.print(f"{margin}{escape(printable(line))}", highlight=False, soft_wrap=True)
    if len(problems) > _PROBLEMS_MAX and not every:
        console.print(f"{margin}and {len(problems) - _PROBLEMS_MAX:,} more; --all shows them", highlight=False)


def _show_overrides(console: Console, overrides: Sequence[Override], *, every: bool) -> None:
    shown = overrides if every else overrides[:_PROBLEMS_MAX]
    if shown:
        console.print()
    for override in shown:
        console.print(escape(printable(str(override))), highlight=False, soft_wrap=True)
    if len(shown) < len(overrides):
        console.print(f"and {len(overrides) - len(shown):,} more; --all shows them", highlight=False)


def _show_pool(console: Console, pool: PoolStatus, troubled: Collection[object], *, every: bool) -> None:
    """Print the table of a pool. `troubled` has the pool and the name of each backend with a problem."""
    rows_max = len(pool.backends) if every else _ROWS_MAX
    backends = list(pool.backends)
    if len(backends) > rows_max:
        backends.sort(key=lambda backend: (pool.name, backend.name) not in troubled)
    console.print()
    print_table(console, _table(pool, backends[:rows_max], narrow=console.width < _WIDTH_FULL))
    if pool.last_minute is not None:
        queued = f"; {pool.queued:,} in the queue now" if pool.queued else ""
        console.print(f"  clients: {_clients(pool.last_minute)}{queued}", highlight=False, soft_wrap=True)
    for backend in backends[:rows_max]:
        if (pool.name, backend.name) not in troubled and (backend.word not in (UP, UNCHECKED) or backend.share < 1):
            console.print(f"  {escape(printable(_why(backend)))}", highlight=False, soft_wrap=True)
    if any(backend.word == UNCHECKED for backend in backends[:rows_max]):
        console.print("  [dim]unchecked: in use, but without a `health_check` or an answer yet[/]", highlight=False)


def _show_udp(console: Console, listeners: Sequence[UdpStatus]) -> None:
    if listeners:
        console.print("\n[bold]UDP listeners[/]")
    for each in listeners:
        drops = ", ".join(f"{count:,} {reason}" for reason, count in each.dropped.items())
        line = f"{each.listener}: {each.summary}" + (f"; datagrams dropped in the last minute: {drops}" * bool(drops))
        console.print(f"  {escape(printable(line))}", highlight=False, soft_wrap=True)


def _show_http3(console: Console, listeners: Sequence[Http3Status]) -> None:
    if listeners:
        console.print("\n[bold]HTTP/3[/]", highlight=False)
    for each in listeners:
        console.print(f"  {escape(printable(each.listener))}: {each.summary}", highlight=False, soft_wrap=True)


def _clients(lately: Lately) -> str:
    requests = "1 request" if lately.requests == 1 else f"{lately.requests:,} requests"
    unanswered = f", {lately.unanswered:,} ended without a response" if lately.unanswered else ""
    return f"{requests}, {_failed(lately.errors, lately.requests)} failed, {lately.client_errors:,} got 4xx{unanswered}"


def _all_clients(lately: Lately, pools: Sequence[PoolStatus]) -> str:
    rest = lately.errors - sum(pool.last_minute.errors for pool in pools if pool.last_minute is not None)
    return f"all clients: {_clients(lately)}" + (f"; {rest:,} of the failed ones had no pool" if rest > 0 else "")


def problem_lines(problems: Sequence[Problem]) -> Iterator[str]:
    """Yield the lines for `problems`.

    If consecutive problems have the same remedy, the remedy is printed once, after the last of these problems. As an
    exception, the very first problem is always followed by its remedy.
    """
    for place, problem in enumerate(problems, start=1):
        since = f", since {problem.since}" if problem.since else ""
        yield f"{problem.place}: {problem.text}{since}"
        yield from (f"    {detail}" for detail in problem.details)
        if problem.remedy and (place in (1, len(problems)) or problems[place].remedy != problem.remedy):
            yield f"    -> {problem.remedy}"


def _version(known: _Answer) -> str:
    running = f"{escape(known.version)}, {in_words(known.compiled_parts)}"
    if known.compiled_parts.get("data_path") is False:
        running += "; the data path is not compiled, so requests need more CPU time"
    return running if known.version == __version__ else f"{running}; {__version__} is installed: `balancer upgrade`"


def _table(pool: PoolStatus, backends: Sequence[BackendStatus], *, narrow: bool) -> Table:
    """Return the table of a pool. It shows only `backends`, because the pool may have too many."""
    with_role = f", only backends with the role {escape(printable(pool.role))}" if pool.role else ""
    table = Table(
        title=f"[bold]{escape(pool.name)}[/]  {pool.strategy}{with_role}",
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
    style = _STATE_STYLES.get(backend.word, "yellow")
    if role and backend.state == "unhealthy":
        style = "dim"  # a backend with another role is not a problem, so do not show it in red
    source = "deployed" if backend.deployed else backend.source
    marks = [word for word, holds in (("backup", backend.backup), (source, source != "file")) if holds]
    marks += ["terminating"] if backend.terminating else []
    marks += [] if backend.drained else [f"{address} drained" for address in backend.drained_addresses]
    state = f"[{style}]{escape(backend.word)}[/]"
    return f"{state} [dim]({', '.join(marks)})[/]" if marks else state


def _why(backend: BackendStatus) -> str:
    """Return a text for a backend without a problem: its state, the time when this state began, and the reason."""
    if backend.word == FAILING:
        return f"{backend.name}: failing since {backend.faults.failing_since}: {backend.evidence}"
    since = f" since {backend.since}" if backend.since else ""
    if backend.drained:
        since = f" {_drained_by(backend)}{since}" + (", until its sessions end" if backend.keeps_sessions else "")
    if backend.state == UP and backend.share < 1 and (not backend.evidence or backend.word == UNCHECKED):
        less = "it gets less than its weight now: slow start, or slower than its pool"
        return f"{backend.name}: {backend.word}{since}; {less}"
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
    if errors is None:  # an old daemon
        errors = backend.requests.get("none", 0) + backend.requests.get("5xx", 0)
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
