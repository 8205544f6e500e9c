"""The options of commands that change what is live: where they act, and a message for the history."""

import functools
from collections.abc import Callable
from typing import Any

import click

from balancer.admin.authors import MESSAGE_MAX


def _checked_message(_context: click.Context, _option: click.Parameter, text: str) -> str:
    if len(text) > MESSAGE_MAX:
        raise click.BadParameter(f"it has {len(text):,} characters; write at most {MESSAGE_MAX}")
    return text


message_option = click.option(
    "-m", "--message", default="", metavar="TEXT", callback=_checked_message, help="The reason, for the history."
)


def scope_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add --cluster and --local. The command gets `everywhere`, which is None if the daemon shall decide.

    Write it above `with_daemon`, so that a wrong use is reported before the daemon is looked for.
    """

    @click.option("--cluster", is_flag=True, help="Act at all balancers of the cluster, also those that start later.")
    @click.option("--local", is_flag=True, help="Act at this balancer alone, also if the pool is shared.")
    @functools.wraps(function)
    def scoped(*arguments: Any, cluster: bool, local: bool, **rest: Any) -> None:
        if cluster and local:
            raise click.UsageError("give --cluster or --local, not both")
        function(*arguments, everywhere=cluster if cluster or local else None, **rest)

    return scoped
