"""`balancer cluster lock` and `elect`: run a program while holding a lock or a leadership."""

import asyncio
import logging
import math
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import click

from balancer.cli.cluster.access import variables_of
from balancer.cli.cluster.client import Seconds, shown, updating_members, with_client, without_leader
from balancer.cli.job.command import JobCommand
from balancer.cli.job.job import FAILED, GRACE, KEY_VARIABLE, Job
from balancer.cli.job.signals import SignalRelay
from balancer.client.acquire import Acquisition
from balancer.client.coordination import Coordination
from balancer.client.errors import LockLostError, NotAcquiredError, NotReachedError
from balancer.client.grant import Grant
from balancer.client.holder import Holder
from balancer.client.lease import MARGIN_LEAST, MARGIN_SHARE
from balancer.client.once import Once
from balancer.client.retries import log
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import KeyValue

# Exit statuses. Where timeout(1) and env(1) have a status with the same meaning, we use their number.
LOST = 123
NOT_ACQUIRED = 124

_REPORT_AFTER = 5.0  # after this many seconds, the command prints what it waits for

_STATUSES = """
    CMD gets the fencing token in BALANCER_FENCING_TOKEN, and the key of the lock in BALANCER_LOCK_KEY. `balancer
    cluster kv put --guarded` uses both. Signals are passed on to CMD. NAME is held until CMD and all its processes
    have ended, except daemons.

    If NAME is lost, CMD gets SIGTERM, and SIGKILL after the grace time. Both happen before another client can get NAME,
    unless the whole machine is paused. If CMD must never work without NAME, the system that CMD changes has to check
    the token.

    Exit status: that of CMD (128 + N if signal N ended it), or 123 NAME was lost and CMD was stopped, 124 another
    client had NAME for the whole --timeout, 125 the cluster failed or was not reached, 126 CMD cannot be run, 127 CMD
    does not exist.
"""


def _not_empty(context: click.Context, option: click.Parameter, name: str) -> str:
    if not name:
        raise click.BadParameter("the name is empty; perhaps a shell variable is not set")
    return name


def _options(function: Callable[..., None]) -> Callable[..., None]:
    for option in (
        click.option(
            "--grace",
            type=Seconds(min=0, max=10**9),
            default=GRACE,
            show_default=True,
            help="Seconds that CMD gets to end after NAME was lost.",
        ),
        click.option(
            "--timeout",
            type=click.FloatRange(min=0),
            help="Seconds to wait for NAME, also while the cluster is down; 0 means one try. [default: no limit]",
        ),
        click.option(
            "-E",
            "--conflict-exit-code",
            "conflict",
            type=click.IntRange(0, 255),
            default=NOT_ACQUIRED,
            show_default=True,
            metavar="N",
            help="Exit status if another client has NAME.",
        ),
        click.option(
            "--ttl",
            type=Seconds(min=1),
            default=10.0,
            show_default=True,
            help="Seconds after which another client can get NAME if this process dies or is cut off.",
        ),
        click.argument("words", metavar="-- CMD...", nargs=-1, required=True, type=click.UNPROCESSED),
        click.argument("name", callback=_not_empty),
    ):
        function = option(function)
    return function


@click.command(
    "lock",
    cls=JobCommand,
    short_help="Run a command while holding a lock.",
    help=f"Run CMD while holding the lock NAME.\n{_STATUSES}",
)
@_options
@click.option("-s", "--shared", is_flag=True, help="Hold NAME together with other commands that have --shared.")
@click.option("--limit", type=click.IntRange(1, 10**9), metavar="N", help="Let up to N commands hold NAME at a time.")
@click.option(
    "--delay",
    type=click.FloatRange(min=0),
    default=0.0,
    help="Seconds to wait in addition if the last holder did not release the lock. Protects systems that cannot check "
    "tokens, if all clients of the lock set it. --timeout does not include it.",
)
@click.option(
    "--once",
    type=Seconds(min=1),
    metavar="SECONDS",
    help="Do nothing and exit with 0 if CMD has succeeded under this lock in the last SECONDS, on any machine. For "
    "cron jobs that several machines start at the same time.",
)
@with_client
async def lock(
    client: Coordination,
    name: str,
    words: tuple[str, ...],
    ttl: float,
    delay: float,
    once: float | None,
    **rest: Any,
) -> int:
    if rest["shared"] and rest["limit"]:
        raise click.UsageError("--shared allows any number of holders; give either --shared or --limit")
    if (rest["shared"] or rest["limit"]) and (delay or once):
        raise click.UsageError("--delay and --once need a lock with one holder; leave out --shared and --limit")
    # The job stops its processes at a loss. A cancellation could cut their grace period short.
    settings = {"ttl": ttl, "timeout": rest["timeout"], "margin": _margin(ttl, rest["grace"]), "interrupt": False}
    if rest["limit"]:
        acquisition = client.semaphore(os.fsencode(name), rest["limit"], **settings)
    else:
        acquisition = client.lock(os.fsencode(name), delay=delay, shared=rest["shared"], **settings)
    async with updating_members(client):
        mark = None if once is None else Once(client, os.fsencode(name), once)
        return await _hold(client, acquisition, words, grace=rest["grace"], conflict=rest["conflict"], once=mark)


@click.command(
    "elect",
    cls=JobCommand,
    short_help="Run a command while leading.",
    help=f"Run CMD while being the leader of the election NAME.\n{_STATUSES}",
)
@_options
@click.option("--value", help="Value that the leader announces. [default: host name and process id]")
@with_client
async def elect(
    client: Coordination, name: str, words: tuple[str, ...], ttl: float, value: str | None, **rest: Any
) -> int:
    known_by = value if value is not None else f"{socket.gethostname()}:{os.getpid()}"
    margin = _margin(ttl, rest["grace"])
    campaign = client.election(os.fsencode(name)).campaign(
        os.fsencode(known_by), ttl=ttl, timeout=rest["timeout"], margin=margin, interrupt=False
    )
    async with updating_members(client):
        return await _hold(client, campaign, words, grace=rest["grace"], conflict=rest["conflict"])


def _margin(ttl: float, grace: float) -> float:
    """Return how many seconds before the end of the TTL the program must get SIGTERM.

    The result is the grace time of the program, plus a margin for differences between clocks. It may take half of
    the TTL, so that the other half is left for renewals.
    """
    least_ttl = max(2 * (grace + MARGIN_LEAST), grace / (0.5 - MARGIN_SHARE))
    if ttl < least_ttl:
        raise click.UsageError(
            f"a --grace of {grace:g} s is too long for a --ttl of {ttl:g} s; "
            f"use a --ttl of at least {math.ceil(least_ttl)} s"
        )
    return grace + max(MARGIN_LEAST, MARGIN_SHARE * ttl)


async def _hold(
    client: Coordination,
    acquisition: Acquisition[Any],
    words: tuple[str, ...],
    *,
    grace: float,
    conflict: int,
    once: Once | None = None,
) -> int:
    log.setLevel(logging.ERROR)  # this command reports a loss itself
    context = click.get_current_context()
    job = Job(words, os.environ | variables_of(context), grace)
    signals = SignalRelay(job)
    reporting = asyncio.create_task(_report_waiting(client, acquisition))

    async def run_job() -> int:
        async with acquisition as grant:
            reporting.cancel()
            if once is not None and await once.is_done():
                if os.isatty(2):  # cron would mail this line from each machine
                    click.echo("skipped: the command has already succeeded within the time of --once", err=True)
                return 0
            status = await job.run(grant)
            # Many programs exit with 0 when a signal stops them halfway.
            if once is not None and status == 0 and not signals.received:
                await _mark(once, grant)
            log.setLevel(logging.WARNING)  # the client warns if the release fails
            return status

    try:
        return await signals.run(run_job())
    except LockLostError as error:
        click.echo(f"Error: {error}; the command was stopped", err=True)
        return LOST
    except NotAcquiredError as error:
        click.echo(f"Error: {error}", err=True)
        return conflict
    except CoordinationError as error:
        leaderless = await without_leader(context) if isinstance(error, NotReachedError) else ""
        click.echo(f"Error: {leaderless or error}", err=True)
        return FAILED
    finally:
        reporting.cancel()


async def _mark(once: Once, grant: Grant) -> None:
    """Record that the job of `once` is done. If this fails, only print a message, because the job has succeeded."""
    try:
        await once.mark(grant)
    except CoordinationError as error:
        click.echo(f"the command succeeded, but another machine may run it again: {error}", err=True)


async def _report_waiting(client: Coordination, acquisition: Acquisition[Any]) -> None:
    """If the command waits for a long time, print the reason.

    It prints one line about the holder, and one line whenever the cluster stops answering.
    """
    reported: object = None
    while True:
        await asyncio.sleep(_REPORT_AFTER)
        cause = acquisition.interrupted
        if cause is not None and cause is not reported:
            click.echo(
                f"the place in the queue was lost ({cause}); waiting for the cluster to take a new one", err=True
            )
            reported = cause
        elif cause is None and acquisition.ahead is not None and reported is None:
            with suppress(CoordinationError):  # the next round asks again
                first = await client.election(acquisition.name).leader()
                if first is not None:
                    click.echo(f"waiting for {_describe_holder(acquisition.name, first)}", err=True)
                    reported = first


def _describe_holder(name: bytes, first: KeyValue) -> str:
    if first.key != b"%b/%x" % (name, first.lease):
        rule = f"any key below {shown(name)}/ blocks the lock until it is deleted"
        return f"{shown(first.key)}, which is not the key of a lock: {rule}"
    holder = Holder.of(first)
    if os.fsdecode(first.key) == os.environ.get(KEY_VARIABLE):
        return f"{holder}, under which this command itself runs: a lock is not re-entrant"
    if first.value and not holder.host:  # what a leader announces; by default, `elect` writes HOST:PID
        return f"{shown(first.value):.200} ({shown(first.key)})"
    return str(holder)
