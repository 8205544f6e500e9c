"""Chooses the transports of the data path: those of the socket layer if it is there, otherwise the event loop's."""

import asyncio
from collections.abc import Callable
from typing import cast
from weakref import WeakValueDictionary

import uvloop

from balancer.transport.sockets.layer.extension import MISSING
from balancer.transport.sockets.loop_transports import LoopTransports
from balancer.transport.sockets.socket_state import descriptor_of, readable
from balancer.transport.sockets.splicing import ALL

_layers: WeakValueDictionary[asyncio.AbstractEventLoop, LoopTransports] = WeakValueDictionary()


def transports() -> LoopTransports:
    """Return the transports of the running event loop. The first call takes four descriptors."""
    loop = asyncio.get_running_loop()
    if MISSING or not isinstance(loop, uvloop.Loop):  # a simulated loop has no sockets
        return LoopTransports(loop)
    layer = _layers.get(loop)
    if layer is None:
        from balancer.transport.sockets.layer.transports import LayerTransports

        layer = _layers[loop] = LayerTransports(loop)
    return layer


def is_layer(transport: asyncio.BaseTransport) -> bool:
    return hasattr(transport, "write_last")


def allow_half_close(transport: asyncio.Transport) -> None:
    """Let each direction of TLS end alone, if the transport can do that. `can_write_eof` has the answer."""
    allow = getattr(transport, "allow_half_close", None)
    if allow is not None:
        allow()


def read_single_records(transport: asyncio.Transport, single: bool) -> None:
    """Read only about 16 KiB of TLS at a time, if the transport can do that."""
    switch = getattr(transport, "read_single_records", None)
    if switch is not None:
        switch(single)


def room_of(transport: asyncio.Transport) -> int:
    """Return about how many bytes can be written without staying in our memory, or ALL if the transport cannot say."""
    room = getattr(transport, "room", None)
    return ALL if room is None else cast(int, room())


def has_unread_input(transport: asyncio.BaseTransport) -> bool:
    """Whether data, an error or the end of the connection waits for the protocol. False if the socket is closed."""
    fd = descriptor_of(transport)
    return fd >= 0 and readable(fd)


def take_write_delay(transport: asyncio.Transport) -> float:
    """Return once for how many seconds the transport has deferred a write that has no answer yet."""
    take = getattr(transport, "take_delay", None)
    return 0.0 if take is None else float(take())


def write_last(transport: asyncio.Transport, data: bytes) -> None:
    """Write the last data of a connection. The caller must still close it."""
    getattr(transport, "write_last", transport.write)(data)


def yield_to_others(transport: asyncio.Transport, read_on: Callable[[], None]) -> None:
    """After a large read, let other connections have their turn, and then call `read_on`, which resumes reading.

    uvloop reads up to 32 times in a row from one connection. The socket layer reads once, and needs no pause.
    """
    if not is_layer(transport) and not transport.is_closing():
        transport.pause_reading()
        asyncio.get_running_loop().call_soon(read_on)
