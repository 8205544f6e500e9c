"""Finds the group of addresses at which a server accepts connections."""

import asyncio

from balancer.daemon.sources.names.address_groups import Groups
from balancer.transport.probes.open_port import accepts
from balancer.transport.scheduling.races import started

TIMEOUT = 0.5
"""Seconds allowed for testing one group: enough for distant servers, and short enough for the daemon's start."""
TRIED_MAX = 3
"""Up to this many addresses are tested in each group, because the server at the first address may be down."""


async def first_accepting(groups: Groups, port: int) -> str | None:
    """Return the first group with an address that accepts a connection, or None."""
    for name, addresses in groups.items():
        with started(accepts(address, port, TIMEOUT) for address in addresses[:TRIED_MAX]) as tries:
            for each in asyncio.as_completed(tries):
                if await each:
                    return name
    return None
