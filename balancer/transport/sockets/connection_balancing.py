"""Balancing of connections among workers: a busy worker passes new connections to a less busy worker.

The kernel spreads connections over SO_REUSEPORT sockets by a hash. In the long run this is fair. But when 4 workers get
64 connections, one of the workers gets fewer than 8 of them in about 2 % of the cases. Long-lived connections keep such
a split for hours. So if a worker has clearly more connections than the worker with the fewest, it passes a new
connection to another worker. It does this before it reads any data from the connection.

Invariant: the load of a worker is the number of its open connections plus the number of connections that are on their
way to it. A worker keeps a new connection only if its load then exceeds the lowest load by at most `slack`. So with n
workers and c connections that were opened one after the other, each worker has at least c/n - slack.

Passing a connection costs about 50 us, and `slack` keeps this rare. The decision costs less than 1 us. A passed
connection waits in a socket that the supervisor keeps open. So it is not lost if the receiving worker dies.
"""

import array
import asyncio
import contextlib
import math
import socket
from collections.abc import Awaitable, Callable, Iterable, MutableSequence, Sequence

import msgspec

# The slack is the tolerated difference in load between workers. It is at least this number of connections. A smaller
# difference between workers does no harm.
SLACK_MIN = 4
# Above SLACK_MIN, the slack is the smaller of two values. One is SLACK_SHARE of the mean load of all workers. The other
# is SLACK_SPREADS times the standard deviation that the kernel's hash causes in a worker's load.
SLACK_SHARE = 0.5
SLACK_SPREADS = 3.0
# The longest message in bytes. It has the number of its sender and the name of the listener.
_NAME_MAX = 1024
_AT_ONCE = 64  # at most this many connections are received in one turn of the event loop
_FDS = socket.CMSG_SPACE(array.array("i").itemsize)
_GIVER = 2  # a message begins with the number of its sender, which has this many bytes
# The sender number in two kinds of messages: wake-up messages ("rings"), and connections that the supervisor forwards.
# These messages are not counted in `given` and `taken`.
_FORWARDED = 0xFFFF

type Take = Callable[[str, socket.socket], Awaitable[None]]


class Loads:
    """The numbers of connections, which all workers can read. They are rows of the shared memory, or lists in tests.

    The index of a worker is the number of its slot.

    - `connections[w][0]`: open connections of worker w.
    - `given[w][v]`: connections that w has passed to v so far.
    - `taken[w][v]`: connections that w has received from v so far.
    - `accepting[w][0]`: 1 while w serves.

    A worker writes only its own rows. If a new process replaces a worker, it continues with the inbox and with the
    values of `given` and `taken` of that slot.
    """

    __slots__ = ("accepting", "connections", "given", "taken")

    def __init__(
        self,
        connections: Sequence[Sequence[int]],
        given: Sequence[MutableSequence[int]],
        taken: Sequence[MutableSequence[int]],
        accepting: Sequence[Sequence[int]],
    ) -> None:
        self.connections = connections
        self.given = given
        self.taken = taken
        self.accepting = accepting

    def of(self, worker: int) -> int:
        """Return the number of connections that `worker` has or that are on their way to it. O(workers)."""
        under_way = sum(row[worker] for row in self.given) - sum(self.taken[worker])
        # `under_way` is below 0 if a worker was killed between passing a connection and counting it.
        return self.connections[worker][0] + max(under_way, 0)


def pair() -> tuple[socket.socket, socket.socket]:
    """Create the inbox of a worker slot. Return the end for the slot's worker, and the end for all other workers."""
    inbox, outlet = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    inbox.setblocking(False)
    outlet.setblocking(False)
    return inbox, outlet


class ConnectionBalancing:
    """Passes connections of one worker to other workers, and receives the connections that they pass to it.

    `outlets[v]` writes to the inbox of worker v. `take` is called to serve a connection.
    """

    def __init__(
        self, own: int, loads: Loads, *, inbox: socket.socket, outlets: Sequence[socket.socket], take: Take
    ) -> None:
        self._own = own
        self._loads = loads
        self._inbox = inbox
        self._outlets = outlets
        self._take = take
        self._loop = asyncio.get_running_loop()
        self._others = [worker for worker in range(len(outlets)) if worker != own]
        self._tasks: set[asyncio.Task[None]] = set()
        self.rung: Callable[[], None] | None = None  # called when another worker wakes this worker with `ring`
        self.giving = True  # whether to pass connections to other workers; False when this worker begins to stop

    def start(self) -> None:
        """Start to receive connections, including those that were sent to an earlier process of this slot.

        Call this method while `accepting` is 0 for this slot. At that time no worker passes further connections, so the
        inbox is complete.
        """
        waiting = []
        while (message := _receive(self._inbox)) is not None:
            waiting.append(message)
        for giver in range(len(self._outlets)):
            left = sum(message.giver == giver for message in waiting)
            self._loads.taken[self._own][giver] = self._loads.given[giver][self._own] - left
        for message in waiting:
            self._accept(message)
        self._loop.add_reader(self._inbox.fileno(), self._readable)

    def stop(self) -> None:
        """Stop receiving connections. The next worker of this slot gets the connections in the inbox."""
        self._loop.remove_reader(self._inbox.fileno())

    def use(self, workers: Iterable[int]) -> None:
        """Pass connections only to the workers with these slots from now on."""
        self._others = [worker for worker in workers if worker != self._own]

    def better(self) -> int | None:
        """Return the worker that should get a connection that just arrived here, or None if this worker should keep it.

        Call this before the connection is counted. O(workers), or O(workers squared) if this worker seems to have too
        many connections.
        """
        if not self.giving or not self._others:
            return None
        connections, accepting = self._loads.connections, self._loads.accepting
        in_handshake = self._loads.given[self._own][self._own] - self._loads.taken[self._own][self._own]
        own = lowest = total = connections[self._own][0] + in_handshake + 1
        if own <= SLACK_MIN:
            return None
        candidates = []
        for worker in self._others:
            if accepting[worker][0]:
                candidates.append(worker)
                count = connections[worker][0]
                total += count
                if count < lowest:
                    lowest = count
        if own <= lowest + SLACK_MIN or own <= lowest + _slack(total, len(candidates) + 1):
            return None
        loads = {worker: self._loads.of(worker) for worker in candidates}
        own = self._loads.of(self._own) + 1
        best = min(candidates, key=loads.__getitem__)
        return best if own > loads[best] + _slack(own + sum(loads.values()), len(candidates) + 1) else None

    def give(self, worker: int, listener: str, descriptor: int) -> bool:
        """Pass a connection to `worker`, and return True. The caller must then close `descriptor`.

        Return False if the inbox of `worker` is full or the kernel has no memory. The caller must then keep the
        connection.
        """
        if not _send(self._outlets[worker], self._own, listener, descriptor):
            return False
        self._loads.given[self._own][worker] += 1
        return True

    def passes(self, listener: str, descriptor: int) -> bool:
        """Pass a new, unread connection to a less busy worker, if there is one. The caller must then close it."""
        better = self.better()
        return better is not None and self.give(better, listener, descriptor)

    def arrived(self, listener: str, connection: socket.socket) -> None:
        """Pass a new, unread connection to a less busy worker, or let `take` serve it here."""
        if self.passes(listener, connection.fileno()):
            connection.close()
            return
        self.handshake_began()  # it ends with `take`
        self._accept(_Message(self._own, listener, connection))

    def handshake_began(self) -> None:
        """Count a connection that stays here, but is not open yet, as on its way to this worker."""
        self._loads.given[self._own][self._own] += 1

    def handshake_ended(self) -> None:
        self._count(self._own)

    def ring(self, worker: int) -> None:
        """Wake another worker with a message that has no connection. If the inbox is full, the message is not needed,
        because that worker wakes up anyway.
        """
        with contextlib.suppress(OSError):
            self._outlets[worker].send(_FORWARDED.to_bytes(_GIVER, "little"))

    # ---- connections from other workers

    def _readable(self) -> None:
        is_rung = False
        for _ in range(_AT_ONCE):
            message = _receive(self._inbox)
            if message is None:
                break
            is_rung = is_rung or not message.listener
            self._accept(message)
        if is_rung and self.rung is not None:
            self.rung()

    def _accept(self, message: _Message) -> None:
        if message.connection is None:
            self._count(message.giver)
            return
        task = asyncio.ensure_future(self._make_ours(message.giver, message.listener, message.connection))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _make_ours(self, giver: int, listener: str, connection: socket.socket) -> None:
        try:
            await self._take(listener, connection)
        except OSError:
            connection.close()  # the client has closed the connection, or the handshake failed
        finally:
            self._count(giver)

    def _count(self, giver: int) -> None:
        if giver != _FORWARDED:
            self._loads.taken[self._own][giver] += 1


class _Message(msgspec.Struct, frozen=True):
    """A message in an inbox. `connection` is None if the kernel closed it, because there was no free descriptor. A
    wake-up message (`ring`) has neither a connection nor a listener.
    """

    giver: int
    listener: str
    connection: socket.socket | None


def _receive(inbox: socket.socket) -> _Message | None:
    try:
        data, ancillary, _, _ = inbox.recvmsg(_NAME_MAX, _FDS, socket.MSG_CMSG_CLOEXEC)
    except BlockingIOError, InterruptedError:
        return None
    descriptors = array.array("i")
    for level, kind, payload in ancillary:
        if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
            descriptors.frombytes(payload)
    if not data:
        return None
    connection = None
    if descriptors:
        connection = socket.socket(fileno=descriptors[0])
        connection.setblocking(False)
    return _Message(int.from_bytes(data[:_GIVER], "little"), data[_GIVER:].decode(), connection)


def _send(outlet: socket.socket, giver: int, listener: str, descriptor: int) -> bool:
    rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [descriptor]))]
    try:
        outlet.sendmsg([giver.to_bytes(_GIVER, "little") + listener.encode()], rights)
    except OSError:
        return False
    return True


def forward(inbox: socket.socket, outlet: socket.socket) -> int:
    """Send the connections in `inbox`, whose slot has no worker, to another worker. Return their number."""
    count = 0
    while (message := _receive(inbox)) is not None:
        if message.connection is not None:
            count += _send(outlet, _FORWARDED, message.listener, message.connection.fileno())
            message.connection.close()
    return count


def _slack(total: int, workers: int) -> float:
    mean = total / workers
    return max(SLACK_MIN, min(SLACK_SHARE * mean, SLACK_SPREADS * math.sqrt(mean)))
