"""The store of the cache in one process: a supervisor's side and workers' sides, with real memory and channels."""

import asyncio
import os
from typing import Any

from balancer.cache.store.entry import Entry
from balancer.cache.store.fill import Fill
from balancer.cache.store.memory import Memory
from balancer.cache.store.open_store import OpenStore
from balancer.cache.store.store import Store
from balancer.config import model

MIB = 1024 * 1024
DEADLINE = 20.0

_waiting: list[asyncio.Task[None]] = []


def open_store(size: int = 64 * MIB, largest: int = 0) -> OpenStore:
    """Call this inside the event loop, and `close` the result at the end."""
    return OpenStore(Memory.create(), model.CacheStore(size=size, max_response=largest or size // 8))


def connect(supervisor: OpenStore, store: Store | None = None) -> Store:
    """Open a worker's store, for example the `cache` of a `ProxyServer`."""
    store = store or Store()
    store.open(Memory(os.dup(supervisor.memory.fd)), supervisor.connect())
    return store


def start(size: int = 8 * MIB, largest: int = 0) -> tuple[OpenStore, list[Store]]:
    """Return a supervisor's store and four workers. They are closed when the test's event loop cancels its tasks."""
    supervisor = open_store(size, largest)
    workers = [connect(supervisor) for _ in range(4)]

    def close(task: asyncio.Task[None]) -> None:
        _waiting.remove(task)
        for worker in workers:
            worker.close()
        supervisor.close()

    _waiting.append(asyncio.create_task(asyncio.sleep(3600)))
    _waiting[-1].add_done_callback(close)
    return supervisor, workers


class Client:
    """A waiter that asks at once. `answer` becomes an Entry, a Fill, "alone" or "failed". The URL is the key."""

    def __init__(self, store: Store, key: bytes, language: bytes = b"", **settings: Any) -> None:
        self.answer: asyncio.Future[Entry | Fill | str] = asyncio.get_running_loop().create_future()
        self._language = language
        if not store.ask(key, key, self, **settings):
            self.alone(False)

    def variant(self, vary: bytes) -> bytes:
        return self._language

    def found(self, entry: Entry) -> None:
        self.answer.set_result(entry)

    def fill(self, fill: Fill) -> None:
        self.answer.set_result(fill)

    def alone(self, failed: bool) -> None:
        self.answer.set_result("failed" if failed else "alone")

    async def result(self) -> Entry | Fill | str:
        return await asyncio.wait_for(self.answer, DEADLINE)

    async def entry(self) -> Entry:
        answer = await self.result()
        assert isinstance(answer, Entry), answer
        return answer

    async def granted(self) -> Fill:
        answer = await self.result()
        assert isinstance(answer, Fill), answer
        return answer


def complete(fill: Fill, body: bytes, language: bytes = b"") -> None:
    assert fill.begin(b"head", b"language" if language else b"", language, len(body)) is not None
    assert fill.write(body)
    fill.finish()


async def put(store: Store, key: bytes, body: bytes, language: bytes = b"", rejected: Entry | None = None) -> Entry:
    """Store a response, and return its entry."""
    complete(await Client(store, key, language, rejected=rejected).granted(), body, language)
    return await Client(store, key, language, rejected=rejected).entry()


async def has(store: Store, key: bytes, language: bytes = b"") -> bool:
    answer = await Client(store, key, language).result()
    if isinstance(answer, Fill):
        answer.give_up(failed=False)
    return isinstance(answer, Entry)


async def settled(*stores: Store) -> None:
    """Wait until the supervisor has handled all earlier reports of these workers, and they have its answers."""
    for store in (*stores, *stores):
        await has(store, b"settled")
