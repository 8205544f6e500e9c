"""The compiled part of the socket layer."""

import asyncio
import ssl
from collections.abc import Callable

def load(path: bytes, make_error: Callable[[str], ssl.SSLError], /) -> str:
    """Find OpenSSL through the loaded file `path`. Return the name of a missing function, or ""."""

def take_newest() -> int:
    """Return the address of the TLS connection that this thread has created since the last call, or 0."""

def begin_handshake(address: int, /) -> ssl.SSLError | None:
    """Let a new TLS connection process its input. Return the error, or None if it needs more input."""

class Transport(asyncio.Transport):
    """It is its own `get_extra_info("socket")`. A write after `close` or `connection_lost` does nothing.

    After a failed write, the protocol still gets the input that has arrived, unless its `needs_last_input` is False.
    After a read of at least 16 KiB, the protocol's `read_size()`, if it has one, returns the most bytes of the next.
    """

    @property
    def family(self) -> int: ...
    def fileno(self) -> int: ...
    def setsockopt(self, level: int, option: int, value: int | bytes, /) -> None: ...
    def start(self, protocol: asyncio.BaseProtocol, /) -> None:
        """Call `connection_made` now, and begin to read. Raises OSError."""

    def start_when_connected(self, protocol: asyncio.BaseProtocol, /) -> None:
        """Like `start`, for a socket that is still connecting. A failure is reported by `connection_lost` alone."""

    def start_tls(self, tls: ssl.SSLObject, address: int, early: bytes, /) -> None:
        """Encrypt from now on. `tls` has completed its handshake, and `early` has arrived behind it."""

    def may_have_ended(self) -> bool:
        """Whether epoll has reported a FIN, an error or urgent data. It also does that while reading is paused."""

    def may_have_input(self) -> bool:
        """Whether epoll has reported input, and no read has emptied the socket since. Needs no system call."""

    def write_last(self, data: bytes, /) -> None:
        """`write`, and without TLS `write_eof`."""

    def splice_to(self, target: asyncio.BaseTransport, most: int, /) -> int:
        """Like a read of at most `most` bytes and a `write` to `target`. Return their number, or 0 if only a read can
        go on. See `splicing.py`.
        """

    def room(self) -> int:
        """Return about how many bytes the kernel would take now, but at least 32 KiB. This takes a system call."""

    def take_delay(self) -> float:
        """Return about how many seconds the last deferred write has waited. After this call or a read, that is 0."""

    def takes_direct_output(self) -> bool:
        """Whether the caller may write to the descriptor itself: it is open, without TLS, and nothing is queued."""

    def pause_until_writable(self) -> None:
        """After direct output, call `pause_writing` now, and `resume_writing` when the socket takes more."""

    def read_single_records(self, single: bool, /) -> None:
        """With TLS, read 16 KiB at a time instead of 256 KiB."""
    def allow_half_close(self) -> None:
        """Let each direction of TLS end alone, as without TLS. `write_eof` sends a close_notify and a FIN, and either
        of them from the peer causes `eof_received`.
        """

class Poller:
    """The event loop must call `turn` while `fileno` is readable. `failed` gets the exceptions of protocols."""

    def __init__(self, call_soon: Callable[..., object], failed: Callable[[BaseException], None], /) -> None: ...
    def fileno(self) -> int: ...
    def turn(self) -> None: ...
    def start_waiting(self, library: bytes, loop: object, /) -> bool:
        """Wait in place of the event loop, which must not watch `fileno` meanwhile. `library` is the loaded file with
        libuv, and `loop` a capsule with the uv_loop_t. Returns False if that libuv or the kernel does not allow it.
        Only one poller of a loop may do this.
        """

    def stop_waiting(self) -> None:
        """Must be called before the event loop closes, because uvloop takes each open handle for one of its own."""

    def accept(self, listening: int, /) -> Transport | None:
        """Return None if no connection waits. Raises OSError."""

    def adopt(self, descriptor: int, family: int, /) -> Transport:
        """Take over a non-blocking socket."""
