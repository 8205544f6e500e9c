"""`balancer stop`: shut the daemon down gracefully, and wait for its end.

The admin API only names the process. The command sends a signal, so the kernel decides who may stop the daemon.
"""

import math
import os
import signal
import time
from functools import partial

import click
import msgspec

from balancer.cli.daemon_processes import is_daemon
from balancer.cli.running_daemon import RefusedError, RunningDaemon, with_daemon
from balancer.cli.socket_owners import owners_with_parents
from balancer.daemon.handover.successor_member import ANSWERS_WITHIN, STOP_PATH
from balancer.daemon.handover.vacancy_notice import NO_SUPERVISOR
from balancer.python_process import pid_namespace

_MARGIN = 30.0  # seconds beyond the daemon's own limit, for a busy machine
_POLL_INTERVAL = 0.05


class _Process(msgspec.Struct):
    pid: int
    namespace: str
    stopping: bool
    stop_seconds: float


@click.command("stop")
@click.option("--member", is_flag=True, help="Stop only its cluster member, until `balancer upgrade`.")
@partial(with_daemon, intent="stop")
def command(daemon: RunningDaemon, member: bool) -> None:
    """Stop the running daemon gracefully, and wait until it has ended. It finishes its requests first.

    The command sends SIGTERM, so run it on the daemon's machine, as root or as the user who started the daemon. Exit
    status: 0 it has ended, 1 it cannot be stopped from here or has not ended in time, 2 no daemon reached.
    """
    if len(daemon.urls) > 1:
        raise click.UsageError("this command stops one balancer, so give --admin only its address")
    if member:
        daemon.ask(STOP_PATH, "POST", timeout=ANSWERS_WITHIN)
        click.echo("the cluster member has stopped, and traffic continues; `balancer upgrade` starts it again")
        return
    process = _local_process(daemon)
    if not process.stopping:  # a second signal would cut the remaining requests
        _terminate(process.pid)
    click.echo(f"process {process.pid} is finishing its requests")
    deadline = time.monotonic() + process.stop_seconds + _MARGIN
    while is_daemon(process.pid):
        if time.monotonic() > deadline:
            raise RefusedError(f"it has not ended within its grace times; `kill {process.pid}` ends it at once")
        time.sleep(_POLL_INTERVAL)
    click.echo("stopped")


def _local_process(daemon: RunningDaemon) -> _Process:
    try:
        answer = daemon.ask("/api/v1/process")
    except RefusedError as error:
        if error.code != NO_SUPERVISOR:
            raise
        return _Process(_keeper_at(daemon.url), pid_namespace(), stopping=False, stop_seconds=math.inf)
    process = daemon.decoded(answer, _Process)
    if not process.namespace or process.namespace != pid_namespace():
        raise RefusedError(f"the daemon at {daemon.url} runs on another machine or in a container; stop it there")
    # Any local user could answer at the admin address, and must not make root end another program.
    if not is_daemon(process.pid):
        raise RefusedError(f"{daemon.url} names process {process.pid}, but this user sees no `balancer run` there")
    return process


def _keeper_at(url: str) -> int:
    """Without a supervisor, the keeper has the admin socket."""
    owners = owners_with_parents(url)
    daemons = [pid for pid, parent in owners.items() if parent not in owners and is_daemon(pid)]
    if len(daemons) != 1:
        raise RefusedError(f"this user sees no process of {url} here; send SIGTERM to its `balancer run`")
    return daemons[0]


def _terminate(pid: int) -> None:
    try:
        os.kill(pid, signal.SIGTERM)
    except ProcessLookupError:
        return  # it has just ended
    except PermissionError:
        raise RefusedError(f"process {pid} belongs to another user; run this command as that user or as root") from None
