"""`balancer block` and `balancer maintenance`: refuse a client, or close a route, for some time."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import click

from balancer.admin.restrictions import PATH, Decided
from balancer.cli.decision_options import message_option, scope_options
from balancer.cli.other_balancers import note_unaffected, with_other_version
from balancer.cli.running_daemon import RunningDaemon, print_notes, with_daemon
from balancer.cli.terminal import printable
from balancer.errors import BalancerError


def _options(function: Callable[..., None]) -> Callable[..., None]:
    function = scope_options(message_option(with_daemon(function)))
    function = click.option("--end", is_flag=True, help="End it now.")(function)
    return click.option("--for", "duration", metavar="DURATION", help="How long it lasts, such as 10m or 1h.")(function)


@click.command("block")
@click.argument("name", metavar="ADDRESS")
@_options
def command(daemon: RunningDaemon, **options: Any) -> None:
    """Refuse the clients of ADDRESS at all listeners. ADDRESS is an IP address, or a network such as 2001:db8::/64.

    New requests get 403. Requests under way, WebSockets, TCP connections and UDP sessions end. No `allow` lifts a
    block. It applies at all balancers of a cluster, and survives reloads and restarts. Exit status: 0 done, 1 refused,
    2 no daemon reached.
    """
    _decide(daemon, "block", **options)


@click.command("maintenance")
@click.argument("name", metavar="ROUTE")
@_options
def maintenance(daemon: RunningDaemon, **options: Any) -> None:
    """Answer new requests of ROUTE with 503, Retry-After and the route's error page. They do not count as failures.

    It applies at all balancers of a cluster, and survives reloads and restarts. Exit status: 0 done, 1 refused, 2 no
    daemon reached.
    """
    _decide(daemon, "maintenance", **options)


def _decide(
    daemon: RunningDaemon,
    kind: str,
    *,
    name: str,
    duration: str | None,
    end: bool,
    everywhere: bool | None,
    message: str,
) -> None:
    if end == (duration is not None):
        raise click.UsageError("give either --for with a duration, such as --for 1h, or --end")
    body = {"kind": kind, "name": printable(name), "for": duration and printable(duration), "end": end}
    answer = daemon.ask(PATH, "POST", {**body, "cluster": everywhere}, message=message)
    decided = daemon.decoded(answer, Decided)
    state = "has ended" if end else f"lasts until {decided.until}"
    where = ", in the whole cluster" if decided.everywhere else ""
    click.echo(printable(f"the {kind} of {decided.name} {state}{where}"))
    print_notes(decided.notes)
    note_unaffected(daemon, everywhere=decided.everywhere)
    if decided.everywhere and not end:
        with suppress(BalancerError):  # the change was made, so the command must not fail
            if names := printable(", ".join(with_other_version(daemon))):
                print_notes([f"another version runs at balancer {names}. One without `balancer {kind}` ignores this"])
