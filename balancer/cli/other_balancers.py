"""The balancers of a daemon's cluster: the table of `status --cluster`, and the note of commands that change one."""

import sys
from collections.abc import Iterator

import click

from balancer.admin.balancers import PATH, Balancers, BalancerStatus
from balancer.cli.running_daemon import RefusedError, RunningDaemon, print_notes
from balancer.cli.terminal import print_plain_table, printable, styled
from balancer.errors import BalancerError

_NAMES_MAX = 10
_NONE = "-"


def show_balancers(daemon: RunningDaemon, *, as_json: bool, only_problems: bool) -> int:
    """Return the exit status. With `only_problems`, it is 1 if a balancer is missing, not ready or has a problem."""
    answer = daemon.ask(PATH)
    cluster = daemon.decoded(answer, Balancers)
    if not cluster.enabled:
        raise RefusedError("this balancer belongs to no cluster: its file has no `coordination`. Leave out --cluster")
    troubles = list(_troubles(cluster))
    if as_json:
        sys.stdout.write(answer.body.decode())
    elif only_problems:
        for line in troubles:
            click.echo(printable(line))
    else:
        _show_table(daemon, cluster, troubles)
    return 1 if only_problems and troubles else 0


def _show_table(daemon: RunningDaemon, cluster: Balancers, troubles: list[str]) -> None:
    click.echo(f"{styled('balancers', bold=True)} as {printable(cluster.name)} at {daemon.url} knows them\n")
    rows = [_cells(each, is_old=bool(cluster.error) and each.name != cluster.name) for each in cluster.balancers]
    headings = [name for name in rows[0] if name != "shared" or any(each.shared for each in cluster.balancers)]
    print_plain_table(headings, [[row[name] for name in headings] for row in rows])
    rate = sum(each.per_second or 0 for each in cluster.balancers)
    errors = sum(each.errors_per_second or 0 for each in cluster.balancers)
    click.echo(f"\nall together: {_number(rate)} req/s, {_number(errors)} errors/s")
    if cluster.floating_address is not None:
        click.echo(printable(str(cluster.floating_address)))
    click.echo(styled("req/s and errors/s are rough figures of the last minute", dim=True))
    if len({each.fingerprint for each in cluster.balancers if each.fingerprint}) > 1:
        click.echo("the fingerprints differ, so these balancers do not all have the same routes and pools")
    for each in cluster.balancers:
        if each.state == "unknown":
            click.echo(printable(f"{each.name}: {each.reason}"))
    if troubles:
        click.echo("\n" + styled("needs attention", fg="red", bold=True))
    for line in troubles:
        click.echo(f"  {printable(line)}")
    if any(each.problems_total for each in cluster.balancers):
        click.echo("  -> `balancer status` at a balancer has the causes and remedies of its problems")


def _cells(row: BalancerStatus, *, is_old: bool) -> dict[str, str]:
    no_fingerprint = "no listeners" if row.has_listeners is False else _NONE
    return {
        "balancer": row.name,
        "version": row.version or _NONE,
        "state": row.state.replace("_", " ") + (" (last known)" if is_old else ""),
        "fingerprint": row.fingerprint or no_fingerprint,
        "shared": ", ".join(f"{name.lstrip('_')} {f'v{n}' if n else 'none'}" for name, n in row.shared.items())
        or _NONE,
        "req/s": _number(row.per_second),
        "errors/s": _number(row.errors_per_second),
        "problems": _number(row.problems_total),
    }


def _number(value: float | None) -> str:
    return _NONE if value is None else f"{value:,.1f}".removesuffix(".0")


def _troubles(cluster: Balancers) -> Iterator[str]:
    if cluster.error:
        yield f"{cluster.name} does not reach the cluster, so the other rows are only last known: {cluster.error}"
    yield from cluster.differences
    for each in cluster.balancers:
        if each.state in ("missing", "not_ready"):
            yield f"{each.name} is {each.state.replace('_', ' ')}: {each.reason}"
        yield from (f"{each.name}: {cause}" for cause in each.causes or each.problems)


def missing_balancers(daemon: RunningDaemon) -> list[str]:
    """Return the names of the balancers that the cluster knows, and that are stopped or cut off."""
    return [each.name for each in _balancers(daemon).balancers if each.state == "missing"]


def with_other_version(daemon: RunningDaemon) -> list[str]:
    """Return the names of the running balancers whose version is not the daemon's."""
    cluster = _balancers(daemon)
    versions = {each.name: each.version for each in cluster.balancers if each.version}
    return [name for name, version in versions.items() if version != versions.get(cluster.name, version)]


def _balancers(daemon: RunningDaemon) -> Balancers:
    """A daemon without a cluster knows none."""
    return daemon.decoded(daemon.ask(PATH), Balancers)


def note_unaffected(daemon: RunningDaemon, *, everywhere: bool = False) -> str:
    """After a change, name the balancers that may have traffic and do not have the change. Returns the names, or ""."""
    try:
        cluster = _balancers(daemon)
    except BalancerError as error:  # the change was made, so the command must not fail
        print_notes([f"it is not known whether there are other balancers, which this would not affect: {error}"])
        return ""
    others = [each for each in cluster.balancers if each.name != cluster.name and each.has_listeners is not False]
    if everywhere:
        others = [each for each in others if each.state == "missing"]
    others.sort(key=lambda each: each.state == "missing")
    names = printable(", ".join(each.name for each in others[:_NAMES_MAX]))
    if len(others) > _NAMES_MAX:
        names += f" and {len(others) - _NAMES_MAX} more"
    if names and everywhere:
        print_notes([f"stopped or cut off, and so without this change until it returns: balancer {names}"])
    elif names:
        print_notes([f"this changes only balancer {printable(cluster.name)}, and not {names} (see --cluster)"])
    return names
