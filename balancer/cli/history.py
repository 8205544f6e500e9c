"""`balancer history`: who has changed what is live, and why."""

from datetime import UTC, datetime

import click
import msgspec

from balancer.admin.decisions import PATH, Decisions, Entry
from balancer.cli.running_daemon import RunningDaemon, print_notes, with_daemon_to_read
from balancer.cli.terminal import print_plain_table, printable

_HEADINGS = ("revision", "time", "who", "what", "message")
_TIMEOUT = 20.0  # seconds; the daemon may wait for the cluster


@click.command("history")
@click.option("-n", "--last", type=click.IntRange(min=1), metavar="N", help="Show only the newest N entries.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@with_daemon_to_read
def command(daemon: RunningDaemon, last: int | None, as_json: bool) -> None:
    """List the decisions of operators, such as drains and deployments, and events such as upgrades. The newest is last.

    A decision for the cluster has a revision. One with `local` was made for this balancer alone, and other balancers
    do not list it. Exit status: 0 done, also if the cluster does not answer, 1 refused, 2 no daemon reached.
    """
    history = daemon.decoded(daemon.ask(PATH, timeout=_TIMEOUT), Decisions)
    entries = history.entries[-last:] if last else history.entries
    if as_json:
        click.echo(msgspec.json.encode(Decisions(entries, history.error)))
    elif entries:
        print_plain_table(_HEADINGS, [_cells(entry) for entry in entries])
    else:
        click.echo("no decision is recorded")
    if history.error:
        print_notes([printable(f"the cluster was not read, so some of its decisions may be missing: {history.error}")])


def _cells(entry: Entry) -> list[str]:
    revision = str(entry.revision) if entry.everywhere else "local"
    time = f"{datetime.fromtimestamp(entry.time, UTC):%Y-%m-%dT%H:%M:%SZ}" if entry.time else "-"
    return [revision, time, entry.by or "-", entry.what, entry.message]
