"""`balancer weight`: change the weight of a backend while the daemon runs."""

import re
from typing import Any
from urllib.parse import urlencode

import click
import msgspec

from balancer.admin.status import PoolStatus
from balancer.cli.decision_options import message_option, scope_options
from balancer.cli.other_balancers import note_unaffected
from balancer.cli.pool_shares import shares_line
from balancer.cli.running_daemon import RunningDaemon, print_notes, with_daemon
from balancer.errors import BalancerError

_WEIGHT_MAX = 65535
_OF_FILE = "file"
_NEGATIVE = re.compile(r"-[0-9][0-9.]*", re.ASCII)


class _Pools(msgspec.Struct):
    pools: list[PoolStatus]


class _WeightOrFile(click.ParamType):  # type: ignore[type-arg]
    """A number, or the word `file` for the weight in the configuration file."""

    name = "weight"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value == _OF_FILE:
            return value
        if not (value.isascii() and value.isdecimal() and len(value) < 10 and int(value) <= _WEIGHT_MAX):
            self.fail(f"{value!r} is neither a number from 0 to {_WEIGHT_MAX} nor the word {_OF_FILE}", param, ctx)
        return int(value)


class _Command(click.Command):
    """Treats a negative number as the weight, and not as an option, so that the error message is about the weight."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        negative = [word for word in args if _NEGATIVE.fullmatch(word)]
        if negative and "--" not in args:
            args = [*(word for word in args if word not in negative), "--", *negative]
        return super().parse_args(ctx, args)


@click.command("weight", cls=_Command)
@click.argument("pool")
@click.argument("backend")
@click.argument("weight", metavar="N", type=_WeightOrFile())
@scope_options
@message_option
@with_daemon
def command(
    daemon: RunningDaemon, pool: str, backend: str, weight: int | str, everywhere: bool | None, message: str
) -> None:
    """Set the weight of BACKEND of POOL to N, from 0 to 65535. 0 means no new clients; sticky sessions by cookie
    or header stay until a drain. The word `file` restores the weight in the configuration file.

    The command then prints each backend's share of the pool. Load, sessions and a slow start can shift these shares.

    It acts on the same balancers as `drain`. The weight stays after reloads, until it is set again. A local weight also
    ends if the backend's weight in the file changes. Exit status: 0 done, 1 refused, 2 no daemon reached.
    """
    changed = daemon.change_backend(pool, backend, {"weight": weight}, everywhere=everywhere, message=message)
    where = " in the whole cluster" if changed.everywhere else ""
    now = "the weight of the file again" if weight == _OF_FILE else f"weight {weight}"
    click.echo(f"pool {pool}: backend {backend} has {now}{where}")
    _print_shares(daemon, pool, backend)
    print_notes(changed.notes)
    note_unaffected(daemon, everywhere=changed.everywhere)


def _print_shares(daemon: RunningDaemon, pool: str, backend: str) -> None:
    query = urlencode({"only": pool}, errors="surrogateescape")
    try:
        listed = daemon.decoded(daemon.ask(f"/api/v1/pools?{query}"), _Pools).pools
    except BalancerError as error:  # the change was made, so the command must not fail
        print_notes([f"the resulting shares are not known: {error}"])
        return
    for each in listed:
        if each.name == pool and (line := shares_line(each, backend)):
            click.echo(line)
