"""`balancer status`: show the pools of a running daemon, as a table or as JSON."""

import sys
from collections.abc import Iterator, Sequence
from urllib.parse import urlencode

import click
import msgspec

from balancer import __version__
from balancer.admin.cache import CacheStatus, summary
from balancer.admin.deployments import ways_to_end
from balancer.admin.floating import FloatingStatus
from balancer.admin.listener_status import Http3Status, UdpStatus
from balancer.admin.overrides import Override
from balancer.admin.pool_summary import PoolSummary, summary_of
from balancer.admin.problems.kinds import Problem
from balancer.admin.refusal_status import RefusalStatus
from balancer.admin.status import (
    REMOVED,
    TABLES_MAX,
    BackendStatus,
    CertificateStatus,
    Lately,
    PoolStatus,
)
from balancer.cli.build_summary import in_words
from balancer.cli.other_balancers import show_balancers
from balancer.cli.pool_lines import clients_text, pool_lines
from balancer.cli.running_daemon import (
    RefusedError,
    RunningDaemon,
    daemon_options,
    for_same_daemon,
    with_daemon_to_read,
)
from balancer.cli.terminal import printable, styled
lazy from balancer.cli.status_tables import show_certificates, show_pools

# Without --all, at most this many problems are shown. Further problems usually have the same cause.
_PROBLEMS_MAX = 20
_REFUSALS_MAX = 8  # each has three lines
_QUERY_MAX = 2000  # servers limit the length of a URL


class _Answer(msgspec.Struct, kw_only=True):
    """The part of /api/v1/pools that the table shows."""

    generation: int
    version: str
    compiled_parts: dict[str, bool] = {}
    problems: list[Problem]
    certificates: list[CertificateStatus] = []
    cache: CacheStatus | None = None
    refusals: list[RefusalStatus] = []
    udp: list[UdpStatus] = []
    http3: list[Http3Status] = []
    floating_address: FloatingStatus | None = None
    removed: dict[str, list[BackendStatus]] = {}
    overrides: list[Override] = []
    last_minute: Lately | None = None
    pools: list[PoolStatus]
    summaries: list[PoolSummary] = []  # in place of `pools`


@click.command("status")
@click.argument("pools", metavar="[POOL]...", nargs=-1)
@click.option("--problems", "only_problems", is_flag=True, help="Print only problems. Exit status 1: there are some.")
@click.option("--json", "as_json", is_flag=True, help="Print the daemon's answer as JSON.")
@click.option("--all", "every", is_flag=True, help="Show all problems, and a table with all backends for each pool.")
@click.option("--cluster", is_flag=True, help="Show one row for each balancer of the cluster, instead of the pools.")
@with_daemon_to_read
def command(
    daemon: RunningDaemon, pools: tuple[str, ...], *, only_problems: bool, as_json: bool, every: bool, cluster: bool
) -> None:
    """Show a running daemon: its problems, and its pools with their backends, states, weights and traffic.

    If there are more than 10 pools, each pool gets one line. Name a POOL to see its backends.

    Requests per second, errors and latencies are those of the last minute. The line `clients` counts each request once.
    The rows of backends count attempts, so they also show errors that a retry has hidden from the client.

    If a weight was set while the daemon runs, the weight in the file is shown, too. The mark `cluster` means that a
    weight applies at all balancers of the cluster. Exit status: 0 shown, 1 refused, 2 no daemon reached.
    """
    if cluster and pools:
        raise click.UsageError("give POOL or --cluster, not both")
    if cluster:
        sys.exit(show_balancers(daemon, as_json=as_json, only_problems=only_problems))
    if as_json and not pools:
        body = daemon.ask("/api/v1/status" if only_problems else "/api/v1/pools").body
        sys.stdout.write(body.decode())
        sys.exit(1 if only_problems and msgspec.json.decode(body)["problems"] else 0)
    path = "/api/v1/pools" + _query(pools, only_problems=only_problems, every=every)
    answer = daemon.ask(path)
    known = daemon.decoded(answer, _Answer)
    chosen = [pool for pool in _with_removed(known) if not pools or pool.name in pools]
    unknown = set(pools) - {pool.name for pool in chosen}
    if unknown:
        raise RefusedError(f"unknown pool {', '.join(sorted(unknown))}; `balancer status` lists all pools")
    problems = [problem for problem in known.problems if not pools or any(part.pool in pools for part in problem.parts)]
    if as_json:
        _show_json(answer.body, pools, problems)
        sys.exit(1 if only_problems and problems else 0)
    if only_problems:
        _show_problems(problems, every=every, margin="")
        sys.exit(1 if problems else 0)
    click.echo(f"{styled('balancer', bold=True)} at {daemon.url}, configuration generation {known.generation}")
    click.echo(f"version {_version(known)}")
    if known.floating_address is not None:
        click.echo(printable(str(known.floating_address)))
    if problems:
        click.echo("\n" + styled("needs attention", fg="red", bold=True))
    _show_problems(problems, every=every)
    summaries = _summaries(known) or [summary_of(pool) for pool in chosen]
    for each in summaries:
        if each.deployment:
            line = f"pool {each.name}: {each.deployment}. {ways_to_end(each.name, daemon_options())}"
            click.echo("\n" + styled(printable(line), fg="yellow"))
    _show_overrides([each for each in known.overrides if not pools or each.pool in pools], every=every)
    click.echo("\n" + styled("req/s, errors, p50 and p99 are those of the last minute", dim=True))
    if known.last_minute is not None and not pools:
        click.echo(_all_clients(known.last_minute, summaries))
    troubled = {(part.pool, part.backend) for problem in problems for part in problem.parts}
    if every or pools or len(summaries) <= TABLES_MAX:
        show_pools(chosen, troubled, every=every)
    else:
        named = {pool for pool, _ in troubled}
        click.echo()
        troubled_first = sorted(summaries, key=lambda pool: pool.name not in named)
        click.echo("\n".join(pool_lines(troubled_first)))
        click.echo("\n`balancer status POOL` shows the backends of a pool")
    _show_refusals([] if pools else known.refusals, every=every)
    _show_udp([each for each in known.udp if not pools or each.pool in pools])
    _show_http3([] if pools else known.http3)
    if known.cache is not None and not pools:
        click.echo(f"\n{styled('cache', bold=True)}  {summary(known.cache)}")
    if known.certificates and not pools:
        show_certificates(known.certificates, every=every)


def _query(pools: Sequence[str], *, only_problems: bool, every: bool) -> str:
    """Ask only for what is printed."""
    if pools:
        query = "?" + urlencode({"only": pools}, doseq=True, errors="surrogateescape")
        return query if len(query) <= _QUERY_MAX else ""
    if only_problems:
        return "?only="
    return "" if every else "?summary=1"


def _summaries(known: _Answer) -> list[PoolSummary]:
    """Like `_with_removed`, if the daemon has sent summaries."""
    summaries = {each.name: each for each in known.summaries}
    if summaries:
        for name, backends in known.removed.items():
            summaries[name] = summaries.get(name, PoolSummary(name=name)).with_backends(backends)
    return list(summaries.values())


def _with_removed(known: _Answer) -> list[PoolStatus]:
    """Return the pools together with the removed backends that still have work."""
    pools = {pool.name: pool for pool in known.pools}
    for name, backends in known.removed.items():
        pool = pools.get(name) or PoolStatus(name=name, strategy=REMOVED)
        pools[name] = msgspec.structs.replace(pool, backends=(*pool.backends, *backends))
    return list(pools.values())


def _show_json(body: bytes, pools: Sequence[str], problems: Sequence[Problem]) -> None:
    document = msgspec.json.decode(body)
    document["pools"] = [pool for pool in document["pools"] if pool["name"] in pools]
    document["problems"] = problems
    click.echo(msgspec.json.encode(document))


def _show_problems(problems: Sequence[Problem], *, every: bool, margin: str = "  ") -> None:
    for line in problem_lines(problems if every else problems[:_PROBLEMS_MAX]):
        click.echo(f"{margin}{printable(for_same_daemon(line))}")
    if len(problems) > _PROBLEMS_MAX and not every:
        click.echo(f"{margin}and {len(problems) - _PROBLEMS_MAX:,} more; --all shows them")


def _show_overrides(overrides: Sequence[Override], *, every: bool) -> None:
    shown = overrides if every else overrides[:_PROBLEMS_MAX]
    if shown:
        click.echo()
    for override in shown:
        click.echo(printable(for_same_daemon(str(override))))
    if len(shown) < len(overrides):
        click.echo(f"and {len(overrides) - len(shown):,} more; --all shows them")


def _show_refusals(refusals: Sequence[RefusalStatus], *, every: bool) -> None:
    shown = refusals if every else refusals[:_REFUSALS_MAX]
    if shown:
        click.echo(f"\n{styled('refused in the last minute', bold=True)}  `balancer why` lists the newest")
    for each in shown:
        click.echo(printable(f"  listener {each.listener}: {each.count:,} {each.reason}, because {each.cause}"))
        if each.example:
            click.echo(printable(f"      for example {each.example}"))
        if each.remedy:
            click.echo(printable(f"      -> {each.remedy}"))
    if len(shown) < len(refusals):
        click.echo(f"  and {len(refusals) - len(shown):,} more; --all shows them")


def _show_udp(listeners: Sequence[UdpStatus]) -> None:
    if listeners:
        click.echo("\n" + styled("UDP listeners", bold=True))
    for each in listeners:
        drops = ", ".join(f"{count:,} {reason}" for reason, count in each.dropped.items())
        line = f"{each.listener}: {each.summary}" + (f"; datagrams dropped in the last minute: {drops}" * bool(drops))
        click.echo(f"  {printable(line)}")


def _show_http3(listeners: Sequence[Http3Status]) -> None:
    if listeners:
        click.echo("\n" + styled("HTTP/3", bold=True))
    for each in listeners:
        click.echo(f"  {printable(each.listener)}: {each.summary}")


def _all_clients(lately: Lately, pools: Sequence[PoolSummary]) -> str:
    rest = lately.errors - sum(pool.errors for pool in pools)
    return f"all clients: {clients_text(lately)}" + (f"; {rest:,} of the failed ones had no pool" if rest > 0 else "")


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
    running = f"{printable(known.version)}, {in_words(known.compiled_parts)}"
    if known.compiled_parts.get("data_path") is False:
        running += "; the data path is not compiled, so requests need more CPU time"
    return running if known.version == __version__ else f"{running}; {__version__} is installed: `balancer upgrade`"
