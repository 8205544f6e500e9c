"""The supervisor's side of one worker process: it starts, watches and ends the worker.

The worker comes from the fork server, and gets only the descriptors that it needs.
"""

import asyncio
import math
import os
import signal
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from balancer.clock import cpu_time, monotonic
from balancer.daemon.messages.worker import (
    Counters,
    Hello,
    Message,
    Outcomes,
    Ping,
    Pong,
    Prepare,
    PreparePools,
    Refused,
    SharedLimitUse,
    Start,
)
from balancer.daemon.processes import fork_server
from balancer.daemon.processes.fork_server import Child, Program
from balancer.errors import BalancerError
from balancer.protocols.logins.messages import LoginMessage
from balancer.transport.ipc.message_channel import Channel, ChannelError, Received, RequestTimeoutError, pair
from balancer.transport.scheduling.containment import contained
from balancer.transport.scheduling.races import until_set
from balancer.transport.scheduling.ticks import sleep_about
from balancer.transport.sockets.linux import exit_descriptor

ENTRY = "balancer.daemon.worker"
PING_EVERY = 1.0
# If a worker uses no CPU time for this many seconds while it builds a configuration, we assume that it hangs.
IDLE_MAX = 10.0
# A worker counts as idle if it uses less than this share of one core. A working process gets ten times this share, even
# with a load average of 100 on two cores.
IDLE_SHARE = 0.002
BUILD_MAX = 900.0  # seconds; a worker that builds a configuration for longer than this will never finish
SILENCE_MAX = 5.0  # seconds; a worker that has not answered for this time is killed and replaced
# A worker that has not answered gets a second ping, with this many seconds to answer. The first timeout may have been
# caused by a pause of the supervisor. In this case, the worker answers at once.
_SECOND_TIMEOUT = 0.5
# A worker counts as frozen if a ping has had no answer for twice this many seconds, and it was idle in the second half.
# The first half absorbs a pause of the whole machine.
_FREEZE_STEP = 0.5
# After the end of the process, the supervisor reads the rest of its channel for at most this many seconds.
_READ_REST = 1.0
_LAST_WORDS = 0.2  # seconds in which a worker that has closed its channel can log the reason


class WorkerError(BalancerError):
    """A worker did not start, did not answer, or refused a request. `problems` has one text for each problem."""

    def __init__(self, *problems: str) -> None:
        super().__init__("; ".join(problems))
        self.problems = problems


class RefusedError(WorkerError):
    """A worker cannot carry out a request, for example because it cannot use the configuration."""


class Receivers(NamedTuple):
    """Who gets the messages that a worker sends by itself. The first two also get its slot."""

    counters: Callable[[int, Counters], None]
    outcomes: Callable[[int, Outcomes], None]
    limit_use: Callable[[Mapping[int, int]], None]
    login: Callable[[Received[Message]], None]


class WorkerProcess:
    """A worker process, with the supervisor's end of its control channel. `spawn` creates it.

    `counters` is called with the reports that the worker sends. The future `ended` is done when the process was reaped
    and its channel was read to the end. Its result is the exit code of the process, or the negated signal number if a
    signal ended the process.
    """

    def __init__(self, slot: int, process: Child, receivers: Receivers) -> None:
        loop = asyncio.get_running_loop()
        self.slot = slot
        self.pid = process.pid
        self.configured = False
        self.ready = False
        self.asked_to_end = False
        self.is_frozen = False  # it neither answers nor computes; a worker that is only busy is not frozen
        self.last_pong = Pong(0.0, 0.0, 0)
        self.ended: asyncio.Future[int] = loop.create_future()
        self.channel: Channel[Message]
        self._process = process
        self._receivers = receivers
        self._hello: asyncio.Future[Hello] = loop.create_future()
        self._channel_ended = asyncio.Event()
        self._exit_descriptor = exit_descriptor(process.pid)
        self._reaping: asyncio.Task[None] | None = None
        loop.add_reader(self._exit_descriptor, self._exited)

    @property
    def alive(self) -> bool:
        """Whether the process runs, as far as the supervisor knows."""
        return not self.ended.done() and self._reaping is None

    async def hello(self, idle: float) -> Hello:
        """Wait for the first message of the worker. Raises WorkerError if the worker ends, or uses no CPU time for
        `idle` seconds.
        """
        await self._while_working({self._hello, self.ended}, idle, f"did not start, and did nothing for {idle:g} s")
        if self._hello.done():
            return self._hello.result()
        raise WorkerError(f"worker {self.slot} ended during its start with {describe_end(self.ended.result())}")

    async def request(self, message: Message, *, timeout: float, descriptors: Sequence[int] = ()) -> Message:
        """Send a request and wait for the reply. Raises RefusedError, or WorkerError if there is no reply."""
        try:
            reply = await self.channel.request(message, timeout=timeout, descriptors=descriptors)
        except ChannelError as error:
            raise WorkerError(f"worker {self.slot}: {error}") from error
        if isinstance(reply, Refused):
            raise RefusedError(*reply.errors)
        return reply

    async def build(self, plan: Prepare | PreparePools, *, idle: float = IDLE_MAX) -> Message:
        """Send the generation `plan`, and wait until the worker has built it. This can need minutes on a busy machine.

        Raises RefusedError, or WorkerError if the worker ends or hangs.
        """
        return await self._long_request(plan, (), idle, "hangs while it builds the configuration")

    async def set_up(self, message: Message, *, timeout: float, descriptors: Sequence[int] = ()) -> Message:
        """Like `request`, but a worker that does not serve yet may take longer while it uses CPU time.

        Its first Commit and its first Listen visit the whole configuration, which takes seconds for 10,000 pools.
        """
        if self.ready:
            return await self.request(message, timeout=timeout, descriptors=descriptors)
        return await self._long_request(message, descriptors, timeout, "hangs during its start")

    async def _long_request(self, message: Message, descriptors: Sequence[int], idle: float, problem: str) -> Message:
        reply = asyncio.ensure_future(self.request(message, timeout=BUILD_MAX, descriptors=descriptors))
        try:
            await self._while_working({reply}, idle, problem)
            return reply.result()
        finally:
            reply.cancel()

    async def _while_working(self, waited: set[asyncio.Future[Any]], idle: float, problem: str) -> None:
        """Wait until one of `waited` is done. Raises WorkerError if the worker uses no CPU time for `idle` seconds.

        There is no other time limit, because even a healthy worker is slow on a busy machine.
        """
        if not await wait_while_working(self.pid, waited, idle):
            raise WorkerError(f"worker {self.slot} {problem}")

    def send(self, message: Message) -> None:
        """Send a message without waiting. A worker that does not read its channel is killed.

        If the channel is closed, the message is dropped silently. `watch` will notice that the worker has ended.
        """
        try:
            self.channel.send(message)
        except ChannelError:
            if not self.channel.closed:
                self.kill()

    async def ping(self, timeout: float) -> Pong:
        """Check that the worker responds. After that, `last_pong` is the reply."""
        reply = await self.channel.request(Ping(), timeout=timeout)
        if isinstance(reply, Pong):
            self.last_pong = reply
        return self.last_pong

    async def watch(self) -> float:
        """Ping the worker regularly.

        Returns 0 when the worker ends. If it hangs, returns the seconds of its silence.
        """
        while self.alive:
            await sleep_about(PING_EVERY)
            asked = monotonic()
            noticing = asyncio.create_task(self._notice_freeze())
            try:
                try:
                    await self.ping(SILENCE_MAX)
                except RequestTimeoutError:
                    await self.ping(_SECOND_TIMEOUT)
            except RequestTimeoutError:
                return monotonic() - asked
            except ChannelError:
                await asyncio.wait({self.ended})
            else:
                self.is_frozen = False
            finally:
                noticing.cancel()
        return 0.0

    async def _notice_freeze(self) -> None:
        """Keep `is_frozen` up to date while a ping has no answer."""
        await asyncio.sleep(_FREEZE_STEP)
        while True:
            before = _cpu_time_of(self.pid)
            await asyncio.sleep(_FREEZE_STEP)
            self.is_frozen = _cpu_time_of(self.pid) - before < IDLE_SHARE * _FREEZE_STEP

    def kill(self) -> None:
        """Send SIGKILL. After that, the process is reaped in the usual way."""
        if not self.ended.done():
            self._process.kill()

    # ---- messages from the worker

    @contained("reports of workers")  # our own error must not cost a healthy worker its channel
    def received(self, received: Received[Message]) -> None:
        received.close_descriptors()
        message = received.message
        if isinstance(message, Counters):
            self._receivers.counters(self.slot, message)
        elif isinstance(message, Outcomes):
            self._receivers.outcomes(self.slot, message)
        elif isinstance(message, SharedLimitUse):
            self._receivers.limit_use(message.used)
        elif isinstance(message, LoginMessage):
            self._receivers.login(received)
        elif isinstance(message, Hello) and not self._hello.done():
            self._hello.set_result(message)

    def lost(self, reason: str) -> None:
        """A worker without a channel cannot be controlled, so it is killed and replaced."""
        self._channel_ended.set()
        if reason:
            self.kill()
        elif not self.asked_to_end:
            asyncio.get_running_loop().call_later(_LAST_WORDS, self.kill)

    def _exited(self) -> None:
        asyncio.get_running_loop().remove_reader(self._exit_descriptor)
        os.close(self._exit_descriptor)
        self._reaping = asyncio.ensure_future(self._reap())

    async def _reap(self) -> None:
        code = self._process.wait()
        # The worker can send no more, although another process may still have its end of the channel open.
        await until_set(self._channel_ended, _READ_REST)
        self.channel.close()
        self.ended.set_result(code)


def spawn(slot: int, orders_for: Callable[[int, int], Start], receivers: Receivers) -> WorkerProcess:
    """Start the worker of `slot` as a new process.

    `orders_for(slot, channel)` returns its orders. `channel` is the descriptor of the worker's control channel. Raises
    OSError if the system cannot start another process.
    """
    ours, theirs = pair()
    try:
        orders = orders_for(slot, theirs.fileno())
        descriptors = (orders.channel, orders.memory, orders.limits, orders.queues, orders.inbox, *orders.outlets)
        if orders.lifeline >= 0:
            descriptors += (orders.lifeline,)
        process = fork_server.spawn(Program(ENTRY, msgspec.json.encode(orders).decode(), f"worker {slot}", descriptors))
    except OSError:
        ours.close()
        raise
    finally:
        theirs.close()
    child = WorkerProcess(slot, process, receivers)
    child.channel = Channel(ours, Message, received=child.received, lost=child.lost)
    return child


def describe_end(code: int) -> str:
    """Return a text for the return code of a process, such as "signal SIGKILL" or "exit code 3"."""
    if code >= 0:
        return f"exit code {code}"
    try:
        return f"signal {signal.Signals(-code).name}"
    except ValueError:
        return f"signal {-code}"


async def wait_while_working(pid: int, waited: set[asyncio.Future[Any]], idle: float, most: float = math.inf) -> bool:
    """Wait until one of `waited` is done, and return True. Returns False if the process `pid` hangs.

    A process counts as hanging in two cases: it uses no CPU time for `idle` seconds, or it uses more than `most`
    seconds of CPU time during this wait. Both are checked every `idle` seconds.
    """
    first = used = _cpu_time_of(pid)
    while not (await asyncio.wait(waited, timeout=idle, return_when=asyncio.FIRST_COMPLETED))[0]:
        before, used = used, _cpu_time_of(pid)
        if used - before < IDLE_SHARE * idle or used - first > most:
            return False
    return True


def _cpu_time_of(pid: int) -> float:
    try:
        return cpu_time(pid)
    except OSError:
        return 0.0  # the process has ended; its channel reports this


async def until_ended(process: Child) -> int:
    """Wait until a process has ended and was reaped, and return its return code. Several tasks may wait."""
    loop = asyncio.get_running_loop()
    if process.poll() is None:
        gone: asyncio.Future[None] = loop.create_future()
        descriptor = exit_descriptor(process.pid)
        try:
            loop.add_reader(descriptor, _done, gone)
            await gone
        finally:
            loop.remove_reader(descriptor)
            os.close(descriptor)
    return process.wait()


def _done(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
