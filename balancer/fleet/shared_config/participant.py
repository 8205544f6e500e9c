"""Carries out the orders of a push at this balancer.

An order can take minutes, but the relay passes only one at a time. So it runs in the background, and its sender repeats
it until the verdict is there.

Invariant: an order runs only once, and only while its push is running.
"""

import asyncio
from typing import Final

import msgspec

from balancer.admin.deployments import Relayed
from balancer.cluster.store.errors import CoordinationError
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.key_space import LOOK_EVERY, KeySpace
from balancer.fleet.shared_config.follower import Follower
from balancer.fleet.shared_config.orders import Order, Verdict, seal
from balancer.transport.scheduling.background import Background
from balancer.transport.scheduling.containment import contained

_ANSWER_WITHIN: Final = 2.0  # seconds


class Participant:
    def __init__(self, keys: KeySpace, follower: Follower) -> None:
        self._keys = keys
        self._follower = follower
        self._latest: tuple[Order, asyncio.Task[Verdict]] | None = None
        self._running = Background()

    async def obey(self, text: str) -> Relayed:
        """Answer another balancer."""
        try:
            order = msgspec.json.decode(text, type=Order)
        except msgspec.DecodeError as error:
            return Relayed(400, str(error), "bad_body")
        return Relayed(200, seal(await self.verdict(order), order, await self._keys.keyring()))

    async def verdict(self, order: Order) -> Verdict:
        if order.name not in self._follower.in_use:
            return Verdict(includes=False)
        if order.action == "settle":
            return await self._settled(order)
        if self._latest is None or self._latest[0] != order:
            self._latest = order, self._running.start(self._carry_out(order))
        _, task = self._latest
        await asyncio.wait([task], timeout=_ANSWER_WITHIN)
        if task.cancelled():
            return Verdict(problems=["it is stopping"])
        return task.result() if task.done() else Verdict(is_pending=True)

    def close(self) -> None:
        self._running.cancel()

    async def _carry_out(self, order: Order) -> Verdict:
        current = self._follower.current
        if current.has_cluster_token and order.action == "check":  # the push may need a secret of a moment ago
            await current.refresh()
        try:
            stored = await current.store_of(order.name)
            text = await stored.text_of_push(order.revision, order.digest)
        except (CoordinationError, UnreadableJsonError) as error:
            return Verdict(problems=[str(error)])
        with contained("shared configurations"):
            if order.action == "check":
                return await self._follower.check(order, text)
            return await self._follower.try_out(order, text)
        return Verdict(problems=["an internal error; see `task.failed` in its log"])

    async def _settled(self, order: Order) -> Verdict:
        self._follower.current.read_again()
        for _ in range(round(_ANSWER_WITHIN / LOOK_EVERY)):
            if self._follower.settled_revision >= order.revision:
                return self._follower.verdict_on_current(order.name)
            await asyncio.sleep(LOOK_EVERY)
        return Verdict(is_pending=True)
