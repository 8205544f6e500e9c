"""`python -m tests.fuzz.socket_layer`: random operations on transports of the socket layer, and on their peers.

An input has a few connections on one poller, with and without TLS. Their protocols also act from inside their
callbacks, on any connection, and splice to any. Peers split the wire anywhere, update keys, damage records and reset.
The model:

- Content arrives in order, and completely unless one side has broken the connection. What the kernel had before a
  reset arrives too.
- A protocol gets nothing while it is paused or closed, or while a method of a transport runs.
- Nothing stalls, `connection_lost` comes once, and no descriptor or protocol stays.

`tests.fuzz.sanitized --peer socket` runs this with the sanitizers for addresses and undefined behaviour.
"""

import select
import socket
import ssl
import sys
import time
import weakref
from collections.abc import Callable
from contextlib import ExitStack, suppress
from random import Random

from balancer.transport.sockets.layer import _layer, extension
from balancer.transport.sockets.layer.handshake import Handshake
from tests.fuzz.findings import check
from tests.fuzz.numbered import Campaign
from tests.support.network.bystanders import Bystanders
from tests.support.network.tls_records import HANDSHAKE
from tests.support.network.transport_link import open_sockets
from tests.support.network.wire_peer import (
    CLOSE_NOTIFY,
    FATAL,
    INTERNAL_ERROR,
    NAME,
    RECORD,
    TICKET,
    WARNING,
    WirePeer,
    own_context,
    peer_context,
)

PATIENCE = 30.0
CONTENT = Random(0).randbytes(700_000)
SIZES = (0, 1, 1, 30, 30, 30, 1000, 1000, RECORD, RECORD + 1, 70_000, 300_000, 600_000)  # the layer reads 256 KiB


class PlannedError(Exception):
    """A protocol raises this on purpose."""


class Connection:
    """A protocol that checks each call against the model."""

    def __init__(self, world: World, ours: socket.socket, theirs: socket.socket) -> None:
        self.world, self.random = world, world.random
        self.tls = self.random.choice(("", "", "1.2", "1.3"))
        self.sent, self.written = bytearray(), bytearray()  # by the peer, and by the protocol
        self.got = self.losses = self.arrived = 0  # `arrived`: what the kernel had for certain at a reset
        self.paused = self.congested = self.closed = self.wrote_eof = self.got_eof = self.raised = False
        self.half_closes = not self.tls or self.random.random() < 0.5
        self.peer_end = self.broken_by = ""
        self._owes_fin = self._looks_cut = False
        handshake = self._shake(ours, theirs)
        family = ours.family
        self.transport = world.poller.adopt(ours.detach(), family)
        self.transport.start(self)
        if handshake is not None:
            self.transport.start_tls(handshake.tls, handshake.address, handshake.incoming.read())
        if self.half_closes:
            self.transport.allow_half_close()

    def _shake(self, ours: socket.socket, theirs: socket.socket) -> Handshake | None:
        self.sent += self._content()[:1000]
        serves = self._serves = self.random.random() < 0.5
        context = peer_context(self.tls, server_side=not serves) if self.tls else None
        self.peer = WirePeer(theirs, context, bytes(self.sent))
        if not self.tls:
            return None
        handshake = Handshake(own_context(server_side=serves), server_side=serves, name=None if serves else NAME)
        done, deadline = False, time.monotonic() + PATIENCE
        while not (done and self.peer.is_ready):
            check(time.monotonic() < deadline, "the handshake stalls")
            if not done:
                with suppress(BlockingIOError):
                    handshake.incoming.write(ours.recv(65536))
                with suppress(ssl.SSLWantReadError):
                    handshake.tls.do_handshake()
                    done = True
                ours.sendall(handshake.outgoing.read())
            self.peer.pump()
        return handshake

    def _content(self) -> bytes:
        start = self.random.randrange(100_000)
        return CONTENT[start : start + self.random.choice(SIZES)]

    # ---- what the layer calls

    def connection_made(self, transport: object) -> None:
        check(transport is self.transport, "connection_made names another transport")

    def _called(self, name: str, expected: object) -> None:
        check(expected and not self.losses, f"{name} is not due")
        check(name == "pause_writing" or not self.world.depth, f"{name} comes from inside a transport's method")

    def _react(self) -> None:
        if self.world.is_wild and self.random.random() < 0.01:
            self.broken_by, self.raised = "exception", True
            raise PlannedError
        while self.world.is_wild and self.random.random() < 0.4:
            self.random.choice((self, *self.world.connections)).act()

    def data_received(self, data: bytes) -> None:
        self._called("data_received", data and not (self.paused or self.closed or self.got_eof))
        check(data == self.sent[self.got : self.got + len(data)], f"wrong content behind {self.got} bytes")
        self.got += len(data)
        self._react()

    def splice_input(self) -> bool:
        self._called("splice_input", not (self.tls or self.paused or self.closed))
        target, most = self.random.choice(self.world.connections), self.random.choice(SIZES)
        if not self.world.is_wild:
            return False
        at = len(target.written)  # its `pause_writing` may write more
        size = self.transport.splice_to(target.transport, most)
        check(size <= min(most, len(self.sent) - self.got), "too much is spliced")
        target.written[at:at] = self.sent[self.got : self.got + size]
        self.got += size
        self._react()
        return size > 0 and self.random.random() < 0.7

    def eof_received(self) -> bool:
        ended = self.peer_end == "in order" or (self.half_closes and self.peer_end)
        self._called("eof_received", ended and not (self.paused or self.closed))
        check(self.got == len(self.sent) or self.peer_end == "reset", "the end comes before the content")
        self.got_eof = True
        self._react()
        stays_open = self.random.random() < 0.5
        self.paused = True
        self.closed |= not (self.half_closes and stays_open)
        return stays_open

    def pause_writing(self) -> None:
        self._called("pause_writing", not self.congested)
        self.congested = True
        self._react()

    def resume_writing(self) -> None:
        self._called("resume_writing", self.congested)
        self.congested = False
        self._react()

    def connection_lost(self, error: Exception | None) -> None:
        self._called("connection_lost", self.closed or self.broken_by or (self.tls and self.peer_end))
        self.losses += 1
        check(error is None or self.broken_by, f"a sound connection is lost with {error!r}")
        if self.broken_by == "reset" and not self.closed and not self.raised:
            check(self.got >= self.arrived, f"{self.got} of the {self.arrived} bytes before the reset are delivered")
        self._react()

    # ---- what the protocol does

    def act(self) -> None:
        actions = (self._write, self._pause, self.resume, self._limit, self._write_eof, self.close, self._abort)
        actions += (self.transport.pause_until_writable,)
        self.world.depth += 1
        try:
            self.random.choices(actions, (30, 12, 20, 4, 1, 1.5, 0.7, 2))[0]()
        finally:
            self.world.depth -= 1

    def _write(self) -> None:
        content = self._content()
        if self.wrote_eof:
            return
        if not self.transport.is_closing():
            self.written += content
        if self.random.random() < 0.7:
            self.transport.write(content)
        else:
            memory = bytearray(content)
            self.transport.write(memory)
            memory.clear()

    def _pause(self) -> None:
        self.paused = True
        self.transport.pause_reading()

    def resume(self) -> None:
        self.paused = False
        self.transport.resume_reading()

    def _limit(self) -> None:
        self.transport.set_write_buffer_limits(self.random.choice(SIZES))

    def _write_eof(self) -> None:
        if self.half_closes:
            self.wrote_eof = True
            self.transport.write_eof()

    def close(self) -> None:
        self.closed = True
        self.transport.close()

    def _abort(self) -> None:
        self.closed, self.broken_by = True, self.broken_by or "abort"
        self.transport.abort()

    # ---- what the peer does

    def let_peer_act(self) -> None:
        actions = (self._send, self._update_key, self._stall, self.end, self._cut, self._damage, self._reset)
        if not self.peer_end:
            self.random.choices(actions, (30, 4, 6, 1.5, 0.7, 1, 0.7))[0]()
        self.pump(self.random.choice((1, 100, 50_000, 1 << 20)))

    def pump(self, most: int = 1 << 20) -> bool:
        moved = self.peer.pump(most)
        if self._owes_fin and not self.peer.unsent:
            self._owes_fin, moved = False, True
            with suppress(OSError):  # the transport has reset the connection
                self.peer.send_fin()
        return moved

    def _send(self) -> None:
        content = self._content()
        self.sent += content
        size = self.random.choice((RECORD, RECORD, 1 + len(content) // 40))
        wire = self.peer.sealed(content, size=size)
        cut = self.random.choice((len(wire), self.random.randint(0, 6), self.random.randint(0, len(wire))))
        self.peer.put(wire[:cut])
        is_tcp = self.peer.sock.family != socket.AF_UNIX
        if is_tcp and cut < len(wire) and not self.peer.unsent and not self.world.has_urgent:
            self.world.has_urgent = True  # only once, because a second urgent byte turns the first one into content
            with suppress(OSError):
                self.peer.sock.send(b"!", socket.MSG_OOB)
        self.peer.unsent += wire[cut:]

    def _update_key(self) -> None:
        if self.tls == "1.3":
            self.peer.put(self.peer.key_update(requests_ours=self.random.random() < 0.5))
            if not self._serves:  # with small records, a write can meet a ticket that has arrived in part
                self.peer.put(self.peer.sealed(TICKET[:9], HANDSHAKE))
                self.peer.unsent += self.peer.sealed(TICKET[9:], HANDSHAKE)
                self.world.turn()
                self.act()

    def _stall(self) -> None:
        self.peer.reads = not self.peer.reads

    def end(self) -> None:
        if not self.peer_end:
            self.peer_end, self._owes_fin = "in order", not self.tls
            self.peer.put(self.peer.alert(WARNING, CLOSE_NOTIFY) if self.tls else b"")

    def _cut(self) -> None:
        if self.tls:
            self.peer_end, self._owes_fin = "cut", True
            self.peer.put(self.peer.sealed(b"never complete")[: self.random.randrange(20)])

    def _damage(self) -> None:
        if self.tls:
            self.peer_end, self._owes_fin = "damage", True
            self.broken_by = self.broken_by or "damage"
            if self.random.random() < 0.3:
                wire = bytearray(self.peer.alert(FATAL, INTERNAL_ERROR))
            else:
                wire = bytearray(self.peer.sealed(b"forged"))
                wire[self.random.randrange(len(wire))] ^= 1 << self.random.randrange(8)
            wire += self.peer.sealed(b"behind it")
            self._looks_cut = 5 + int.from_bytes(wire[3:5]) > len(wire)  # the damage has enlarged the record's length
            self.peer.put(bytes(wire))

    def _reset(self) -> None:
        self.peer_end, self.broken_by = "reset", self.broken_by or "reset"
        if self.peer.sock.family == socket.AF_UNIX and not self.peer.unsent:
            self.arrived = len(self.sent)
        self.peer.reset()

    # ---- the end of an input

    def is_settled(self) -> bool:
        """Whether everything has arrived that must arrive without further actions."""
        if self.broken_by:
            return bool(self.losses) or ((self.peer_end == "reset" or self._looks_cut) and self.got_eof)
        if self.closed and not self.tls and self.got < len(self.sent):  # the kernel resets, because data is unread
            return bool(self.losses)
        if self.peer_end and not (self.got_eof or self.losses):
            return False
        if self.closed and self.tls and self.peer_end != "cut" and CLOSE_NOTIFY not in self.peer.alerts:
            return False
        if (not self.tls if self.closed else self.wrote_eof) and not self.peer.end:  # TLS closes behind the answer
            return False
        if self.congested and not self.losses:
            return False
        return (self.closed or self.got == len(self.sent)) and self.peer.received == self.written


class World:
    """It stands in for the event loop, so that an input decides when the poller runs."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.soon: list[Callable[[], None]] = []
        self.errors: list[BaseException] = []
        self.poller = _layer.Poller(self.soon.append, self._failed)
        self.connections: list[Connection] = []
        self.bystanders = Bystanders(lambda sock: self.poller.adopt(sock.detach(), socket.AF_UNIX))
        self.is_wild = True  # protocols act in their callbacks
        self.has_urgent = False
        self.depth = 0  # of the calls into transports

    def _failed(self, error: BaseException) -> None:
        if not isinstance(error, PlannedError):
            self.errors.append(error)

    def add(self, stack: ExitStack) -> None:
        if self.random.random() < 0.75:
            ours, theirs = socket.socketpair()
            ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, self.random.choice((5000, 100_000)))
            theirs.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, self.random.choice((5000, 400_000)))
        else:
            with socket.create_server(("127.0.0.1", 0)) as listener:
                theirs = socket.create_connection(listener.getsockname())
                ours = listener.accept()[0]
            ours.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        ours.setblocking(False)
        self.connections.append(Connection(self, stack.enter_context(ours), stack.enter_context(theirs)))

    def turn(self, wait: float = 0.0) -> bool:
        """Run the poller only if it has asked for that, as the event loop does. Return whether it ran."""
        poll = select.poll()
        poll.register(self.poller, select.POLLIN)
        calls = [*self.soon, *([self.poller.turn] if poll.poll(wait * 1000) else [])]
        self.soon.clear()
        self.random.shuffle(calls)
        for call in calls:
            call()
        if self.errors:
            raise self.errors[0]
        return bool(calls)

    def busy_turn(self) -> None:
        """In such a turn, the layer defers small writes."""
        self.bystanders.wake(self._act_often)
        self.turn()

    def _act_often(self) -> None:
        for _ in range(self.random.randrange(4)):
            self.random.choice(self.connections).act()

    def run_until(self, is_done: Callable[[Connection], object], what: str) -> None:
        deadline, moved = time.monotonic() + PATIENCE, True
        while not all(map(is_done, self.connections)):
            check(time.monotonic() < deadline, what)
            moved = self.turn(0 if moved else 0.001) | bool(sum(each.pump() for each in self.connections))

    def play(self, stack: ExitStack) -> str:
        stack.callback(self.bystanders.close)
        self.add(stack)
        for _ in range(self.random.choice((10, 40, 120))):
            connection = self.random.choice(self.connections)
            self.random.choice((connection.act, connection.let_peer_act, self.turn, self.busy_turn))()
            if len(self.connections) < 4 and self.random.random() < 0.03:  # it may get the descriptor of a lost one
                self.add(stack)
        self.is_wild = False
        for each in self.connections:
            each.peer.reads = True
            each.resume()
        self.run_until(Connection.is_settled, "content or an end does not arrive")
        first = self.connections[0]
        label = f"{first.tls or 'plain'}: {first.broken_by or first.peer_end or ('closed' if first.closed else 'open')}"
        for each in self.connections:
            each.close()
            each.end()
        self.run_until(lambda each: each.losses, "connection_lost does not come")
        for each in self.connections:
            check(each.written.startswith(each.peer.received), "the peer has got wrong content")
        return label


def judge(seed: int, number: int) -> str:
    check(not extension.TLS_MISSING, extension.TLS_MISSING)
    before = open_sockets()
    world = World(Random(f"{seed}:{number}"))
    with ExitStack() as stack:
        label = world.play(stack)
    world.turn()
    check(open_sockets() <= before, "a descriptor stays open")
    protocols = list(map(weakref.ref, world.connections))
    world.connections.clear()
    check(not any(protocol() for protocol in protocols), "a protocol stays alive")
    return label


CAMPAIGN = Campaign("tests.fuzz.socket_layer", judge)

if __name__ == "__main__":
    sys.exit(CAMPAIGN.main(__doc__))
