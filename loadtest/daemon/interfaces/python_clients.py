"""A user's program with both Python clients. It runs in the Python of the measured balancer, without `loadtest`.

`serve` reads lines such as `blocking put`, calls that method, and prints a line.
"""

import asyncio
import sys
from itertools import batched, islice

from balancer.client import Coordination, blocking, put

_VALUE = "v" * 100


def _expect(count: int, wanted: int) -> None:
    if count != wanted:
        raise SystemExit(f"the client got {count} results instead of {wanted}")


class AsyncioCalls:
    def __init__(self, keys: int, calls: int, revision: int) -> None:
        self._client = Coordination()
        self._keys = keys
        self._calls = calls
        self._revision = revision

    async def put(self) -> None:
        for n in range(self._calls):
            await self._client.put(f"asyncio/{n}", _VALUE)

    async def get(self) -> None:
        found = [await self._client.get(f"keys/{n}") for n in range(self._calls)]
        _expect(self._calls - found.count(None), self._calls)

    async def gather(self) -> None:
        await asyncio.gather(*(self._client.put(f"gathered/{n}", _VALUE) for n in range(self._calls)))

    async def txn(self) -> None:
        for batch in batched(range(self._keys), 100, strict=False):
            await self._client.txn([], then=[put(f"asyncio/{n}", _VALUE) for n in batch])

    async def prefix(self) -> None:
        _expect(len((await self._client.get_prefix("keys/")).kvs), self._keys)

    async def watch(self) -> None:
        async with self._client.watch("keys/", prefix=True, start_revision=self._revision) as events:
            for _ in range(self._keys):
                await anext(aiter(events))

    async def lock(self) -> None:
        for _ in range(self._calls):
            async with self._client.lock("job"):
                pass


class BlockingCalls:
    def __init__(self, keys: int, calls: int, revision: int) -> None:
        self._client = blocking.Coordination()
        self._keys = keys
        self._calls = calls
        self._revision = revision

    def put(self) -> None:
        for n in range(self._calls):
            self._client.put(f"blocking/{n}", _VALUE)

    def get(self) -> None:
        found = [self._client.get(f"keys/{n}") for n in range(self._calls)]
        _expect(self._calls - found.count(None), self._calls)

    def prefix(self) -> None:
        _expect(len(self._client.get_prefix("keys/").kvs), self._keys)

    def watch(self) -> None:
        with self._client.watch("keys/", prefix=True, start_revision=self._revision) as events:
            _expect(len(list(islice(events, self._keys))), self._keys)

    def lock(self) -> None:
        for _ in range(self._calls):
            with self._client.lock("job"):
                pass


def serve(keys: int, calls: int, revision: int) -> None:
    """The cluster has `keys` keys below keys/, which were written from `revision` on."""
    with asyncio.Runner() as runner:
        asyncio_calls = AsyncioCalls(keys, calls, revision)
        blocking_calls = BlockingCalls(keys, calls, revision)
        for client, name in map(str.split, sys.stdin):
            if client == "asyncio":
                runner.run(getattr(asyncio_calls, name)())
            else:
                getattr(blocking_calls, name)()
            print("done", flush=True)
