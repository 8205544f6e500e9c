"""`balancer upgrade`: replace the running version by the installed one."""

import time

import click
import msgspec

from balancer.cli.local_daemons import NoDaemonError
from balancer.cli.running_daemon import RefusedError, RunningDaemon, print_notes, with_daemon
from balancer.daemon.handover.successor_member import ANSWERS_WITHIN, LOOK_EVERY, PATH, MemberState, Patience

# The time limit for an upgrade in seconds. A large configuration on a busy machine can need minutes. The daemon has its
# own time limit for each step, and reports which step took too long. To let that report arrive, this limit is longer
# than the sum of the daemon's limits (about 1,150 s).
_TIMEOUT = 1200.0


class _Upgraded(msgspec.Struct):
    before: str
    version: str


@click.command("upgrade")
@with_daemon
def command(daemon: RunningDaemon) -> None:
    """Start the installed version beside the running one, and let it take over. No connection is refused, and no
    request is cut. WebSockets and TCP connections are closed after `tunnel_grace` (default: 60 s).

    The new version reads the configuration file again. The old version finishes its requests, and then ends. If the new
    version cannot serve, the old one continues, and the reason is printed. An older version is refused.
    Exit status: 0 done, 1 refused or the new member is down, 2 no daemon reached.
    """
    result = daemon.decoded(daemon.ask("/api/v1/upgrade", "POST", timeout=_TIMEOUT), _Upgraded)
    daemon.note_only_here()
    member = _final_member_state(daemon)
    if failure := member.failure(result.version):
        raise RefusedError(failure)
    if member.state == "waiting":
        print_notes(["the cluster member waits to found or join its cluster"])
    elif member.state == "unknown":
        print_notes([f"if this balancer is a cluster member, check it with `balancer status`: {member.reason}"])
    if result.before == result.version:
        click.echo(f"version {result.version} was started again and serves now")
    else:
        click.echo(f"version {result.version} serves now, and has replaced {result.before}")


def _final_member_state(daemon: RunningDaemon) -> MemberState:
    patience = Patience()
    while True:
        try:
            found = daemon.decoded(daemon.ask(PATH, timeout=ANSWERS_WITHIN), MemberState)
        except (NoDaemonError, RefusedError) as error:  # the new version may have another admin address or token
            found = MemberState("unknown", str(error))
        if patience.ends_with(found):
            return found
        time.sleep(LOOK_EVERY)
