"""`balancer upgrade`: replace the running version by the installed one."""

import asyncio
import time
from contextlib import suppress

import click
import msgspec

from balancer.cli.local_daemons import NoDaemonError
from balancer.cli.running_daemon import RefusedError, RunningDaemon, print_notes, with_daemon
from balancer.daemon.handover.successor_member import final_state
from balancer.version import has_former_defaults

# The time limit for an upgrade in seconds. A large configuration on a busy machine can need minutes. The daemon has its
# own time limit for each step, and reports which step took too long. To let that report arrive, this limit is longer
# than the sum of the daemon's limits (about 1,150 s).
_TIMEOUT = 1200.0
# The new version answers when the old one has released the admin address. It waits at most 30 s for that.
_SUCCESSOR_TIMEOUT = 40.0
_RETRY_FOR = 5.0  # seconds; release 0.2.0 still accepts requests for a moment after it has been replaced


class _Upgraded(msgspec.Struct):
    before: str
    version: str


class _Defaults(msgspec.Struct):
    lines: list[str]


@click.command("upgrade")
@with_daemon
def command(daemon: RunningDaemon) -> None:
    """Start the installed version beside the running one, and let it take over. No connection is refused, and no
    request is cut. WebSockets and TCP connections are closed after `tunnel_grace` (default: 60 s).

    The new version reads the configuration file again. The old version finishes its requests, and then ends. If the new
    version cannot serve, the old one continues, and the reason is printed. This includes a release that cannot read the
    data of the cluster member. Exit status: 0 done, 1 refused or the new member is down, 2 no daemon reached.
    """
    result = daemon.decoded(daemon.ask("/api/v1/upgrade", "POST", timeout=_TIMEOUT), _Upgraded)
    member = asyncio.run(final_state(daemon.url, daemon.token))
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
    if has_former_defaults(result.before) and not has_former_defaults(result.version):
        _print_former_defaults(daemon)


def _print_former_defaults(daemon: RunningDaemon) -> None:
    news = "Rules that guess are no longer on by default."
    lines = _lines_of_successor(daemon)
    if lines is None:
        click.echo(f"{news} The event daemon.defaults_changed in the log has the lines that keep them.")
    elif lines:
        click.echo(f"{news} To keep them, add these lines and reload:")
        click.echo("\n".join(f"  {line}" for line in lines))


def _lines_of_successor(daemon: RunningDaemon) -> list[str] | None:
    """Return None if the new version does not answer. That is no error: it may have another admin address or token."""
    deadline = time.monotonic() + _RETRY_FOR
    while time.monotonic() < deadline:
        with suppress(NoDaemonError, RefusedError):
            return daemon.decoded(daemon.ask("/api/v1/upgrade/defaults", timeout=_SUCCESSOR_TIMEOUT), _Defaults).lines
        time.sleep(0.1)
    return None
