"""`balancer deploy`: its options, signals and exit status. `run` has the steps."""

import math
import signal
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any

import click

from balancer.cli.decision_options import local_form, message_option, scope_options
from balancer.cli.deploy.output import Output
from balancer.cli.deploy.run import EXIT_STATUS, Options, Run
from balancer.cli.deploy.target import Target
from balancer.cli.running_daemon import RunningDaemon, with_daemon
from balancer.config.schema.scalars import duration
from balancer.health.canary import STEP_TIME, STEP_TIMEOUT

_LIKE_CLUSTER = ("--allow-absent", "--require-all")


def _seconds(_context: click.Context, _option: click.Parameter, text: str | None) -> float | None:
    if text is None:
        return None
    try:
        seconds = duration(text) if text.endswith(("s", "m", "h", "d")) else float(text)
    except ValueError:
        seconds = math.nan
    if math.isnan(seconds) or seconds < 0:
        raise click.BadParameter("write a duration such as 30s, 2m or 1h, or a number of seconds")
    return seconds


_SECONDS: dict[str, Any] = {"callback": _seconds, "metavar": "DURATION", "show_default": True}


def _by_pool(pools: list[str], words: Sequence[str]) -> dict[str, tuple[str, ...]]:
    """A word is for all pools, unless it has the form POOL=WORD."""
    chosen: dict[str, tuple[str, ...]] = dict.fromkeys(pools, ())
    for word in words:
        name, equals, rest = word.partition("=")
        if not equals or "/" in name:
            chosen = {pool: (*earlier, word) for pool, earlier in chosen.items()}
        elif name in chosen:
            chosen[name] += (rest,)
        else:
            raise click.UsageError(f"{word}: name this pool in the first argument too, as in {pools[0]},{name}")
    return chosen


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
@click.option("--step-time", default=f"{STEP_TIME:g}s", help="The shortest time of a step that passes.", **_SECONDS)
@click.option("--step-timeout", default=f"{STEP_TIMEOUT:g}s", help="The longest wait for a step's verdict.", **_SECONDS)
@click.option("--require-verdict", is_flag=True, help="Roll back if a step has too little traffic for a verdict.")
@click.option("--no-verdict", is_flag=True, help="Do not compare the versions, and keep the new one even if it fails.")
@click.option("--start-timeout", default="60s", help="The longest wait for healthy new backends.", **_SECONDS)
@click.option(
    "--drain-timeout",
    help="The longest wait for idle old backends, which ends nothing. Default: streams and tunnels end after 30s.",
    **_SECONDS,
)
@click.option("--move-sessions", is_flag=True, help="Move sticky sessions at the end, and do not wait for them.")
@click.option("--keep-sessions", is_flag=True, help="With --back: wait for sticky sessions, as other deployments do.")
@click.option("--end-tunnels", is_flag=True, help="Close WebSockets and streams at the end. Implies --move-sessions.")
@click.option("--check", "urls", metavar="URL", multiple=True, help="A page that each new backend must serve first.")
@click.option("--allow-absent", is_flag=True, help="Like --cluster, but go ahead without members that are absent.")
@click.option("--require-all", is_flag=True, help="Like --cluster, but at an etcd, refuse if a balancer is absent.")
@click.option("--back", is_flag=True, help="Return to the addresses before the last deployment. Sticky sessions move.")
@click.option("--finish", is_flag=True, help="Take over the deployment that is under way, and complete it.")
@click.option("--undo", is_flag=True, help="Take over the deployment that is under way, and roll back.")
@click.option("--dry-run", is_flag=True, help="Print the plan, and change nothing.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line. The last has the result.")
@scope_options
@message_option
@with_daemon
def command(
    daemon: RunningDaemon,
    pool: str,
    addresses: tuple[str, ...],
    *,
    urls: tuple[str, ...],
    as_json: bool,
    keep_sessions: bool,
    **settings: Any,
) -> None:
    """Replace the backends of POOL with a new version, and roll back if it is worse.

    The command adds each ADDRESS, waits until all are healthy, moves the traffic, compares both versions for up to 10 s
    (or in --steps), and waits until the old backends are idle. Backups stay. Ctrl-C rolls back until the last verdict.

    POOL can be a list, such as web,api. An ADDRESS or URL for only one of them has the form api=ADDRESS.

    A pool from a shared configuration, or with a cluster-wide deployment, is deployed at all balancers, unless an
    address is on loopback or a Unix socket. This needs all members, or --allow-absent.

    Exit status: 0 the old servers can be stopped (or --undo or --dry-run worked), 1 refused or rolled back, 2 no daemon
    reached, 3 the traffic has moved but the old servers are still in use, 4 taken over or left unfinished.
    """
    if keep_sessions and (settings["move_sessions"] or settings["end_tunnels"]):
        raise click.UsageError("--move-sessions and --end-tunnels move the sessions; leave them or --keep-sessions out")
    if settings["back"] and not keep_sessions:  # users must not stay at a bad release
        settings["move_sessions"] = True
    typed = click.get_current_context().meta["arguments"]
    options = Options(**settings, local_form=local_form([word for word in typed if word not in _LIKE_CLUSTER]))
    if bool(addresses) + options.back + options.finish + options.undo != 1:
        raise click.UsageError("give either the new addresses, or --back, or --finish, or --undo")
    if options.dry_run and (options.finish or options.undo):
        raise click.UsageError("--dry-run needs addresses; `balancer status` shows a deployment that is under way")
    if options.require_verdict and not options.steps:
        raise click.UsageError("--require-verdict needs --steps")
    if options.no_verdict and options.steps:
        raise click.UsageError("give either --steps or --no-verdict")
    if (options.allow_absent or options.require_all) and options.everywhere is False:
        raise click.UsageError("--allow-absent and --require-all act on the cluster; leave them or --local out")
    if options.allow_absent and options.require_all:
        raise click.UsageError("give either --allow-absent or --require-all")
    pools = pool.split(",")
    checks = _by_pool(pools, urls)
    targets = [Target(name, own, checks[name]) for name, own in _by_pool(pools, addresses).items()]
    if addresses and not all(target.addresses for target in targets):
        raise click.UsageError("give each pool an address")
    run = Run(daemon, targets, options, Output(as_json=as_json))
    with ExitStack() as handlers:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            is_nohup = number == signal.SIGHUP and signal.getsignal(number) == signal.SIG_IGN
            if not is_nohup:
                before = signal.signal(number, lambda *_: run.interrupt())
                handlers.callback(signal.signal, number, before)
        result = run.carry_out()
    sys.exit(EXIT_STATUS[result])
