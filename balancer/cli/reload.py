"""`balancer reload`: make the running daemon read its configuration file again, or show what this would change."""

import sys
from urllib.parse import urlencode

import click

from balancer.admin.changes import ReloadResult
from balancer.cli.decision_options import message_option
from balancer.cli.running_daemon import REFUSED, RunningDaemon, for_same_daemon, with_daemon
from balancer.cli.terminal import printable

# The time limit for a reload in seconds. Every worker builds the configuration, which can need minutes.
_TIMEOUT = 900.0


@click.command("reload")
@click.option("--dry-run", is_flag=True, help="Only show what would change.")
@click.option(
    "--discard-live",
    is_flag=True,
    help="Also end this balancer's local decisions, and all its deployments, even cluster-wide ones.",
)
@message_option
@with_daemon
def command(daemon: RunningDaemon, dry_run: bool, discard_live: bool, message: str) -> None:
    """Make the running daemon read its configuration file again, and print what has changed.

    No request is interrupted. If the file cannot be used, nothing changes, and every problem is printed with its place.
    Exit status: 0 done, 1 refused, 2 no daemon reached.
    """
    flags = [name for name, given in (("dry_run", dry_run), ("discard_live", discard_live)) if given]
    query = urlencode(dict.fromkeys(flags, "1"))
    path = f"/api/v1/reload?{query}" if query else "/api/v1/reload"
    answer = daemon.ask(path, "POST", good=(200, 422), timeout=_TIMEOUT, message=message)
    result = daemon.decoded(answer, ReloadResult)
    daemon.note_only_here()
    for problem in result.problems:
        click.echo(for_same_daemon(problem), err=True)
    if not result.ok:
        click.echo(f"refused: nothing was changed, generation {result.generation} stays in use", err=True)
        sys.exit(REFUSED)
    unchanged = "nothing changes" if result.overrides else "nothing differs from the configuration in use"
    for change in result.changes or [unchanged]:
        click.echo(for_same_daemon(change))
    for override in result.overrides:
        click.echo(printable(for_same_daemon(str(override))))
    if dry_run:
        click.echo(f"dry run: nothing was changed, generation {result.generation} is in use")
    else:
        click.echo(f"reloaded: generation {result.generation} is in use")
