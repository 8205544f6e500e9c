"""A message channel between two processes: msgpack messages over a Unix socket, with file descriptors.

Invariant: a frame is `length u32 | id u32 | kind u8 | descriptors u8` (little-endian), followed by `length` bytes of
msgpack. A request has an id other than 0 and gets one reply with the same id. Descriptors are sent with SCM_RIGHTS,
together with the first byte of their frame.

This module uses the socket directly (add_reader, add_writer), because uvloop's transports cannot send descriptors. Any
error in a frame ends the channel. This is safe, because only this program runs at both ends.
"""

import array
import asyncio
import contextlib
import os
import socket
import struct
from collections import deque
from collections.abc import Callable, Sequence

import msgspec

from balancer.errors import BalancerError

# The maximum size of a frame in bytes. It is several times the largest configuration (4 MiB of YAML) with its TLS
# files.
FRAME_MAX = 64 * 1024 * 1024
# Two messages of the largest size can wait. If more data waits, the peer probably does not read, and sending fails.
QUEUE_MAX = 2 * FRAME_MAX
FDS_MAX = 253  # SCM_MAX_FD of Linux
_READ = 256 * 1024
_HEADER = struct.Struct("<IIBB")
_EVENT, _REQUEST, _REPLY = range(3)
_ANCILLARY = socket.CMSG_SPACE(FDS_MAX * array.array("i").itemsize)


class ChannelError(BalancerError):
    """The channel is closed, its peer is too slow, or the peer sent an invalid frame."""


class RequestTimeoutError(ChannelError):
    """The peer did not answer a request in time."""


class Received[M]:
    """A received message. Its handler owns `descriptors`, and must close each one or pass it on."""

    __slots__ = ("_channel", "_id", "descriptors", "message")

    def __init__(self, channel: Channel[M], message: M, request: int, descriptors: list[int]) -> None:
        self._channel = channel
        self._id = request
        self.message = message
        self.descriptors = descriptors

    def reply(self, message: M) -> None:
        """Send the reply to this message. Does nothing if the message is not a request, or if the channel is closed."""
        if self._id and not self._channel.closed:
            self._channel.post(message, kind=_REPLY, request=self._id)

    def close_descriptors(self) -> None:
        """Close the descriptors that the handler did not take."""
        while self.descriptors:
            os.close(self.descriptors.pop())


class Channel[M]:
    """One end of a channel. `received` is called for each message except replies, and `lost(reason)` once at the end.

    `reason` describes the error. It is "" if the peer simply closed its end between two messages, even if some of our
    messages were unread. `lost` is not called after `close`. An exception in `received` ends the channel, and goes to
    the event loop's exception handler.
    """

    def __init__(
        self,
        sock: socket.socket,
        message_type: object,
        *,
        received: Callable[[Received[M]], None],
        lost: Callable[[str], None],
    ) -> None:
        sock.setblocking(False)
        self._sock = sock
        self._fd = sock.fileno()
        self._loop = asyncio.get_running_loop()
        self._encode = msgspec.msgpack.Encoder().encode
        self._decoder: msgspec.msgpack.Decoder[M] = msgspec.msgpack.Decoder(message_type)
        self._received = received
        self._lost = lost
        self._incoming = bytearray()
        self._descriptors: deque[int] = deque()
        self._outgoing: deque[tuple[memoryview, list[int]]] = deque()
        self._queued = 0
        self._drained = asyncio.Event()
        self._next_id = 0
        self._waiting: dict[int, asyncio.Future[M]] = {}
        self._reads_again = False
        self.closed = False
        self._loop.add_reader(self._fd, self._readable)

    @property
    def queued(self) -> int:
        """The number of bytes that wait in this process until the peer reads more."""
        return self._queued

    def send(self, message: M, descriptors: Sequence[int] = ()) -> None:
        """Send a message that gets no reply. The caller must close its descriptors, because the peer gets copies."""
        self.post(message, kind=_EVENT, request=0, descriptors=descriptors)

    async def request(self, message: M, *, timeout: float, descriptors: Sequence[int] = ()) -> M:
        """Send a message and wait for its reply. Raises RequestTimeoutError and ChannelError."""
        self._next_id = self._next_id % 0xFFFF_FFFF + 1
        number = self._next_id
        future: asyncio.Future[M] = self._loop.create_future()
        self._waiting[number] = future
        try:
            self.post(message, kind=_REQUEST, request=number, descriptors=descriptors)
            async with asyncio.timeout(timeout):
                return await future
        except TimeoutError:
            raise RequestTimeoutError(f"no answer to {type(message).__name__} within {timeout:g} s") from None
        finally:
            self._waiting.pop(number, None)

    def post(self, message: M, *, kind: int, request: int, descriptors: Sequence[int] = ()) -> None:
        """Send a frame, or queue it if the peer reads slowly. Raises ChannelError if the channel is closed or too much
        data waits.
        """
        if self.closed:
            raise ChannelError("the channel is closed")
        if len(descriptors) > FDS_MAX:
            raise ChannelError(f"{len(descriptors)} descriptors in one message; at most {FDS_MAX} are allowed")
        body = self._encode(message)
        if len(body) > FRAME_MAX:
            raise ChannelError(f"a message of {len(body)} bytes; at most {FRAME_MAX} are allowed")
        if self._queued + len(body) > QUEUE_MAX:
            raise ChannelError(f"the peer does not read: {self._queued} bytes are waiting")
        frame = memoryview(_HEADER.pack(len(body), request, kind, len(descriptors)) + body)
        waiting = bool(self._outgoing)
        self._outgoing.append((frame, [os.dup(fd) for fd in descriptors]))
        self._queued += len(frame)
        if not waiting:
            self._writable()
            if self._outgoing and not self.closed:
                self._loop.add_writer(self._fd, self._writable)

    def close(self) -> None:
        """Close the channel at once. Queued messages are dropped, and waiting requests raise ChannelError."""
        self._end()

    async def flushed(self, timeout: float) -> None:
        """Wait until all queued data was passed to the kernel or dropped, for at most `timeout` seconds."""
        if self._outgoing:
            self._drained.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    await self._drained.wait()

    # ---- writing

    def _writable(self) -> None:
        while self._outgoing:
            frame, descriptors = self._outgoing[0]
            rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))] if descriptors else []
            try:
                sent = self._sock.sendmsg([frame], rights)
            except BlockingIOError, InterruptedError:
                return
            except OSError as error:
                # If the peer has closed its end, `_readable` reports this after it has read the last data of the peer.
                self._drop_outgoing()
                if not isinstance(error, BrokenPipeError | ConnectionResetError):
                    self._fail(f"cannot send: {error.strerror}")
                return
            _close_all(descriptors)
            self._queued -= sent
            if sent < len(frame):
                self._outgoing[0] = (frame[sent:], [])
                return
            self._outgoing.popleft()
        self._loop.remove_writer(self._fd)
        self._drained.set()

    # ---- reading

    def _readable(self) -> None:
        try:
            data, ancillary, flags, _ = self._sock.recvmsg(_READ, _ANCILLARY, socket.MSG_CMSG_CLOEXEC)
        except BlockingIOError, InterruptedError:
            return
        except OSError as error:
            self._fail("" if isinstance(error, ConnectionResetError) else f"cannot receive: {error.strerror}")
            return
        for level, kind, payload in ancillary:
            if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
                received = array.array("i")
                received.frombytes(payload[: len(payload) - len(payload) % received.itemsize])
                self._descriptors.extend(received)
        if flags & socket.MSG_CTRUNC:
            self._fail("descriptors were lost on the way (is the limit of open files reached?)")
        elif not data:
            self._fail("the peer closed the channel within a message" if self._incoming else "")
        else:
            self._incoming += data
            self._take_frames()
            if not self._reads_again:
                self._reads_again = True
                self._loop.call_soon(self._read_again)

    def _read_again(self) -> None:
        """Read once more without waiting for an event, so that we do not miss the end of the channel. If the peer
        closes its end with some of our messages unread, uvloop calls `_readable` only once more. That call may read
        only the peer's last data, and not the end.
        """
        self._reads_again = False
        if not self.closed:
            self._readable()

    def _take_frames(self) -> None:
        position = 0
        while not self.closed and len(self._incoming) - position >= _HEADER.size:
            length, request, kind, count = _HEADER.unpack_from(self._incoming, position)
            if length > FRAME_MAX or kind > _REPLY:
                self._fail("the peer sent a broken frame")
                return
            end = position + _HEADER.size + length
            if len(self._incoming) < end:
                break
            if len(self._descriptors) < count:
                self._fail("a message arrived without its descriptors")
                return
            body = bytes(memoryview(self._incoming)[position + _HEADER.size : end])
            position = end
            self._take(body, kind, request, [self._descriptors.popleft() for _ in range(count)])
        del self._incoming[:position]

    def _take(self, body: bytes, kind: int, request: int, descriptors: list[int]) -> None:
        try:
            message = self._decoder.decode(body)
        except msgspec.MsgspecError as error:
            _close_all(descriptors)
            self._fail(f"the peer sent a message that is not understood: {error}")
            return
        if kind == _REPLY:
            _close_all(descriptors)
            future = self._waiting.pop(request, None)
            if future is not None and not future.done():
                future.set_result(message)
            return
        received = Received(self, message, request if kind == _REQUEST else 0, descriptors)
        try:
            self._received(received)
        except Exception:
            received.close_descriptors()
            self._fail(f"handling {type(message).__name__} failed")
            raise

    # ---- the end

    def _fail(self, reason: str) -> None:
        if not self.closed:
            self._end()
            self._lost(reason)

    def _end(self) -> None:
        if self.closed:
            return
        self.closed = True
        self._loop.remove_reader(self._fd)
        self._drop_outgoing()
        _close_all(self._descriptors)
        self._sock.close()
        waiting, self._waiting = self._waiting, {}
        for future in waiting.values():
            if not future.done():
                future.set_exception(ChannelError("the channel was closed before the answer arrived"))

    def _drop_outgoing(self) -> None:
        self._loop.remove_writer(self._fd)
        for _, descriptors in self._outgoing:
            _close_all(descriptors)
        self._outgoing.clear()
        self._queued = 0
        self._drained.set()


def pair() -> tuple[socket.socket, socket.socket]:
    """Create two connected ends that child processes do not inherit."""
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)


def _close_all(descriptors: list[int] | deque[int]) -> None:
    while descriptors:
        os.close(descriptors.pop())
