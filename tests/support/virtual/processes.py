"""Runs the processes of daemons inside the test's process: the workers, the loader and the writers of logs.

This module has all replacements of the product's parts. Everything else in a virtual daemon is the real code.
"""

import asyncio
import io
import itertools
import logging
import os
import socket
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from contextvars import Context, ContextVar, copy_context
from random import Random
from types import SimpleNamespace
from typing import Any, TextIO, cast

import msgspec
import pytest
import structlog

from balancer.config.model import Config
from balancer.daemon import components
from balancer.daemon.health.health_schedule import HealthSchedule
from balancer.daemon.loading import loader_main
from balancer.daemon.loading.loader import Loader
from balancer.daemon.loading.loader_messages import Answer, Sources
from balancer.daemon.messages.worker import Message, Start
from balancer.daemon.processes import worker_process
from balancer.daemon.processes.process_setup import Settling
from balancer.daemon.processes.worker_process import WorkerProcess
from balancer.daemon.sources.names import look_up
from balancer.daemon.sources.names.known_name import Answer as NameAnswer
from balancer.daemon.workers import queue_memory, worker_main, worker_slots
from balancer.daemon.workers.listening_sockets import ListeningSockets, SocketPlan
from balancer.fleet.clock_reading import boot_id
from balancer.proxy.files.disk.threads import FileThreads
from balancer.proxy.server import ProxyServer
from balancer.telemetry import access_logs
from balancer.telemetry.recent_events import RECENT, RecentEvents
from balancer.transport.ipc.message_channel import Channel, pair
from balancer.transport.probes import farewell, probe
from balancer.transport.scheduling.threads import LookUpThreads
from balancer.transport.sockets import loop_transports
from tests.support.virtual.clock import START, replaced_everywhere
from tests.support.virtual.network import Dial, NetworkLoop
from tests.support.virtual.transitions import checked_transitions


class NoSockets(ListeningSockets):
    """Binds no address. The test gives each connection to a worker."""

    def plan(self, config: Config) -> SocketPlan:
        return super().plan(msgspec.structs.replace(config, listeners=()))


class LocalWorker(worker_main.Worker):
    """A worker, and the part of `Popen` that the supervisor uses. `exit` becomes readable when it has ended."""

    def __init__(self, start: Start) -> None:
        super().__init__(start)
        self.pid = os.getpid()
        self.exit, self._alive = os.pipe()
        self._task = asyncio.ensure_future(self.run())
        self._task.add_done_callback(self._exited)

    @property
    def server(self) -> ProxyServer:
        return self._serving()

    def _exited(self, task: asyncio.Task[int]) -> None:
        os.close(self._alive)
        self._channel.close()
        if not task.cancelled():
            task.result()

    def close_sockets(self) -> None:
        """Do what the exit of a real worker does. Call this after the loop has closed."""
        if self._handover is not None:
            for sock in (self._handover._inbox, *self._handover._outlets):
                sock.close()

    def _lost(self, reason: str) -> None:
        """A real orphan sets an alarm, which would end the test's process."""

    def wait(self) -> int:
        return 0

    def kill(self) -> None:
        assert self._task.done(), "the supervisor kills a worker"


class _LocalLoader(Loader):
    def __init__(self, path: str, *, config: Config, memo: bytes) -> None:
        super().__init__(path, config=config, memo=memo)
        self._path = path

    async def _answer(self, question: bytes) -> Answer:
        if not question:
            return loader_main.read(self._path)
        wanted = loader_main._WANTED.decode(question)
        assert isinstance(wanted, Sources)
        if wanted.replacements is not None:
            return loader_main._read_replaced(wanted.replacements)
        return loader_main.read(self._path, wanted)


class _MemoryLog:
    finished = True

    def __init__(self, lines: list[bytes]) -> None:
        self.append = lines.append

    def _ignore(self, *_: object, **__: object) -> None:
        pass

    limit = report_losses = reopen = finish = release = close = _ignore


def _run_file_task(work: Callable[[], object], done: Callable[[object, OSError | None], None]) -> None:
    try:
        result = work()
    except OSError as error:
        done(None, error)
    else:
        done(result, None)


class Processes:
    """The processes of one daemon. `names` has the addresses of each host name that exists.

    Code belongs to this daemon if it runs in `context()`, or was scheduled from there. Its machine's wall clock
    is ahead by `clock_error` seconds. Another `boot` than at the last start means that the machine was rebooted.
    """

    def __init__(self, world: World, names: Mapping[str, list[str]], dial: Dial) -> None:
        self.workers: dict[int, LocalWorker] = {}
        self.access_lines: list[bytes] = []
        self.events = io.StringIO()
        self.recent = RecentEvents() if world.first else RECENT
        self.dial = dial
        self.clock_error = 0.0
        self.boot = world.boot
        self._names = names
        self._world = world
        world.first = world.first or self

    def context(self) -> Context:
        context = copy_context()
        context.run(_CURRENT.set, self)
        return context

    def owns(self, context: Context) -> bool:
        return context.get(_CURRENT, self._world.first) is self

    def kill(self) -> None:
        """Drop the timers and descriptors that the daemon still waits for, because the loop may run on."""
        loop: Any = self._world.loop  # asyncio has no public list of them
        for handle in (*loop._ready, *loop._scheduled):
            if self.owns(handle.get_context()):
                handle.cancel()
        for key in list(loop._selector.get_map().values()):
            is_own = any(handle and handle.get_context().get(_CURRENT) is self for handle in key.data)
            if is_own:
                loop._remove_reader(key.fd)
                loop._remove_writer(key.fd)

    def look_up(self, name: str, *_: object) -> NameAnswer:
        found = self._names.get(name)
        return NameAnswer(tuple(found)) if found else NameAnswer(error="Name or service not known")

    def spawn(self, slot: int, orders_for: Callable[[int, int], Start], *callbacks: Any) -> WorkerProcess:
        ours, theirs = pair()
        orders = orders_for(slot, theirs.detach())
        if orders.rows > 1:  # the worker owns these descriptors
            outlets = tuple(map(os.dup, orders.outlets))
            orders = msgspec.structs.replace(orders, inbox=os.dup(orders.inbox), outlets=outlets)
        worker = self.workers[slot] = LocalWorker(orders)
        self._world.endings.callback(worker.close_sockets)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(worker_process, "exit_descriptor", lambda _: worker.exit)
            child = WorkerProcess(slot, cast("Any", worker), *callbacks)
        child.channel = Channel(ours, Message, received=child.received, lost=child.lost)
        return child


_CURRENT: ContextVar[Processes] = ContextVar("daemon")
_BOOTS = itertools.count(1)


class _OfCurrent:
    """Stands for a global object that each daemon has once."""

    def __init__(self, find: Callable[[], object]) -> None:
        self._find = find

    def __getattr__(self, name: str) -> object:
        return getattr(self._find(), name)


class World:
    """One loop and clock for any number of daemons. Code that the test itself calls belongs to the `first` daemon."""

    def __init__(self) -> None:
        self.loop = NetworkLoop(lambda *connection: self.current.dial(*connection))
        self.first: Processes | None = None
        self.boot = f"boot {next(_BOOTS)}"
        self.endings = ExitStack()
        self.events = cast("TextIO", _OfCurrent(lambda: self.current.events))

    @property
    def current(self) -> Processes:
        assert self.first is not None
        return _CURRENT.get(self.first)

    @contextmanager
    def installed(self, seed: int) -> Iterator[None]:
        loop, seeds = self.loop, itertools.count(seed * 1000)
        epoch = time.time() // 60 * 60 - START  # near the real date, at which the certificates of tests are valid
        fakes: dict[str, tuple[object, object]] = {
            "monotonic": (time.monotonic, loop.time),
            "wall": (time.time, lambda: epoch + loop.now + (self.current.clock_error if self.first else 0.0)),
            "boot_id": (boot_id, lambda: self.current.boot),
            "Random": (Random, lambda given=None: Random(next(seeds) if given is None else given)),
            "RECENT": (RECENT, _OfCurrent(lambda: self.current.recent)),
        }
        with self.endings as stack:
            for name, (real, fake) in fakes.items():
                stack.enter_context(replaced_everywhere(name, real, fake))
            self._replace(stack.enter_context(pytest.MonkeyPatch.context()), seed)
            stack.callback(structlog.reset_defaults)
            stack.callback(RECENT.take)
            RECENT.take()
            stack.enter_context(checked_transitions(loop.errors.append))
            stack.callback(loop.close)
            yield

    def _replace(self, patch: pytest.MonkeyPatch, seed: int) -> None:
        loop = self.loop
        patch.setitem(HealthSchedule.__init__.__kwdefaults__ or {}, "now", loop.time)
        patch.setattr(worker_slots, "spawn", lambda *arguments: self.current.spawn(*arguments))
        patch.setattr(queue_memory, "os", SimpleNamespace(**{**vars(os), "urandom": Random(seed).randbytes}))
        patch.setattr(components, "Loader", _LocalLoader)
        patch.setattr(access_logs, "AccessLog", lambda *_, **__: _MemoryLog(self.current.access_lines))
        patch.setattr(logging, "basicConfig", lambda **_: None)
        patch.setattr(worker_main, "RECENT", RecentEvents())  # the supervisor already has the events of this process
        patch.setattr(worker_main, "settle_memory", lambda: None)
        patch.setattr(worker_main, "connection_budget", lambda: 10**6)
        patch.setattr(Settling, "settle", lambda _: None)
        patch.setattr(look_up, "_look_up", lambda *question: self.current.look_up(*question))
        patch.setattr(LookUpThreads, "run", lambda _, work: loop.run_in_executor(None, work))
        patch.setattr(FileThreads, "run", lambda _, work, done, group: loop.call_soon(_run_file_task, work, done))
        patch.setattr(farewell, "_farewells", {})  # its entry would keep the loop alive
        patch.setattr(probe, "socket", SimpleNamespace(**{**vars(socket), "socket": lambda *_: loop.new_socket()}))
        patch.setattr(loop_transports, "new_socket", lambda target: (loop.new_socket(), target[2] or target[:2]))
