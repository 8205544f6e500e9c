"""The old supervisor's side of an upgrade: it starts a successor, passes everything to it, and retires.

The module `takeover` is the successor's side, and `messages.takeover` defines the messages.

Invariant: the old supervisor works as before until the successor serves. If the successor ends, refuses or takes too
long, the old supervisor continues to serve and reports the reason.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from balancer.cache.store.messages import FORMAT
from balancer.config.model import Bind
from balancer.daemon.handover.keeper_link import KeeperLink
from balancer.daemon.handover.upgrade_rule import LEVEL, objection_to_successor
from balancer.daemon.messages.takeover import (
    Address,
    CacheIndex,
    CacheMemory,
    Counted,
    Folder,
    Hello,
    Http3Address,
    KnownBackend,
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
from balancer.daemon.privileges.runtime_dir import RuntimeDir
from balancer.daemon.workers.listening_sockets import InheritedAddress
from balancer.daemon.workers.ticket_secret import SharedTicketSecret
from balancer.errors import BalancerError
from balancer.telemetry.registry import Sample
from balancer.transport.ipc.message_channel import FDS_MAX, Channel, ChannelError, Received, pair
from balancer.transport.scheduling.races import until_set

# The successor has this many seconds to start Python and to read the configuration, even on a busy machine.
HELLO_TIMEOUT = 60.0
# The successor has this many seconds to look up names, and to start its workers with the configuration.
PREPARE_TIMEOUT = 900.0
SERVE_TIMEOUT = 30.0  # the successor has this many seconds to accept connections on all sockets
# When a successor has ended, its last messages, such as the reason, arrive within this many seconds.
LAST_MESSAGES = 1.0
# A failed successor has this many seconds to end. Until it has ended, the keeper cannot start another successor.
ENDS_WITHIN = 5.0


class UpgradeFailedError(BalancerError):
    """The successor does not serve, so this supervisor continues to serve. The text has the reason."""


class Successor:
    """The process that replaces this supervisor. `hand_over` starts it.

    After the handover, the old workers finish their exchanges. This supervisor sends their counts to the successor.
    `adopt` borrows the successor's sockets for HTTP/3.
    """

    def __init__(
        self,
        keeper: KeeperLink,
        cache_memory: Callable[[], int | None] = lambda: None,
        adopt: Callable[[Bind, Sequence[int]], None] = lambda bind, descriptors: None,
    ) -> None:
        self._adopt = adopt
        self._cache_memory = cache_memory
        self._keeper = keeper
        self._channel: Channel[Message] | None = None
        # The messages that have arrived from the successor. An item of type `str` describes how the successor ended.
        self._steps: asyncio.Queue[Message | str] = asyncio.Queue()
        self._ended = asyncio.Event()
        self.version = ""
        self.has_folder = False
        self.has_cache = False

    async def hand_over(
        self,
        addresses: Iterable[InheritedAddress],
        admin: Iterable[InheritedAddress],
        runtime: RuntimeDir,
        backends: Callable[[], Sequence[KnownBackend]],
        tickets: SharedTicketSecret,
        *,
        state: Path,
    ) -> None:
        """Start the successor, and wait until it serves."""
        try:
            ours, theirs = pair()
        except OSError as error:
            raise UpgradeFailedError(f"cannot create a channel to the new version: {error.strerror}") from error
        self._channel = Channel(ours, Message, received=self._received, lost=lambda _: None)
        try:
            self._keeper.start_successor(theirs, self._has_ended)
            theirs.close()
            self._accept(await self._next(Hello, HELLO_TIMEOUT, "did not start"))
            self._offer(addresses, admin=False)
            self._offer(admin, admin=True)
            self._channel.send(Folder(str(runtime.path), str(state)), [runtime.lock])
            self._channel.send(Offered(LEVEL))
            await self._next(Prepared, PREPARE_TIMEOUT, "was not ready")
            if (memory := self._cache_memory()) is not None:
                self._channel.send(CacheMemory(FORMAT), [memory])
            self._channel.send(TakeOver(tuple(backends()), tickets.message.secret, tickets.since))
            serving = await self._next(Serving, SERVE_TIMEOUT, "did not serve")
            self.has_folder, self.has_cache = serving.folder, serving.cache
        except (UpgradeFailedError, ChannelError, OSError, asyncio.CancelledError) as error:
            self._keeper.stop_successor()
            self._channel.close()
            if isinstance(error, asyncio.CancelledError):
                raise
            await until_set(self._ended, ENDS_WITHIN)
            raise UpgradeFailedError(str(error)) from error

    def _accept(self, hello: Hello) -> None:
        if objection := objection_to_successor(hello):
            raise UpgradeFailedError(objection)
        self.version = hello.version

    def _offer(self, addresses: Iterable[InheritedAddress], *, admin: bool) -> None:
        assert self._channel is not None
        for one in addresses:
            if one.is_http3:
                message = Http3Address(one.bind, one.secret, one.reserved)
                self._channel.send(message, [sock.fileno() for sock in one.sockets])
                continue
            if one.bind.udp:
                self._offer_udp(one)
                continue
            for first in range(0, len(one.sockets), FDS_MAX):
                part = [sock.fileno() for sock in one.sockets[first : first + FDS_MAX]]
                self._channel.send(Address(one.listener, one.tls, one.bind, one.file, admin), part)

    def _offer_udp(self, address: InheritedAddress) -> None:
        assert self._channel is not None
        descriptors = [each.fileno() for both in zip(address.sockets, address.pipes, strict=True) for each in both]
        most = FDS_MAX // 2 * 2
        for first in range(0, len(descriptors), most):
            self._channel.send(UdpAddress(address.listener, address.bind), descriptors[first : first + most])

    async def _next[M: (Hello, Prepared, Serving)](self, wanted: type[M], timeout: float, late: str) -> M:
        """Wait for the successor's next message, which must be of the type `wanted`.

        Raises UpgradeFailedError if the message has another type, or if the successor ends or takes too long.
        """
        try:
            async with asyncio.timeout(timeout):
                step = await self._steps.get()
        except TimeoutError:
            raise UpgradeFailedError(f"the new version {late} within {timeout:g} s") from None
        if isinstance(step, str):
            step = await self._reason() or step
        if isinstance(step, str):
            raise UpgradeFailedError(f"the new version ended with {step}\nsee its last lines on standard error")
        if isinstance(step, Refused):
            raise UpgradeFailedError("\n".join(step.problems))
        if not isinstance(step, wanted):
            raise UpgradeFailedError(f"unexpected message from the new version: {type(step).__name__}")
        return step

    async def _reason(self) -> Refused | None:
        """Return the reason why the successor has ended, if it sent one. The message may arrive a moment later."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_MESSAGES):
                while True:
                    step = await self._steps.get()
                    if isinstance(step, Refused):
                        return step
        return None

    def _has_ended(self, how: str) -> None:
        self._ended.set()
        self._steps.put_nowait(how)

    def _received(self, received: Received[Message]) -> None:
        try:
            if isinstance(received.message, Http3Address):
                self._adopt(received.message.bind, received.descriptors)
            else:
                self._steps.put_nowait(received.message)
        except OSError as error:
            self._steps.put_nowait(Refused((f"cannot keep the new sockets for HTTP/3: {error.strerror}",)))
        finally:
            received.close_descriptors()

    # ---- after the successor serves

    async def pass_on(self, past: Iterable[Past]) -> None:
        for each in past:
            self._send(each)
            await self.flushed()

    async def pass_cache(self, index: Iterable[CacheIndex]) -> None:
        for each in index:
            self._send(each)
            await self.flushed()
            await asyncio.sleep(0)

    def counted(self, worker: int, samples: list[Sample]) -> None:
        self._send(Counted(worker, samples))

    def worker_gone(self, worker: int) -> None:
        self._send(WorkerGone(worker))

    def left(self, *, reload: bool) -> None:
        self._send(Left(reload))

    async def flushed(self) -> None:
        """Wait until all messages to the successor are sent."""
        if self._channel is not None:
            await self._channel.flushed(LAST_MESSAGES)

    def _send(self, message: Message) -> None:
        if self._channel is not None and not self._channel.closed:
            # If this fails, the successor has ended or does not read, so these counts are lost.
            with suppress(ChannelError):
                self._channel.send(message)
