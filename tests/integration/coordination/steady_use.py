"""Clients that use a cluster without a pause while its members are upgraded: `with SteadyUse(urls) as use: ...`.

They run in a thread with its own event loop. They write keys, take turns at holding a lock, and watch the written keys.
An observer repeatedly asks each member whether it leads.
"""

import asyncio
import threading
from collections.abc import Coroutine, Iterable, Sequence
from contextlib import suppress
from itertools import pairwise
from time import monotonic
from types import TracebackType
from typing import Any, Self

from balancer.client import Coordination
from balancer.client.errors import CoordinationError
from balancer.client.http import Server
from balancer.client.json import decoded
from balancer.client.tls import Tls
from balancer.cluster.store.responses import StatusResponse
from balancer.transport.api.http_client import ExchangeError

_WRITERS = 4
_PATIENCE = 30.0


class SteadyUse:
    """Four writers, two clients that take turns at holding a lock, a watch, and an observer of the leaders.

    `acknowledged` has the written keys, with the moments of their answers. `kept` has the keys in the store at the end,
    `seen` those that the watch reported, and `errors` the exceptions that clients had to handle. `led` has the moments
    at which a member reported that it leads. `pause` is the time between two requests of one client, in seconds.
    """

    def __init__(self, urls: Sequence[str], name: str, *, tls: Tls | None = None, pause: float = 0.01) -> None:
        self._urls = [*urls]
        self._name = name
        self._tls = tls
        self._pause = pause
        self.acknowledged: dict[str, float] = {}
        self.kept: set[str] = set()
        self.seen: list[str] = []
        self.tokens: list[int] = []
        self.errors: list[str] = []
        self.led: list[float] = []
        self._holders = 0
        self._ended = False
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()), name="steady-use")

    def start(self) -> None:
        """Start the clients if they are not running yet."""
        if self._thread.ident is None:
            self._thread.start()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.stop()

    def stop(self) -> None:
        """End all clients when the watch has reported every acknowledged write, or after a long wait."""
        self._ended = True
        self._thread.join()

    # ---- the clients

    def _client(self) -> Coordination:
        return Coordination(self._urls, tls=self._tls)

    async def _run(self) -> None:
        async with self._client() as client:
            began = asyncio.Event()
            watching = asyncio.create_task(self._watch(client, began))
            await began.wait()
            works: list[Coroutine[Any, Any, None]] = [self._write(number) for number in range(_WRITERS)]
            works += [self._lock(), self._lock(), *(self._observe(url) for url in self._urls)]
            await asyncio.gather(*works)
            until = monotonic() + _PATIENCE
            while not self.acknowledged.keys() <= {*self.seen} and monotonic() < until:
                await asyncio.sleep(self._pause)
            self.kept = {kv.key.decode() for kv in (await client.get_prefix(f"{self._name}/")).kvs}
            watching.cancel()
            with suppress(asyncio.CancelledError):
                await watching

    async def _watch(self, client: Coordination, began: asyncio.Event) -> None:
        async with client.watch(f"{self._name}/", prefix=True) as events:
            began.set()
            async for event in events:
                self.seen.append(event.kv.key.decode())

    async def _write(self, writer: int) -> None:
        async with self._client() as client:
            number = 0
            while not self._ended:
                key = f"{self._name}/{writer}/{number}"
                number += 1
                try:
                    await client.put(key, "written")
                except CoordinationError as error:
                    self.errors.append(f"{type(error).__name__}: {error}")
                else:
                    self.acknowledged[key] = monotonic()
                await asyncio.sleep(self._pause)

    async def _lock(self) -> None:
        async with self._client() as client:
            while not self._ended:
                try:
                    async with client.lock("turn", ttl=10, interrupt=False) as grant:
                        self._holders += 1
                        assert self._holders == 1, "two clients hold the lock"
                        self.tokens.append(grant.token)
                        await asyncio.sleep(self._pause)
                        self._holders -= 1
                except CoordinationError as error:
                    self.errors.append(f"{type(error).__name__}: {error}")
                await asyncio.sleep(self._pause)

    async def _observe(self, url: str) -> None:
        server = Server(url, self._tls)
        while not self._ended:
            with suppress(ExchangeError, CoordinationError):
                answer = await server.exchange("/v3/maintenance/status", b"{}", timeout=1.0)
                status = decoded(answer.body, StatusResponse)
                if answer.status == 200 and status.leader == status.header.member_id:
                    self.led.append(monotonic())
            await asyncio.sleep(self._pause)
        server.close()

    # ---- the result

    def check(self) -> None:
        """Raise AssertionError if a write was lost, if the watch missed or repeated a write, or if a fencing token
        decreased.
        """
        assert self.acknowledged, self.errors[:5]
        assert self.tokens, self.errors[:5]
        assert not self.acknowledged.keys() - self.kept, "acknowledged writes are lost"
        unseen = self.acknowledged.keys() - {*self.seen}
        assert not unseen, "a watch missed acknowledged writes"
        assert len(self.seen) == len({*self.seen}), "a watch saw a write twice"
        assert self.tokens == sorted(self.tokens), "fencing tokens went back"


def longest_gap(moments: Iterable[float]) -> float:
    """The longest time between two moments, in seconds."""
    return max((later - earlier for earlier, later in pairwise(sorted(moments))), default=0.0)
