"""The successor's side of an upgrade: what it inherits from the supervisor in charge, and the steps of taking over.

The module `upgrade` implements the other side, and `messages.takeover` defines the messages. The supervisor in charge
serves as before until the successor calls `serving`. If the successor ends before that call, nothing changes.
"""

import asyncio
import os
import socket
import struct
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import get_args

import msgspec

from balancer import __version__
from balancer.admin.tokens import Tokens
from balancer.cluster.engine.interface import EngineName
from balancer.cluster.engine.log_entry import EntryKind
from balancer.config.model import Bind
from balancer.config.reading.files import Texts
from balancer.daemon.handover.upgrade_rule import LEVEL
from balancer.daemon.messages.takeover import (
    Address,
    CacheIndex,
    CacheMemory,
    Counted,
    Folder,
    Hello,
    Http3Address,
    Left,
    Message,
    Offered,
    Past,
    Prepared,
    Refused,
    Serving,
    TakeOver,
    UdpAddress,
    WorkerGone,
)
from balancer.daemon.workers.http3_sockets import Group
from balancer.daemon.workers.listening_sockets import InheritedAddress
from balancer.errors import BalancerError
from balancer.telemetry.registry import Sample
from balancer.transport.ipc.message_channel import Channel, ChannelError, Received

OFFER_TIMEOUT = 10.0
# The successor waits at most this many seconds for each step of the supervisor in charge. The longest step is the
# orderly stop of the cluster member.
STEP_TIMEOUT = 30.0


class TakeoverError(BalancerError):
    """The supervisor in charge has ended or does not answer."""


class Replaced(msgspec.Struct, frozen=True):
    """Why the keeper has replaced a supervisor. `number` counts its replacements, and the rest was in use."""

    cause: str
    number: int
    texts: Texts
    files: dict[str, bytes]
    tokens: Tokens | None


class Inheritance(msgspec.Struct):
    """The open sockets that a daemon has when it starts.

    `folder` has the path of the runtime folder, and the descriptor of the folder's lock.
    """

    addresses: list[InheritedAddress] = msgspec.field(default_factory=list)
    admin: list[InheritedAddress] = msgspec.field(default_factory=list)
    folder: tuple[str, int] | None = None
    state: str = ""  # the predecessor's state folder
    replaced: Replaced | None = None
    level: int = 0  # the predecessor's `upgrade_rule.LEVEL`


class Predecessor:
    """The supervisor in charge, as its successor sees it.

    Call `offer` and `refuse` before the event loop runs, and all other methods while it runs.
    """

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._channel: Channel[Message] | None = None
        # The answers that have arrived; None means that the channel has ended.
        self._answers: asyncio.Queue[Message | None] = asyncio.Queue()
        self._counted: Callable[[int, list[Sample]], None] = lambda worker, samples: None
        self._gone: Callable[[int], None] = lambda worker: None
        self._past: Callable[[Past], None] = lambda past: None
        self._cache: Callable[[CacheMemory | CacheIndex, list[int]], None] = lambda message, descriptors: None
        self._http3: dict[Bind, int] = {}  # how many sockets for HTTP/3 it has offered
        self._workers: set[int] = set()
        self.ended = asyncio.Event()  # the old supervisor ends after its last exchange

    # ---- before the event loop runs

    @property
    def pid(self) -> int:
        """The process id of the supervisor in charge, which has created the channel."""
        credentials = self._sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
        return int(struct.unpack("3i", credentials)[0])

    def offer(self) -> Inheritance:
        """Send Hello, and return the sockets and the folder that the supervisor in charge offers."""
        return asyncio.run(self._take_offer())

    def refuse(self, problems: Sequence[str]) -> None:
        """Report that this process cannot serve and will end, unless the predecessor has ended."""
        with suppress(OSError, ChannelError):
            asyncio.run(self._refuse(problems))

    async def _take_offer(self) -> Inheritance:
        inheritance = Inheritance()
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def received(received: Received[Message]) -> None:
            descriptors, received.descriptors = received.descriptors, []
            match received.message:
                case Address(listener, tls, bind, file, admin):
                    known = inheritance.admin if admin else inheritance.addresses
                    sockets = [socket.socket(fileno=descriptor) for descriptor in descriptors]
                    known.append(InheritedAddress(bind, sockets, listener, tls, file))
                case UdpAddress(listener, bind):
                    _add_udp(inheritance.addresses, listener, bind, descriptors)
                case Http3Address(bind, secret, reserved):
                    self._http3[bind] = len(descriptors)
                    sockets = [socket.socket(fileno=descriptor) for descriptor in descriptors]
                    inheritance.addresses.append(InheritedAddress(bind, sockets, secret=secret, reserved=reserved))
                case Folder(path, state):
                    (lock,) = descriptors
                    inheritance.folder = path, lock
                    inheritance.state = state
                case Offered(level):
                    inheritance.level = level
                    done.set_result(None)

        def lost(reason: str) -> None:
            if not done.done():
                done.set_exception(
                    TakeoverError(f"lost the connection to the supervisor in charge: {reason or 'it ended'}")
                )

        channel: Channel[Message] = Channel(self._sock.dup(), Message, received=received, lost=lost)
        try:
            engines = get_args(EngineName)
            channel.send(Hello(__version__, int(max(EntryKind)), engines, reads_state=True, level=LEVEL))
            async with asyncio.timeout(OFFER_TIMEOUT):
                await done
        except TimeoutError, ChannelError:
            raise TakeoverError("the supervisor in charge did not offer its sockets in time") from None
        finally:
            channel.close()
        return inheritance

    async def _refuse(self, problems: Sequence[str]) -> None:
        channel: Channel[Message] = Channel(self._sock.dup(), Message, received=lambda _: None, lost=lambda _: None)
        channel.send(Refused(tuple(problems)))
        await channel.flushed(1.0)
        channel.close()

    # ---- while the event loop runs

    def open(
        self,
        *,
        counted: Callable[[int, list[Sample]], None],
        gone: Callable[[int], None],
        past: Callable[[Past], None],
        cache: Callable[[CacheMemory | CacheIndex, list[int]], None],
    ) -> None:
        """Open the channel, and set the callbacks for its messages.

        `counted` gets the counts of the old workers. `gone` gets the number of each old worker that has ended. `past`
        gets the history and the events of the last hour. `cache` gets the messages about the cache, with descriptors.
        """
        self._counted, self._gone, self._past, self._cache = counted, gone, past, cache
        self._channel = Channel(self._sock, Message, received=self._received, lost=self._lost)

    async def prepared(self, groups: Iterable[Group]) -> TakeOver:
        """Report that our workers are ready, and wait until the supervisor in charge lets them accept connections."""
        assert self._channel is not None, "open comes first"
        for group in groups:
            if 0 < self._http3.get(group.bind, 0) < len(group.sockets):
                try:
                    self._channel.send(Http3Address(group.bind, b"", ()), [sock.fileno() for sock in group.sockets])
                except (ChannelError, OSError) as error:
                    raise TakeoverError(f"cannot pass the new sockets for HTTP/3: {error}") from error
        return await self._step(Prepared(), TakeOver)

    async def serving(self, *, folder: bool, cache: bool = False) -> bool:
        """Report that the workers accept connections, and wait until the other supervisor has released everything.

        `folder` is True if this process uses the runtime folder of the other supervisor, and `cache` if it uses the
        memory of its cache. Returns whether a reload was requested during the upgrade.
        """
        return (await self._step(Serving(folder=folder, cache=cache), Left)).reload

    async def _step[M](self, message: Message, wanted: type[M]) -> M:
        assert self._channel is not None, "open comes first"
        try:
            self._channel.send(message)
            async with asyncio.timeout(STEP_TIMEOUT):
                answer = await self._answers.get()
        except TimeoutError, ChannelError:
            answer = None
        if not isinstance(answer, wanted):
            raise TakeoverError("the supervisor in charge has ended or does not answer")
        return answer

    def _received(self, received: Received[Message]) -> None:
        match received.message:
            case CacheMemory() | CacheIndex() as message:
                self._cache(message, received.descriptors)
            case Counted(worker, samples):
                self._workers.add(worker)
                self._counted(worker, samples)
            case Past() as past:
                self._past(past)
            case WorkerGone(worker):
                self._workers.discard(worker)
                self._gone(worker)
            case message:
                self._answers.put_nowait(message)
        received.close_descriptors()

    def _lost(self, reason: str) -> None:
        """Handle the end of the channel.

        Usually, the old supervisor has then finished its last exchange, so its workers have ended, too.
        """
        self._answers.put_nowait(None)
        self.ended.set()
        for worker in self._workers:
            self._gone(worker)
        self._workers.clear()


def _add_udp(addresses: list[InheritedAddress], listener: str, bind: Bind, descriptors: Sequence[int]) -> None:
    """Add the sockets and pipes of a message. An address with many sockets needs several messages."""
    sockets = [socket.socket(fileno=descriptor) for descriptor in descriptors]
    last = addresses[-1] if addresses else None
    if last is None or last.bind != bind or last.sockets[0].getsockname() != sockets[0].getsockname():
        last = InheritedAddress(bind, [], listener)
        addresses.append(last)
    last.sockets += sockets[::2]
    last.pipes += sockets[1::2]


def inherited_sockets(found: Sequence[tuple[str, int]]) -> Inheritance:
    """Group listening sockets by their addresses. `found` has the names and descriptors that systemd passed.

    An address may have several sockets. Descriptors that are not listening sockets are closed.
    """
    by_place: dict[Bind, InheritedAddress] = {}
    for _, descriptor in found:
        sock = socket.socket(fileno=descriptor)
        udp = sock.type == socket.SOCK_DGRAM and sock.family in (socket.AF_INET, socket.AF_INET6)
        if not udp and (
            sock.type != socket.SOCK_STREAM or not sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
        ):
            sock.close()
            continue
        sock.setblocking(False)
        host, port, path = _place(sock)
        bind = Bind(host=host, port=port, path=path, udp=udp)
        if bind not in by_place:
            by_place[bind] = InheritedAddress(bind, [], file=_file(path))
        by_place[bind].sockets.append(sock)
    return Inheritance(addresses=list(by_place.values()))


def _place(sock: socket.socket) -> tuple[str, int, str]:
    name = sock.getsockname()
    return ("", 0, name) if isinstance(name, str) else (name[0], name[1], "")


def _file(path: str) -> tuple[int, int] | None:
    try:
        found = os.lstat(path)
    except OSError:
        return None
    return found.st_dev, found.st_ino
