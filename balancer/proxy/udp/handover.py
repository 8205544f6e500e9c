"""Passes the sessions of a port, with their sockets to the backends, to the worker that reads the port next.

Each worker that gets a port also gets two pipes: one from the previous reader, and one to the next. The supervisor
keeps the far end of the second. So the way is the same for an upgrade, fewer workers and a renamed listener.

Invariant: a worker reads a port only after the pipe from the previous reader has ended, which also happens if that
process dies. Datagrams wait in the kernel meanwhile.

The next reader may have another version. So the message may only get further fields with default values.
"""

import asyncio
import os
import socket
from collections.abc import Sequence

import msgspec

from balancer.balancing.backend import Address
from balancer.clock import monotonic
from balancer.errors import SESSION_OUTDATED
from balancer.proxy.udp.port import UdpPort, key_of
from balancer.proxy.udp.session import Query, Session
from balancer.transport.ipc.message_channel import FDS_MAX, Channel, ChannelError, Received

READ_WITHIN = 5.0  # seconds for the next reader to take one message


class PassedSocket(msgspec.Struct, frozen=True, omit_defaults=True):
    """One attempt with the values of its session. Times are monotonic."""

    client: tuple[str | int, ...]
    own: bytes
    backend: tuple[str, int]
    spreads: bool
    started: float
    active_at: float
    answered_after: float
    bytes_in: int
    bytes_out: int
    is_counted: bool


class Passed(msgspec.Struct, frozen=True, omit_defaults=True):
    """The descriptors of `sockets` come with the message. `drops` is that of the port."""

    sockets: tuple[PassedSocket, ...]
    drops: int


def has_reader(pipe: socket.socket) -> bool:
    """Whether anybody may take the sessions. Otherwise the port closes."""
    try:
        return bool(pipe.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT))
    except BlockingIOError:
        return True


async def give(port: UdpPort, pipe: socket.socket) -> None:
    """Pass on all sessions but the queries, and close the pipe. If nobody reads it, some sessions remain."""
    channel: Channel[Passed] = Channel(pipe, Passed, received=Received.close_descriptors, lost=lambda _: None)
    left = [session for session in port.sessions.values() if not isinstance(session, Query)]
    try:
        channel.send(Passed((), port.drops))
        while left and not channel.queued:
            part = _next_part(left)
            attempts = [attempt for session in part for attempt in session.attempts.values()]
            for first in range(0, len(attempts), FDS_MAX):
                some = attempts[first : first + FDS_MAX]
                described = tuple(_described(each.session, each.backend.address) for each in some)
                channel.send(Passed(described, port.drops), [each.sock.fileno() for each in some])
            now = monotonic()
            for session in part:
                session.discard(now)
            await channel.flushed(READ_WITHIN)
            await asyncio.sleep(0)
    except ChannelError:
        return  # the caller ends and logs the remaining sessions
    finally:
        channel.close()


def _next_part(left: list[Session]) -> list[Session]:
    part: list[Session] = []
    sockets = 0
    while left and sockets < FDS_MAX:
        session = left.pop()
        if session.attempts:  # otherwise it has ended meanwhile
            part.append(session)
            sockets += len(session.attempts)
    return part


def _described(session: Session, backend: Address) -> PassedSocket:
    return PassedSocket(
        session.client,
        session.own,
        (backend.host, backend.port),
        session.plan.spreads,
        session.started,
        session.active_at,
        session.answered_after,
        session.bytes_in,
        session.bytes_out,
        session.is_counted,
    )


async def take(port: UdpPort, pipe: socket.socket) -> str:
    """Adopt sessions until the pipe ends. Return the error that has ended it, or ""."""
    ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()

    def received(message: Received[Passed]) -> None:
        port.inherit_drops(message.message.drops)
        descriptors = message.descriptors.copy()
        message.descriptors.clear()
        _adopt(port, message.message.sockets, descriptors)

    channel: Channel[Passed] = Channel(pipe, Passed, received=received, lost=ended.set_result)
    try:
        return await asyncio.shield(ended)
    finally:
        channel.close()


def _adopt(port: UdpPort, sockets: Sequence[PassedSocket], descriptors: Sequence[int]) -> None:
    plan, now = port.plan, monotonic()
    seen: dict[Session, None] = {}
    for passed, descriptor in zip(sockets, descriptors, strict=True):
        session = port.sessions.get(key_of(passed.client, passed.own)) or _restored(port, passed)
        seen[session] = None
        backend = plan.backend_at(Address(*passed.backend))
        fits = not plan.has_queries and passed.spreads == plan.spreads and port.admits(session.client[0])
        if backend is None or not fits or backend in session.attempts:
            os.close(descriptor)
            continue
        sock = socket.socket(fileno=descriptor)
        sock.setblocking(False)
        session.attach(backend, sock, now).inherit()
        session.wake_by(session.active_at + plan.idle)
    for session in seen:
        if not session.attempts:
            session.end(SESSION_OUTDATED, now)


def _restored(port: UdpPort, passed: PassedSocket) -> Session:
    session = port.add(Session(port, key_of(passed.client, passed.own), passed.client, passed.own, passed.started))
    sizes = passed.bytes_in, passed.bytes_out
    session.resume(passed.active_at, passed.answered_after, sizes, is_counted=passed.is_counted)
    return session
