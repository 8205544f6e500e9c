"""`balancer deploy`: its options, signals and exit status. `deploy_run` has the steps."""

import signal
import sys
from contextlib import ExitStack
from typing import Any

import click

from balancer.cli.deploy_output import Output
from balancer.cli.deploy_run import EXIT_STATUS, Options, Run
from balancer.cli.running_daemon import RunningDaemon, with_daemon
from balancer.health.canary import STEP_TIME, STEP_TIMEOUT

_SECONDS: dict[str, Any] = {"type": click.FloatRange(min=0), "metavar": "SECONDS", "show_default": True}


def _percentages(_context: click.Context, _option: click.Parameter, text: str | None) -> list[int]:
    if text is None:
        return []
    try:
        steps = [int(word.strip().removesuffix("%")) for word in text.split(",")]
    except ValueError:
        steps = []
    if not steps or steps != sorted(set(steps)) or steps[0] < 1 or steps[-1] > 100:
        raise click.BadParameter("write rising whole percentages from 1 to 100, such as 5,25,100")
    return sorted({*steps, 100})


@click.command("deploy")
@click.argument("pool")
@click.argument("addresses", metavar="[ADDRESS]...", nargs=-1)
@click.option("--steps", metavar="5,25,100", callback=_percentages, help="Move these percentages, and judge each.")
@click.option("--step-time", default=STEP_TIME, help="The shortest time of a step that passes.", **_SECONDS)
@click.option("--step-timeout", default=STEP_TIMEOUT, help="The longest wait for a step's verdict.", **_SECONDS)
@click.option("--require-verdict", is_flag=True, help="Go back if a step has too little traffic for a verdict.")
@click.option("--start-timeout", default=60.0, help="The longest wait for healthy new backends.", **_SECONDS)
@click.option("--drain-timeout", help="The longest wait for idle old backends. Default: no limit.", **_SECONDS)
@click.option("--move-sessions", is_flag=True, help="Move sticky sessions at the end, and do not wait for them.")
@click.option("--end-tunnels", is_flag=True, help="Close WebSockets and streams at the end. Implies --move-sessions.")
@click.option("--finish", is_flag=True, help="Take over the deployment that is under way, and complete it.")
@click.option("--undo", is_flag=True, help="Take over the deployment that is under way, and go back.")
@click.option("--dry-run", is_flag=True, help="Print the plan, and change nothing.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line. The last has the result.")
@with_daemon
def command(
    daemon: RunningDaemon,
    pool: str,
    addresses: tuple[str, ...],
    *,
    finish: bool,
    undo: bool,
    dry_run: bool,
    as_json: bool,
    **settings: Any,
) -> None:
    """Replace the backends of POOL with a new version, and go back if it is worse.

    The command adds each ADDRESS, waits until all are healthy, moves the traffic, and waits until the old backends are
    idle. Backups stay. With --steps, it compares the failed attempts of both versions. Ctrl-C goes back. In a cluster,
    it changes only this balancer.

    Exit status: 0 the old servers can be stopped (or --undo or --dry-run worked), 1 refused or rolled back, 2 no daemon
    reached, 3 the traffic has moved but the old servers are still in use, 4 taken over or left unfinished.
    """
    options = Options(**settings)
    if bool(addresses) + finish + undo != 1:
        raise click.UsageError("give either the new addresses, or --finish, or --undo")
    if dry_run and not addresses:
        raise click.UsageError("--dry-run needs addresses; `balancer status` shows a deployment that is under way")
    if options.require_verdict and not options.steps:
        raise click.UsageError("--require-verdict needs --steps")
    run = Run(daemon, pool, options, Output(as_json=as_json))
    with ExitStack() as handlers:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            is_nohup = number == signal.SIGHUP and signal.getsignal(number) == signal.SIG_IGN
            if not is_nohup:
                before = signal.signal(number, lambda *_: run.interrupt())
                handlers.callback(signal.signal, number, before)
        result = run.carry_out(addresses, undo=undo, dry_run=dry_run)
    sys.exit(EXIT_STATUS[result])
