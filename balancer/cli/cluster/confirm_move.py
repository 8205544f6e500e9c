"""`balancer cluster confirm-move`: let members vote from new addresses, while the cluster has no majority."""

import click

from balancer.cli.running_daemon import RunningDaemon, with_daemon
from balancer.cluster.procedures import CONFIRM_PATH, CONFIRMED_WITHIN


@click.command("confirm-move")
@click.argument("addresses", metavar="HOST:PORT...", nargs=-1, required=True)
@with_daemon
def confirm_move(daemon: RunningDaemon, addresses: tuple[str, ...]) -> None:
    """Confirm that members have moved to these addresses with their disks. `balancer status` prints this command when
    the cluster needs it for a majority.

    Never confirm a copy or a snapshot of a disk: it has forgotten votes, so confirmed writes can be lost.
    """
    daemon.ask(CONFIRM_PATH, "POST", addresses, timeout=2 * CONFIRMED_WITHIN)
    click.echo("the move is confirmed, and the cluster writes again")
