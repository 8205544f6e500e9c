"""The context of a source whose daemon is in charge."""

import asyncio

from balancer.daemon.sources.found_backends import UpdatePools
from balancer.daemon.sources.source import SourceContext


def in_charge(update: UpdatePools) -> SourceContext:
    context = SourceContext(update, lambda: update(()), asyncio.Event())
    context.took_charge.set()
    return context
