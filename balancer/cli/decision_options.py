"""The options of commands that change what is live: where they act, and a message for the history."""

import functools
import shlex
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Any

import click

from balancer.admin.authors import MESSAGE_MAX
from balancer.cli.running_daemon import OutOfReachExit


def _checked_message(_context: click.Context, _option: click.Parameter, text: str) -> str:
    if len(text) > MESSAGE_MAX:
        raise click.BadParameter(f"it has {len(text):,} characters; write at most {MESSAGE_MAX}")
    return text


message_option = click.option(
    "-m", "--message", default="", metavar="TEXT", callback=_checked_message, help="The reason, for the history."
)


def scope_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add --cluster and --local. The command gets `everywhere`, which is None if the daemon shall decide.

    If the cluster does not answer, the error has the command's local form. For that, write this above `with_daemon`.
    """

    @click.option("--cluster", is_flag=True, help="Act at all balancers of the cluster, also those that start later.")
    @click.option("--local", is_flag=True, help="Act at this balancer alone, also if the pool is shared.")
    @functools.wraps(function)
    def scoped(*arguments: Any, cluster: bool, local: bool, **rest: Any) -> None:
        if cluster and local:
            raise click.UsageError("give --cluster or --local, not both")
        try:
            function(*arguments, everywhere=cluster if cluster or local else None, **rest)
        except OutOfReachExit as error:
            typed = click.get_current_context().meta.get("arguments")
            if local or not typed:
                raise
            raise OutOfReachExit(f"{error.message}\nTo change only this balancer: {local_form(typed)}") from None

    return scoped


def local_form(typed: Sequence[str]) -> str:
    """Return the command with these arguments, but with --local in place of --cluster."""
    end = typed.index("--") if "--" in typed else len(typed)
    pairs = pairwise(["", *typed[:end]])
    kept = [word for before, word in pairs if word != "--cluster" or before in ("-m", "--message")]
    return shlex.join(["balancer", *kept, "--local", *typed[end:]])
