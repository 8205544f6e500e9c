"""The assignment of listening sockets to the workers that accept from them.

The worker of a slot accepts from the sockets of that slot. While a slot has no worker, the worker of another slot
adopts its sockets.

Invariant: every socket in use has a worker that accepts from it. The only exception is the short time between the death
of a worker and the moment when the supervisor notices it. When a socket is not needed any more, the supervisor closes
its copy before the workers close their copies. So the worker that empties the queue is the last process that has the
socket open.
"""

import asyncio
import socket
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack

from balancer.daemon.messages.worker import Listen, ListenOn, Unlisten
from balancer.daemon.processes.worker_process import WorkerError, WorkerProcess
from balancer.daemon.workers.http3_assignment import Http3Assignment
from balancer.daemon.workers.listening_sockets import ListeningSocket, ListeningSockets, Rebinding
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.ipc.message_channel import FDS_MAX
from balancer.transport.sockets.connection_balancing import forward
from balancer.transport.sockets.listening import refuse_new

log = get_logger()

COMMAND_TIMEOUT = 5.0
# After the kernel begins to refuse new connections, the sockets stay open for this many seconds. A distant client may
# have sent its SYN just before the refusals began. Its ACK arrives one round trip later, and must still be accepted.
HANDSHAKE = 0.25
SOCKETS_PER_MESSAGE = FDS_MAX // 3  # a UDP socket comes with two pipes


class SocketAssignment:
    """Gives sockets to workers, and takes them away. Callers make only one change of a slot at a time.

    `accepting()` returns the workers that may adopt the sockets of other slots.
    """

    def __init__(
        self,
        bindings: ListeningSockets,
        inboxes: Sequence[tuple[socket.socket, socket.socket]],
        accepting: Callable[[], list[WorkerProcess]],
    ) -> None:
        self._bindings = bindings
        self._inboxes = inboxes
        self._accepting = accepting
        # The worker of each slot, if it accepts connections or is about to accept.
        self._owners: dict[int, WorkerProcess] = {}
        # For each slot without a worker, the worker that has adopted its sockets.
        self._adopters: dict[int, WorkerProcess] = {}
        self._empty: set[int] = set()  # slots that wait for a worker to adopt them
        self.http3 = Http3Assignment(bindings.http3, self._owners, COMMAND_TIMEOUT)

    async def own(self, child: WorkerProcess) -> None:
        """Let `child` accept from the sockets of its own slot.

        If another worker has adopted the slot, that worker stops.
        """
        slot = child.slot
        self._owners[slot] = child
        self._empty.discard(slot)
        adopter = self._adopters.pop(slot, None)
        if adopter is not None and adopter.alive:
            await self._unlisten(adopter, self._bindings.own_of_slot(slot))
        await self._listen(child, self._bindings.of_slot(slot))
        await self.http3.update()

    def lost(self, child: WorkerProcess) -> list[int]:
        """Forget a worker that has ended. Returns the slots that it had adopted."""
        if self._owners.get(child.slot) is child:
            del self._owners[child.slot]
            self.http3.steer()
        adopted = [slot for slot, adopter in self._adopters.items() if adopter is child]
        for slot in adopted:
            del self._adopters[slot]
        return adopted

    async def lend(self, slot: int) -> None:
        """Lend the sockets of a slot without a worker to another worker. Choose the one with the fewest adopted slots.

        If no worker can accept, the slot waits for `lend_all`.
        """
        if slot in self._owners or slot in self._adopters:
            return
        self._empty.add(slot)
        lenders = self._accepting()
        sockets = self._bindings.own_of_slot(slot)
        # The slot may have no sockets of its own: all workers may share all sockets, or a stopping daemon has closed
        # them.
        if not lenders or not sockets:
            return
        adopted = list(self._adopters.values())
        adopter = min(lenders, key=adopted.count)
        self._adopters[slot] = adopter
        self.forward(slot)
        try:
            await self._listen(adopter, sockets)
        except WorkerError as error:
            # This adopter is ending, or it hangs. When it is removed, another worker adopts the slot.
            log.warning(events.WORKER_FAILED, worker=adopter.slot, error=str(error))

    async def lend_all(self) -> None:
        """Find workers for the slots that wait to be adopted. Call this when a new worker accepts connections."""
        for slot in list(self._empty):
            await self.lend(slot)

    def forward(self, slot: int) -> None:
        """Forward the connections in the inbox of `slot` to the worker that has adopted the slot.

        Call this only for a slot that has no worker of its own.
        """
        adopter = self._adopters.get(slot)
        if adopter is not None:
            forward(self._inboxes[slot][0], self._inboxes[adopter.slot][1])

    async def hand_over(self, child: WorkerProcess) -> None:
        """Let other workers accept in place of `child`, which is about to end.

        Before this call, make sure that `accepting()` does not return `child` any more.
        """
        slots = [child.slot, *self.lost(child)]
        for slot in slots:
            await self.lend(slot)
        sockets = [each for slot in slots for each in self._bindings.own_of_slot(slot) if slot in self._adopters]
        await self._unlisten(child, [*sockets, *(each for each in self._bindings.of_slot(child.slot) if each.shared)])

    async def switch(self, change: Rebinding) -> None:
        """Make the workers accept from the sockets in `change.added`, and stop accepting from `change.removed`."""
        self._bindings.apply(change)
        closing = {each.key for each in change.closing}
        moved = self._by_holder([each for each in change.removed if each.key not in closing])
        added = self._by_holder(change.added)
        last = self._by_holder(change.closing)
        await asyncio.gather(
            *(self._switch(child, moved.get(child, []), added.get(child, [])) for child in {*moved, *added})
        )
        await self.http3.update()
        if not change.closing:
            return
        refused = [refuse_new(each.sock) for each in change.closing]
        if any(refused):
            await asyncio.sleep(HANDSHAKE)
        self._bindings.close_removed(change)
        await asyncio.gather(*(self._unlisten(child, sockets) for child, sockets in last.items()))

    async def stop_accepting(self) -> None:
        """Ask all workers to accept the queued connections, and then to close their copies of the sockets.

        Other processes still use the sockets.
        """
        holders = self._by_holder(self._bindings.all())
        await asyncio.gather(*(self._unlisten(child, sockets) for child, sockets in holders.items()))
        self._bindings.http3.retire()
        await self.http3.update()

    def _by_holder(self, sockets: Iterable[ListeningSocket]) -> dict[WorkerProcess, list[ListeningSocket]]:
        """Group the sockets by the worker that accepts from them."""
        found: dict[WorkerProcess, list[ListeningSocket]] = {}
        for each in sockets:
            holder = self._owners.get(each.slot) or (None if each.shared else self._adopters.get(each.slot))
            if holder is not None:
                found.setdefault(holder, []).append(each)
        return found

    async def _switch(
        self, child: WorkerProcess, removed: Sequence[ListeningSocket], added: Sequence[ListeningSocket]
    ) -> None:
        await self._unlisten(child, removed)
        if not added:
            return
        try:
            await self._listen(child, added)
        except WorkerError as error:
            log.warning(events.WORKER_FAILED, worker=child.slot, error=str(error))
            child.kill()  # the next worker of this slot gets the correct sockets when it starts

    async def _listen(self, child: WorkerProcess, sockets: Sequence[ListeningSocket]) -> None:
        for first in range(0, max(len(sockets), 1), SOCKETS_PER_MESSAGE):
            part = sockets[first : first + SOCKETS_PER_MESSAGE]
            message = Listen(tuple(ListenOn(each.key, each.listener, each.bind) for each in part))
            with ExitStack() as stack:
                descriptors = []
                for each in part:
                    pipes = self._bindings.pipes_for_reader(each.sock) if each.bind.udp else ()
                    descriptors += [each.sock.fileno(), *(stack.enter_context(pipe).fileno() for pipe in pipes)]
                await child.set_up(message, timeout=COMMAND_TIMEOUT, descriptors=descriptors)

    async def _unlisten(self, child: WorkerProcess, sockets: Iterable[ListeningSocket]) -> None:
        keys = tuple(each.key for each in sockets)
        if keys:
            try:
                await child.request(Unlisten(keys), timeout=COMMAND_TIMEOUT)
            except WorkerError as error:
                log.warning(events.WORKER_FAILED, worker=child.slot, error=str(error))
