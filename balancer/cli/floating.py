"""`balancer floating move`: move the floating address to another balancer."""

import click

from balancer.admin.floating import MOVE_PATH, FloatingStatus
from balancer.cli.running_daemon import RefusedError, RunningDaemon, with_daemon
from balancer.cli.terminal import printable

_TIMEOUT = 2 * 3600.0  # seconds; the daemon ends the move sooner, by the times in its configuration


@click.group("floating")
def command() -> None:
    """Move the `floating_address` of the cluster. `balancer status` shows its holder."""


@command.command("move")
@click.argument("name", default="")
@with_daemon
def move(daemon: RunningDaemon, name: str) -> None:
    """Move the address away from this balancer, or to the balancer NAME. It does not return by itself.

    A move resets open connections. So a holder first waits up to `shutdown_delay` for a moment without requests.

    Exit status: 0 the address is there, 1 no balancer has taken it, 2 no daemon reached.
    """
    daemon.stay()  # at another balancer, "away" would mean something else
    try:
        answer = daemon.ask(MOVE_PATH, "POST", {"to": name}, timeout=_TIMEOUT)
    except RefusedError as error:
        if error.code == "not_found":
            raise RefusedError("the running daemon has no `floating_address`") from None
        raise
    click.echo(printable(str(daemon.decoded(answer, FloatingStatus))))
