"""The rest of a worker's life after the death of its supervisor. The keeper decides, through the `lifeline`:

    no order     The worker serves with the last configuration and health.
    STEP_DOWN    It accepts no more clients, and finishes its exchanges as after an upgrade.
    STOP         It finishes them within the grace times of a stop.
    no keeper    It ends within 5 seconds, unless the keeper has left for a restart.

Invariant: an orphan sends nothing to a pool with a `role`, because nobody would tell it of a new primary.
"""

import asyncio
import signal
import socket
from typing import Final

from balancer.daemon.messages.worker import BUSY_AFTER_UPGRADE, EXCHANGES_AFTER_UPGRADE
from balancer.daemon.workers import lifeline
from balancer.health.standing import HealthState, Standing
from balancer.proxy.server import ProxyServer

LAST_SECONDS: Final = 4.5  # for the open exchanges, without a keeper; closing the access log takes the rest
ALARM: Final = 7  # if the event loop hangs for this many seconds, the kernel ends the worker
# Seconds in which busy clients learn of the end from a response. Idle ones are closed then, so that no later request
# meets a backend that was drained meanwhile.
_ANNOUNCED: Final = 2.0
_LOOK_EVERY: Final = 0.05


class Orphan:
    def __init__(self, server: ProxyServer, keeper: socket.socket | None) -> None:
        self._server = server
        self._keeper = keeper

    async def run(self) -> None:
        """Return when the worker can end."""
        self._close_pools_with_role()
        orders = await self._until_ordered(lifeline.STEP_DOWN, lifeline.STOP)
        async with asyncio.TaskGroup() as tasks:
            limiting = tasks.create_task(self._limit_time())
            if lifeline.STEP_DOWN in orders:
                await self._step_down()
            await self._server.stop_listening()
            await self._server.finish(EXCHANGES_AFTER_UPGRADE, self._server.snapshot.config.tunnel_grace)
            limiting.cancel()

    def _close_pools_with_role(self) -> None:
        server = self._server
        pools = {pool.name for pool in server.snapshot.config.pools if pool.health_check and pool.health_check.role}
        backends = (*server.snapshot.backends.values(), *server.retired.backends().values())
        closed = [Standing(each.slot, HealthState.WRONG_ROLE, weight=1) for each in backends if each.pool in pools]
        if closed:
            server.apply_standings(closed, sorted(pools))

    async def _step_down(self) -> None:
        """`stop_listening` alone would block the sockets for the new workers too."""
        self._server.announce_close(BUSY_AFTER_UPGRADE)
        self._server.udp.release_all()
        await self._server.listeners.unlisten_all()
        if self._server.downstreams:
            await asyncio.sleep(_ANNOUNCED)

    async def _limit_time(self) -> None:
        config = self._server.snapshot.config
        if lifeline.STOP in await self._until_ordered(lifeline.STOP):
            self._server.hasten(config.shutdown_grace, config.tunnel_grace)
            await self._until_ordered()
        self._server.hasten(LAST_SECONDS, LAST_SECONDS)

    async def _until_ordered(self, *awaited: bytes) -> bytes:
        """Wait for one of these orders, or for the loss of the keeper. Return all orders."""
        while self._keeper is not None:
            signal.alarm(ALARM)
            has_ended = lifeline.is_cut(self._keeper)  # first, so that its last orders are seen
            orders = lifeline.orders(self._keeper)
            is_lost = has_ended and lifeline.KEEPER_LEAVES not in orders
            if is_lost or any(each in orders for each in awaited):
                return orders
            await asyncio.sleep(_LOOK_EVERY)
        return b""
