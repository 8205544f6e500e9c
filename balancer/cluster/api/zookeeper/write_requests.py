"""Decodes the writes of all connections, and encodes their replies. A large `multi` takes several turns of the loop.

Invariant: a member handles one large `multi` at a time. That bounds its memory, and the delay for the
writes and handshakes of other clients.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import nullcontext
from itertools import islice
from typing import Final

from balancer.cluster.api.zookeeper import wire
from balancer.cluster.store.tree.commands import Operation, Written

PER_TURN: Final = 500  # operations, which take a few milliseconds; a `multi` with as many is large


class WriteRequests:
    def __init__(self) -> None:
        self._large = asyncio.Lock()

    async def answer(
        self, xid: int, op: int, reader: wire.Reader, write: Callable[[Sequence[Operation]], Awaitable[Written]]
    ) -> bytes:
        unread = wire.read_writes(op, reader)
        parts = list(islice(unread, PER_TURN))
        async with self._large if len(parts) == PER_TURN else nullcontext():
            parts += await _in_turns(unread)
            written = await write([operation for _, operation in parts])
            if written.error and (op != wire.Op.MULTI or written.failed < 0):
                return wire.reply(xid, written.zxid, error=written.error)
            results = await _in_turns(wire.results(op, [code for code, _ in parts], written))
            return wire.reply(xid, written.zxid, b"".join(results))


async def _in_turns[T](items: Iterator[T]) -> list[T]:
    found = []
    for item in items:
        found.append(item)
        if len(found) % PER_TURN == 0:
            await asyncio.sleep(0)
    return found
