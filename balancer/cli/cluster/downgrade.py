"""Tells the operator when a change of users or roles has ended the way back to an earlier release."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import click

from balancer.client.coordination import Coordination
from balancer.client.errors import CoordinationError, RefusedError, UnsupportedError
from balancer.cluster.engine.log_entry import EntryKind
from balancer.cluster.member.way_back import lost_releases


@asynccontextmanager
async def noting_lost_releases(client: Coordination) -> AsyncIterator[None]:
    """A refused change may count too, because the log keeps its entry."""
    is_first = False
    with suppress(RefusedError, UnsupportedError):
        is_first = (await client.store_usage()).newest_kind < EntryKind.USER_COMMAND
    try:
        yield
    finally:
        if is_first:
            with suppress(CoordinationError):
                await _note(client)


async def _note(client: Coordination) -> None:
    kind = (await client.store_usage()).newest_kind
    engine = next((program.engine for program in (await client.programs()).values()), "")
    if (lost := lost_releases(kind, engine)) != lost_releases(EntryKind.COMMAND, engine):
        click.echo(f"from now on, {lost}")
