"""A worker process: it carries the traffic, and obeys the supervisor through the control channel.

The worker ignores signals from the terminal, and ends only when the supervisor asks it to end. If the channel closes,
the worker goes on as an `Orphan`, unless the supervisor lives and kills it.
"""

import asyncio
import os
import signal
import socket
import sys
import warnings
from collections.abc import Callable, Mapping
from functools import partial

import msgspec
import uvloop

from balancer.cache.store.memory import Memory
from balancer.cache.store.messages import FORMAT
from balancer.clock import monotonic
from balancer.config.model import Config
from balancer.config.model.effective_access_log import log_places
from balancer.config.model.private_files import private_files
from balancer.daemon.messages.worker import (
    PROTOCOL_VERSION,
    Abort,
    BackendStates,
    ChallengeAnswers,
    Commit,
    Counters,
    Done,
    Drain,
    EndTunnels,
    Failure,
    Hello,
    Listen,
    ListenHttp3,
    LogLevel,
    Message,
    Outcomes,
    Ping,
    Pong,
    PredecessorLoads,
    Prepare,
    Prepared,
    PreparePools,
    PullCounters,
    Ready,
    Refused,
    ReopenLogs,
    ReplaceNetworks,
    Restrict,
    Results,
    Retiring,
    SessionTickets,
    SharedLimitUse,
    Start,
    Successes,
    Unlisten,
    UnlistenHttp3,
    UseCache,
)
from balancer.daemon.privileges.privileges import connection_budget
from balancer.daemon.processes.free_memory import FreeMemory
from balancer.daemon.processes.process_setup import Settling, ignore_signals, keep_freed_memory, settle_memory
from balancer.daemon.processes.task_failures import TaskFailures
from balancer.daemon.workers import limit_memory, orphan, queue_memory
from balancer.daemon.workers.shared_memory import CELL, Area, SharedMemory
from balancer.errors import ConfigError
from balancer.protocols.logins.messages import ProviderState
from balancer.proxy.plans.snapshot import Snapshot
from balancer.proxy.server import ProxyServer
from balancer.proxy.upstream import buffer_directory
from balancer.proxy.upstream.outcome_reports import FailureReport, SuccessReport
from balancer.telemetry import events, logs, metrics, standard_streams
from balancer.telemetry.access_logs import OPEN_MAX, AccessLogs
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.log_writer import QUEUE_FULL
from balancer.telemetry.logs import get_logger
from balancer.telemetry.recent_events import RECENT
from balancer.telemetry.registry import Known, Registry, Sample
from balancer.transport.ipc.message_channel import Channel, ChannelError, Received
from balancer.transport.scheduling.background import Background
from balancer.transport.scheduling.containment import (
    contained,
    keep_running,
)
from balancer.transport.scheduling.repetition import repeat
from balancer.transport.scheduling.ticks import nearest_tick, sleep_about
from balancer.transport.scheduling.turns import in_turns
from balancer.transport.sockets.connection_balancing import ConnectionBalancing, Loads

log = get_logger()

PUSH_EVERY = 1.0  # seconds between two reports; a worker that is killed loses only the counts since its last report
LAG_EVERY, IDLE_LAG_EVERY = 0.1, 1.0  # seconds between two measurements of the delay of the event loop
# At the end, a slow reader has this many seconds for the last lines of the access logs. The supervisor waits 5 seconds.
LAST_LINES_SECONDS, ORPHAN_LAST_LINES_SECONDS = 3.0, 0.4
CRASHED = 3

# The event loop waits at most this many seconds while another thread runs Python code, for example to compress a long
# body. Python's default is 5 ms.
THREAD_TURN = 0.001


class Worker:
    """The program of a worker process. It handles the messages of the supervisor."""

    def __init__(self, start: Start) -> None:
        self._start = start
        self._loop = asyncio.get_running_loop()
        self._memory = SharedMemory(start.memory, rows=start.rows, backend_columns=start.backend_columns)
        self._tokens = self._memory.table(Area.RETRY_TOKENS, start.worker, ())
        self._streams = self._memory.table(Area.STREAMS, start.worker, ())
        self._queues = queue_memory.attach(start)
        self._registry = Registry(start.families)
        self._logs = AccessLogs(self._lines_dropped)
        self._log_limit = LineLimit(OPEN_MAX)
        self._last_lines_seconds = LAST_LINES_SECONDS
        self._server: ProxyServer | None = None
        self._handover: ConnectionBalancing | None = None
        self._prepared: tuple[Prepare | PreparePools, Snapshot] | None = None
        self._early_states: list[BackendStates] = []  # they wait for the Commit of their generation
        self._rows: tuple[int, ...] = ()
        self._predecessor_loads: Mapping[int, int] = {}
        self._generation = 0
        self._oldest = 0
        self._retiring: Retiring | None = None  # as last reported
        # Held while a snapshot is built, and while old metrics are deleted. The configuration must not change
        # meanwhile.
        self._building = asyncio.Lock()
        self._settling = Settling()
        self._series_due = False  # whether there may be metrics of removed backends, pools or listeners
        # Maps the key of each socket in the supervisor's messages to its key in the `ProxyServer`.
        self._keys: dict[int, int] = {}
        self._commands: asyncio.Queue[Received[Message]] = asyncio.Queue()
        self._lag = 0.0
        self._lag_due = self._loop.time()
        self._settled = self._finishing = False
        self._ended: asyncio.Future[int] = self._loop.create_future()
        self._tasks = Background(self._fail)
        self._lifeline = socket.socket(fileno=start.lifeline) if start.lifeline >= 0 else None
        sock = socket.socket(fileno=start.channel)
        self._channel: Channel[Message] = Channel(sock, Message, received=self._received, lost=self._lost)

    async def run(self) -> int:
        """Serve until the supervisor ends this worker. Returns the exit code."""
        self._channel.send(Hello(PROTOCOL_VERSION, self._start.worker, os.getpid()))
        self._tasks.start(self._run_commands())
        self._tasks.start(keep_running("worker reports", self._push_counters))
        self._tasks.start(keep_running("loop lag", partial(repeat, self._measure_lag, after=0.0)))
        try:
            return await self._ended
        finally:
            self._tasks.cancel()
            if self._server is not None:
                self._server.transports.wait_directly(False)
            self._logs.close(self._last_lines_seconds)

    def _fail(self, error: BaseException) -> None:
        if not self._ended.done():
            self._ended.set_exception(error)

    def _end(self, code: int) -> None:
        if not self._ended.done():
            self._ended.set_result(code)

    # ---- messages of the supervisor

    def _received(self, received: Received[Message]) -> None:
        """Answer questions at once. Put commands into a queue; they are carried out one after the other."""
        match received.message:
            case Ping():
                in_flight = self._server.in_flight() if self._server is not None else 0
                last_accept = self._server.last_accept if self._server is not None else 0.0
                received.reply(Pong(self._lag, last_accept, in_flight))
                self._lag = 0.0
            case PullCounters():
                self._tasks.start(self._answer_pull(received))
            case EndTunnels(slots):
                if self._server is not None:
                    self._server.end_tunnels(slots)
            case ChallengeAnswers(http, tls):
                if self._server is not None:
                    self._server.challenges.replace(http, tls)
                received.reply(Done())
            case Restrict(blocks, routes):
                if self._server is not None:  # otherwise the supervisor sends it again after the first Prepare
                    self._server.restrict(blocks, routes)
            case SessionTickets(secret):
                # There is no server before the first Prepare. Nothing is lost: the supervisor sends the secret again
                # after Prepare.
                if self._server is not None:
                    self._server.tickets.replace(secret)
                    self._server.http3.refresh()
            case ProviderState() as state:
                if self._server is not None:
                    self._server.providers.learn(state)
            case UseCache(given):
                # Another format means a replaced package; this worker then serves without the cache.
                if given == FORMAT:
                    sock = socket.socket(fileno=received.descriptors.pop())
                    self._serving().cache.open(Memory(received.descriptors.pop()), sock)
                received.close_descriptors()
            case PredecessorLoads(loads):
                self._use_predecessor_loads(loads)
            case LogLevel(level):
                logs.set_level(level)
            case ReopenLogs(if_moved, path):
                with contained("log rotation"):
                    self._logs.reopen(if_moved=if_moved, only=path)
            case BackendStates() as states:
                self._use_states(states)
            case Drain("finish", grace, tunnel_grace) if self._finishing and self._server is not None:
                self._server.hasten(grace, tunnel_grace)
            case _:
                self._commands.put_nowait(received)

    def _use_states(self, states: BackendStates) -> None:
        if self._server is None:  # nothing is lost: the supervisor sends all states again after the first Prepare
            return
        if 0 < self._generation < states.generation:
            self._early_states.append(states)
        else:
            self._server.apply_standings(states.changes, states.down)
            self._server.live.failed_elsewhere(states.failing)

    async def _run_commands(self) -> None:
        while True:
            received = await self._commands.get()
            reply = None if self._channel.closed else await self._carry_out(received)  # an orphan changes no more
            received.close_descriptors()
            if reply is not None:
                received.reply(reply)

    async def _finish(self, message: Drain, received: Received[Message]) -> None:
        await self._drain(message)
        received.reply(Done())
        await self._channel.flushed(1.0)
        self._end(0)

    async def _carry_out(self, received: Received[Message]) -> Message | None:
        match received.message:
            case Prepare() | PreparePools() as message:
                return await self._prepare(message)
            case Commit(generation):
                return self._commit(generation)
            case ReplaceNetworks(files):
                self._serving().replace_networks(files)
            case Abort():
                self._discard()
            case Listen() as message:
                return await self._listen(message, received.descriptors)
            case Unlisten(keys):
                server = self._serving()
                for key in keys:
                    if key in server.udp:
                        server.udp.release(key)
                    else:
                        await server.listeners.unlisten(self._keys.pop(key))
                return Done()
            case ListenHttp3() as message:
                return self._listen_http3(message, socket.socket(fileno=received.descriptors.pop()))
            case UnlistenHttp3(key):
                self._serving().http3.release(key)
                return Done()
            case Drain("finish") as message:  # beside the commands, because waiting requests still need new backends
                self._tasks.start(self._finish(message, received))
            case Drain() as message:
                await self._drain(message)
                return Done()
            case other:
                raise ChannelError(f"a worker does not understand {type(other).__name__}")
        return None

    async def _prepare(self, message: Prepare | PreparePools) -> Message:
        async with self._building:
            try:
                snapshot = await self._build(message)
            except ConfigError as error:
                self._discard()
                return Refused(tuple(str(problem) for problem in error.problems))
            except (ValueError, OSError) as error:
                self._discard()
                return Refused((str(error),))
            self._prepared = (message, snapshot)
        return Prepared(message.generation)

    async def _build(self, message: Prepare | PreparePools) -> Snapshot:
        if isinstance(message, PreparePools):
            return await self._serving().prepare_pools(message.pools, message.backends, message.generation)
        self._settling.begin()
        config, backends, files = message.config, message.backends, message.files
        generation, columns = message.generation, message.columns
        server = self._server
        if server is None:  # the worker has no clients yet, so blocking the event loop does no harm
            self._logs.open(log_places(config), required=self._start.needs_logs)
            server = self._server = self._new_server()
            return server.prepare(config, backends, files, generation=generation, columns=columns)
        await self._logs.open_in_thread(log_places(config))
        return await server.prepare_in_slices(config, backends, files, generation=generation, columns=columns)

    def _new_server(self) -> ProxyServer:
        own = self._start.worker
        abandoned = self._memory.table(Area.ABANDONED, own, ())
        server = ProxyServer(
            loads=self._memory.table(Area.IN_FLIGHT, own, (), streams=self._streams, abandoned=abandoned),
            connections=self._memory.table(Area.CONNECTIONS, own, ()),
            registry=self._registry,
            access_log=None,
            connection_budget=connection_budget(),
            retry_tokens=self._tokens,
            queue_tables=self._queues,
            kinds=self._memory.kinds(),
        )
        server.upstream.buffer_space.examine(buffer_directory.folder())
        server.upstream.buffer_space.share(self._memory.table(Area.BUFFERED, own))
        server.rate_limits.share(*limit_memory.attach(self._start.limits, self._start.rows), self._start.worker)
        server.rate_limits.shared_use.send = self._report_limit_use
        server.providers.channel = self._channel
        server.reports.send = self._report_outcomes
        self._tasks.start(keep_running("silent backends", server.silence_watch.run))
        if self._start.rows > 1:
            server.handover = self._handover = self._new_handover(server)
            self._handover.rung = server.live.look_again
            self._queues.ring = self._handover.ring
        return server

    def _new_handover(self, server: ProxyServer) -> ConnectionBalancing:
        memory, start = self._memory, self._start
        loads = Loads(
            memory.every_row(Area.CONNECTIONS),
            memory.every_row(Area.GIVEN),
            memory.every_row(Area.TAKEN),
            memory.every_row(Area.ACCEPTING),
        )
        return ConnectionBalancing(
            start.worker,
            loads,
            inbox=socket.socket(fileno=start.inbox),
            outlets=[socket.socket(fileno=outlet) for outlet in start.outlets],
            take=server.listeners.adopt,
        )

    def _discard(self) -> None:
        self._prepared = None
        self._logs.discard()
        self._series_due = True
        if self._server is not None:
            self._server.discard()

    def _commit(self, generation: int) -> Message:
        if self._prepared is None or self._prepared[0].generation != generation:
            return Refused((f"generation {generation} was not prepared",))
        (message, snapshot), self._prepared = self._prepared, None
        server = self._serving()
        early, self._early_states = self._early_states, []
        for states in early:
            if states.generation == generation:
                server.live.store_standings(states.changes)
        if isinstance(message, PreparePools):
            server.commit_pools(snapshot)
        else:
            self._use_rows(server, message.rows)
            server.commit(snapshot)
            server.cache.resize(message.config.cache.size)
            server.files.withhold([*self._start.private, *private_files(message.config)])
            self._use_logs(server, message.config, generation)
            # The sockets of UDP and QUIC belong to the event loop, so their wake-ups would cost more.
            only_tcp = all(each.udp is None and each.http3 is None for each in message.config.listeners)
            server.transports.wait_directly(only_tcp)
        self._generation = generation
        for states in early:
            self._use_states(states)
        self._report_oldest(server.retired.oldest)
        return Done()

    def _use_logs(self, server: ProxyServer, config: Config, generation: int) -> None:
        """Use the access logs of `config`. The server also needs to know whether any route has an access log."""
        places = log_places(config)
        self._logs.use(places, generation)
        server.access_log = self._logs.by_path[next(iter(places))] if places else None

    def _use_rows(self, server: ProxyServer, rows: tuple[int, ...]) -> None:
        """From now on, count only the loads of the workers in `rows`."""
        if rows == self._rows:
            return
        self._rows = rows
        own = self._start.worker
        self._read_loads_of_others(server)
        server.connections.others = self._memory.others(Area.CONNECTIONS, own, rows)
        self._streams.others = self._memory.others(Area.STREAMS, own, rows)
        self._tokens.others = self._memory.others(Area.RETRY_TOKENS, own, rows)
        server.rate_limits.use_tables(rows)
        self._queues.use(rows)
        if self._handover is not None:
            self._handover.use(rows)
            self._handover.giving = len(rows) > 1 and not server.closing
        server.rebuild_pools()

    def _use_predecessor_loads(self, loads: Mapping[int, int]) -> None:
        before, self._predecessor_loads = self._predecessor_loads, loads
        if self._server is not None and loads != before:
            self._read_loads_of_others(self._server)
            if bool(loads) != bool(before):
                self._server.rebuild_pools()

    def _read_loads_of_others(self, server: ProxyServer) -> None:
        rows = self._memory.others(Area.IN_FLIGHT, self._start.worker, self._rows)
        if self._predecessor_loads:
            row = memoryview(bytearray(len(server.loads.own) * CELL)).cast("q")
            for slot, count in self._predecessor_loads.items():
                row[slot] = count
            rows.append(row)
        server.loads.others = rows
        if server.loads.abandoned is not None:
            server.loads.abandoned.others = self._memory.others(Area.ABANDONED, self._start.worker, self._rows)

    def _report_oldest(self, generation: int) -> None:
        self._memory.row(Area.OLDEST, self._start.worker)[0] = generation

    async def _listen(self, message: Listen, descriptors: list[int]) -> Message:
        server = self._serving()
        for each in message.sockets:
            sock = socket.socket(fileno=descriptors.pop(0))
            if each.bind.udp:
                incoming, outgoing = (socket.socket(fileno=descriptors.pop(0)) for _ in range(2))
                server.udp.listen(each.key, each.listener, sock, (incoming, outgoing))
            else:
                self._keys[each.key] = await server.listen(each.listener, sock)
        if not self._settled:
            self._settled = True
            settle_memory()
            if self._handover is not None:
                self._handover.start()
        return Ready(self._generation)

    def _listen_http3(self, message: ListenHttp3, sock: socket.socket) -> Message:
        try:
            self._serving().http3.listen(message.key, message.listener, sock, message.secret)
        except OSError as error:  # for example, the libraries were removed; TCP must not suffer from that
            sock.close()
            return Refused((f"cannot serve HTTP/3: {error}",))
        return Done()

    def _serving(self) -> ProxyServer:
        if self._server is None:
            raise ChannelError("the first command must be Prepare")
        return self._server

    async def _drain(self, message: Drain) -> None:
        server = self._server
        if server is None:
            return
        if self._handover is not None:
            self._handover.giving = False
        if message.phase == "announce":
            server.announce_close(message.patience, message.site_closes)
        elif message.phase == "stop_listening":
            await server.stop_listening()
        else:
            self._finishing = True
            await server.finish(message.grace, message.tunnel_grace)
            await self._send_counters(is_last=True)

    # ---- reports to the supervisor

    def _report_outcomes(self, failures: list[FailureReport], successes: list[SuccessReport]) -> None:
        if not self._channel.closed and self._server is not None:
            self._channel.send(
                Outcomes(
                    tuple(Failure(slot, reason, succeeded) for slot, reason, succeeded in failures),
                    tuple(
                        Successes(slot, count, times.seconds, times.answers, times.logs)
                        for slot, count, times in successes
                    ),
                    *self._server.reports.take_news(),
                )
            )

    def _report_limit_use(self, used: Mapping[int, int]) -> None:
        if not self._channel.closed:
            self._channel.send(SharedLimitUse(dict(used)))

    def count_failure(self, task: str) -> None:
        """This bypasses the periodic report, which may be the task that fails."""
        if not self._channel.closed and metrics.TASK_FAILURES in self._start.families:
            self._channel.send(Counters([Sample(metrics.TASK_FAILURES, (task,), [1.0])], tuple(RECENT.take())))

    def _lines_dropped(self, path: str, count: int, reason: str) -> None:
        self._registry.cells(metrics.ACCESS_LOG_DROPPED)[0] += count
        self._registry.cells(metrics.ACCESS_LOG_LOST, path, reason)[0] += count
        if reason == QUEUE_FULL and self._log_limit.admit(path, monotonic()) is not None:
            log.warning(events.ACCESS_LOG_QUEUE_FULL, path=path)

    async def _send_counters(self, *, is_last: bool = False) -> None:
        if self._server is not None:
            await in_turns(self._server.refresh_gauges())
            for results in self._server.take_results():
                if results and not self._channel.closed:
                    self._channel.send(Counters([], results=tuple(Results(*each) for each in results)))
                await asyncio.sleep(0)
        for reason, lost in standard_streams.take_losses().items():
            self._registry.cells(metrics.EVENT_LOG_LOST, reason)[0] += lost
        for samples in self._registry.changes_in_slices(only_touched=not is_last):
            if self._channel.closed:
                return
            if samples:
                self._channel.send(Counters(samples))
            await asyncio.sleep(0)
        logged, recorded = RECENT.take(), None if self._server is None else self._server.recorder.take()
        if not self._channel.closed and (logged or recorded is not None):
            self._channel.send(Counters([], tuple(logged), recorded))

    async def _answer_pull(self, received: Received[Message]) -> None:
        with contained("worker reports"):
            await self._send_counters()
        received.reply(Counters([]))

    async def _push_counters(self) -> None:
        free_memory = FreeMemory()
        while True:
            # Busy workers keep their own rhythms, so that they do not all pause at once.
            await (sleep_about(PUSH_EVERY) if self._is_idle() else asyncio.sleep(PUSH_EVERY))
            if self._server is not None and self._generation:
                self._server.each_second()
                free_memory.look(is_idle=self._is_idle())
                await self._tidy(self._server)
            removed = () if self._server is None else self._server.retired.backends().values()
            retiring = Retiring(self._generation, frozenset(backend.slot for backend in removed))
            await self._send_counters()
            if retiring != self._retiring and not self._channel.closed:
                self._retiring = retiring
                self._channel.send(Counters([], retiring=retiring))
            if self._server is not None and self._generation and not self._series_due:
                # `_oldest` was computed before the counters were sent. So the supervisor already has all counts of
                # older generations.
                self._report_oldest(self._oldest)

    async def _tidy(self, server: ProxyServer) -> None:
        """Delete the metrics and other data of earlier generations that are not used any more."""
        if self._prepared is None and not self._building.locked():
            self._settling.settle()
        while server.retired.sweep(monotonic()):
            self._series_due = True
            await asyncio.sleep(0)
        self._series_due |= server.retired.sweep_leaving()
        self._oldest = server.retired.oldest
        self._logs.sweep(self._oldest)
        if self._series_due and self._prepared is None and not self._building.locked():
            async with self._building:
                self._series_due = False
                draining = server.retired.backends().values()
                known = Known(server.snapshot.config, [(backend.pool, backend.name) for backend in draining])
                await in_turns(self._registry.forget(known))

    def _measure_lag(self) -> float:
        """Return the seconds until the next measurement."""
        now = self._loop.time()
        self._lag = max(self._lag, now - self._lag_due)
        self._lag_due = nearest_tick(now + IDLE_LAG_EVERY) if self._is_idle() else now + LAG_EVERY
        return self._lag_due - now

    def _is_idle(self) -> bool:
        return self._server is not None and self._server.is_idle()

    # ---- after the death of the supervisor

    def _lost(self, reason: str) -> None:
        log.warning(events.WORKER_ORPHANED, reason=reason or "the control channel was closed")
        signal.alarm(orphan.ALARM)
        self._last_lines_seconds = ORPHAN_LAST_LINES_SECONDS
        self._tasks.start(self._finish_alone())

    async def _finish_alone(self) -> None:
        if self._handover is not None:
            self._handover.giving = False
        if self._server is not None and self._settled:
            await orphan.Orphan(self._server, self._lifeline).run()
        self._end(0)


class _Slot(msgspec.Struct):
    """The part of `Start` that workers of every version can read."""

    worker: int = -1


def _report_other_version(orders: str, error: msgspec.ValidationError) -> None:
    """Log that the orders of the supervisor cannot be read, because the package was replaced while the daemon runs."""
    logs.configure("info", "auto", sys.stderr, process="worker")
    text = f"the running daemon is of another version ({error}); `balancer upgrade` lets this one take over"
    log.error(events.WORKER_FAILED, worker=msgspec.json.decode(orders, type=_Slot).worker, error=text)


async def _run(start: Start) -> int:
    worker = Worker(start)
    asyncio.get_running_loop().set_exception_handler(TaskFailures(worker.count_failure))
    return await worker.run()


def main(arguments: list[str], new_loop: Callable[[], asyncio.AbstractEventLoop] = uvloop.new_event_loop) -> int:
    """Run a worker. `arguments` contains its orders, a `Start` in JSON. Returns the exit code."""
    ignore_signals()
    keep_freed_memory()
    try:
        start = msgspec.json.decode(arguments[0], type=Start)
    except msgspec.ValidationError as error:
        _report_other_version(arguments[0], error)
        return CRASHED
    logs.configure(start.log.level, start.log.format, sys.stderr, process="worker", worker=start.worker)
    sys.setswitchinterval(THREAD_TURN)
    # If a request ends in the same turn of the event loop in which it began, the coroutines of its gates are never
    # awaited. This is no error.
    warnings.filterwarnings("ignore", "coroutine .* was never awaited", RuntimeWarning)
    with asyncio.Runner(loop_factory=new_loop) as runner:
        return runner.run(_run(start))
