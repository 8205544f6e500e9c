"""All worker slots. This module starts and watches the workers, replaces those that end, and changes their number.

A task that replaces the configuration holds the lock `gate` exclusively, so no worker starts to serve during this time.
Workers that already serve take part in the replacement. Workers that start to serve later get the new configuration.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from math import inf

from balancer.clock import monotonic
from balancer.daemon.cache.shared_cache import SharedCache
from balancer.daemon.health.standings import Standings
from balancer.daemon.messages.worker import (
    PROTOCOL_VERSION,
    Commit,
    Counters,
    Drain,
    Message,
    Ping,
    Prepare,
    PullCounters,
    Restrict,
    Start,
)
from balancer.daemon.processes.worker_process import (
    IDLE_MAX,
    Receivers,
    RefusedError,
    WorkerError,
    WorkerProcess,
    spawn,
)
from balancer.daemon.workers import access_log_file
from balancer.daemon.workers.installed_package import advice
from balancer.daemon.workers.listening_sockets import ListeningSockets
from balancer.daemon.workers.shared_memory import Area, SharedMemory
from balancer.daemon.workers.socket_assignment import COMMAND_TIMEOUT, SocketAssignment
from balancer.daemon.workers.ticket_secret import SharedTicketSecret
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.telemetry.metrics import FAMILIES
from balancer.transport.ipc.message_channel import ChannelError, Received
from balancer.transport.scheduling.background import Background
from balancer.transport.scheduling.containment import keep_running, report_failure
from balancer.transport.scheduling.races import started
from balancer.transport.scheduling.restart_backoff import RestartBackoff
from balancer.transport.scheduling.shared_lock import SharedLock
from balancer.transport.sockets import connection_balancing

log = get_logger()

# A starting worker may be idle (use no CPU time) for this many seconds, because it may have to read a hundred modules
# from a slow disk.
START_IDLE_MAX = 30.0
REAP_TIMEOUT = 0.5  # the seconds allowed for reaping the workers that have ended
# If a slot will have no worker for more than this many seconds, another worker accepts its connections.
ADOPT_AFTER = 0.2
# A worker announces its end with `Connection: close` for this many seconds. Then it also closes idle connections.
ANNOUNCED = 1.0
LOOK_EVERY = 0.5  # seconds between two checks whether an ending worker still has connections
END_TIMEOUT = 5.0  # a worker without connections has this many seconds to end
# A scrape of the metrics waits this many seconds for a worker, and then uses the last report of the worker.
PULL_TIMEOUT = 0.25
START_ATTEMPTS = 3  # if a worker does not start in this many attempts, the start of the daemon fails


class Workers:
    """The worker slots. At first, these are the slots from 0 to `count` - 1."""

    def __init__(
        self,
        count: int,
        *,
        bindings: ListeningSockets,
        memory: SharedMemory,
        standings: Standings,
        private: tuple[str, ...],
        generation: Callable[[], Prepare],
        on_report: Callable[[int, Counters], None],
        on_exit: Callable[[int], None],
        on_login: Callable[[Received[Message]], None] = lambda received: None,
        limit_use: Callable[[Mapping[int, int]], None] = lambda used: None,
        lifeline: Callable[[], int] = lambda: -1,
        accept: bool = True,
    ) -> None:
        """With `accept=False`, workers start, but accept no connections until `let_accept` is called.

        `private` is as in `Start`. `generation()` returns the generation in use. `on_report` and `on_exit` get the
        worker's slot. `limit_use` gets the reports about shared rate limits. `lifeline()` returns the descriptor of the
        workers' end, if there is a keeper.
        """
        self.gate = SharedLock()
        self._inboxes = [connection_balancing.pair() for _ in range(memory.rows)]
        self.lending = SocketAssignment(bindings, self._inboxes, self._accepting)
        self._on_login = on_login
        self._lifeline = lifeline
        self._limit_use = limit_use
        self.restarts_total = 0
        self.last_death = -inf  # when a worker has last ended without being asked to
        self.started = asyncio.Event()  # each slot has had a worker that serves
        self.stopping = False
        self._bindings = bindings
        self._memory = memory
        self._standings = standings
        self._private = private
        self._generation = generation
        self._on_report = on_report
        self._on_exit = on_exit
        self._children: dict[int, WorkerProcess] = {}
        self._wanted = set(range(count))
        self._kept: set[int] = set()  # slots with a task that replaces their worker when it ends
        self._restarts: dict[int, RestartBackoff] = {}
        # After an error, a socket might stay without a worker.
        self._tasks = Background(partial(report_failure, "workers", is_vital=True))
        self.tickets = SharedTicketSecret(self.living)
        self.restrictions = Restrict()
        self.cache = SharedCache(self.living)
        self._may_accept = asyncio.Event()
        if accept:
            self._may_accept.set()
        self._prepared: set[int] = set()  # slots whose worker waits for `let_accept`
        self._all_prepared = asyncio.Event()
        if not count:
            self._all_prepared.set()  # without listeners, there are no workers to wait for

    # ---- state of the workers

    @property
    def slots(self) -> list[int]:
        """The slots that should have a worker."""
        return sorted(self._wanted)

    def rows(self, slots: Iterable[int] = ()) -> tuple[int, ...]:
        """Return the slots whose loads the workers must count.

        These are `slots`, plus every slot that has or should have a worker.
        """
        return tuple(sorted({*slots, *self._wanted, *self._children}))

    def ready(self) -> list[WorkerProcess]:
        """Return the workers that serve, including those that are about to end."""
        return [child for child in self._children.values() if child.ready and child.alive]

    def configured(self) -> list[WorkerProcess]:
        """Return the workers that must get each change: those that serve, and those that wait for `let_accept`."""
        return [child for child in self._children.values() if child.configured and child.alive]

    def oldest_in_use(self) -> int:
        """Return the oldest generation that a worker still uses.

        A worker that has no generation yet will get the newest one.
        """
        rows = [self._memory.row(Area.OLDEST, child.slot)[0] for child in self.living()]
        return min((row for row in rows if row), default=self._generation().generation)

    def _accepting(self) -> list[WorkerProcess]:
        return [child for child in self.ready() if child.slot in self._wanted]

    def all_frozen(self) -> bool:
        """Whether there are workers that should accept connections, and none of them answers."""
        accepting = self._accepting()
        return bool(accepting) and all(child.is_frozen for child in accepting)

    def living(self) -> list[WorkerProcess]:
        """Return all worker processes that run, even if they do not serve yet."""
        return [child for child in self._children.values() if not child.ended.done()]

    def is_up(self, slot: int) -> bool:
        child = self._children.get(slot)
        return child is not None and child.ready and child.alive

    def send(self, slot: int, message: Message) -> None:
        """Send a message to the worker of `slot`, if there is one, without waiting."""
        child = self._children.get(slot)
        if child is not None and child.alive:
            child.send(message)

    def send_all(self, message: Message) -> None:
        """Send a message to every worker that runs, without waiting."""
        for child in self.living():
            child.send(message)

    def restrict(self, message: Restrict) -> None:
        if message != self.restrictions:
            self.restrictions = message
            self.send_all(message)

    async def until_responsive(self) -> None:
        """Wait until each worker has answered a ping, or was killed for its silence."""
        for child in self.ready():
            try:
                await child.channel.request(Ping(), timeout=IDLE_MAX)
            except ChannelError:
                continue

    async def pull_counters(self) -> None:
        """Make all workers report their counts, and wait for the reports, but at most 250 ms."""
        await asyncio.gather(*(self._pull(child) for child in self.ready()))

    async def _pull(self, child: WorkerProcess) -> None:
        try:
            await child.channel.request(PullCounters(), timeout=PULL_TIMEOUT)
        except ChannelError:
            return  # the metrics then show the last report of this worker, which is at most about a second old

    # ---- starting workers

    async def start(self) -> None:
        """Start the workers of all slots. After that, replace each worker that ends.

        Raises RefusedError if a worker cannot use the configuration, and WorkerError if a worker does not start.
        """
        with started(map(self._first_start, self.slots)) as attempts:
            await asyncio.gather(*attempts)
        self.started.set()
        for slot in self.slots:
            self._kept.add(slot)
            self._tasks.start(self._keep(slot))
        # A previous daemon with more workers may have left sockets for slots that have no worker now.
        for slot in range(self._bindings.slots):
            if slot not in self._wanted:
                await self.lending.lend(slot)

    async def all_prepared(self) -> None:
        """Wait until every slot has a worker that has built the configuration and waits for `let_accept`."""
        await self._all_prepared.wait()

    def let_accept(self) -> None:
        self._may_accept.set()

    async def _first_start(self, slot: int) -> None:
        for attempt in range(1, START_ATTEMPTS + 1):
            try:
                await self._bring_up(slot)
                return
            except RefusedError:
                raise
            except WorkerError as error:
                await self._remove(slot)
                if attempt == START_ATTEMPTS:
                    raise
                log.warning(events.WORKER_FAILED, worker=slot, error=str(error))

    async def _bring_up(self, slot: int) -> None:
        """Start the worker of `slot`, and wait until it serves."""
        self._restarts.setdefault(slot, RestartBackoff())
        try:
            child = spawn(
                slot,
                self._orders,
                Receivers(self._on_report, self._standings.outcomes, self._limit_use, self._on_login),
            )
        except OSError as error:
            raise WorkerError(f"worker {slot} cannot be started: {error.strerror}") from error
        self._children[slot] = child
        log.info(events.WORKER_STARTED, worker=slot, pid=child.pid)
        hello = await child.hello(START_IDLE_MAX)
        if hello.version != PROTOCOL_VERSION:
            raise WorkerError(f"worker {slot} uses version {hello.version} of the control protocol")
        async with self.gate.together():
            if slot not in self._wanted:
                raise WorkerError(f"worker {slot} is not needed any more")
            await self._configure(child)
            if may_accept := self._may_accept.is_set():
                await self._let_serve(child)
        if not may_accept:  # the worker waits outside the gate, so that it gets the changes of backends
            self._prepared.add(slot)
            if self._prepared >= self._wanted:
                self._all_prepared.set()
            await self._may_accept.wait()
            async with self.gate.together():
                await self._let_serve(child)
        self._restarts[slot].ready(monotonic())
        self._tasks.start(keep_running("worker pings", self._watch, child))
        await self.lending.lend_all()

    def _orders(self, slot: int, channel: int) -> Start:
        config = self._generation().config
        access_log_file.make_all_ready(config, lenient=True)
        return Start(
            worker=slot,
            rows=self._memory.rows,
            backend_columns=self._memory.backend_columns,
            channel=channel,
            memory=self._memory.fd,
            inbox=self._inboxes[slot][0].fileno(),
            outlets=tuple(outlet.fileno() for _, outlet in self._inboxes),
            log=config.log,
            families=tuple(FAMILIES),
            limits=self._memory.limits,
            queues=self._memory.queues,
            private=self._private,
            lifeline=self._lifeline(),
            needs_logs=not self._may_accept.is_set(),
        )

    async def _configure(self, child: WorkerProcess) -> None:
        """Give a new worker the configuration in use."""
        plan, slot = self._generation(), child.slot
        with started([child.build(plan)]) as (building,):
            if not (await asyncio.wait({building}, timeout=ADOPT_AFTER))[0]:
                await self.lending.lend(slot)  # a later call of `own` takes the sockets back
            await building
        child.send(self._standings.welcome(slot))
        child.send(self.tickets.message)
        if self.restrictions != Restrict():
            child.send(self.restrictions)
        self.cache.connect(child)
        await child.set_up(Commit(plan.generation), timeout=COMMAND_TIMEOUT)
        child.configured = True

    async def _let_serve(self, child: WorkerProcess) -> None:
        await self.lending.own(child)
        self._memory.row(Area.ACCEPTING, child.slot)[0] = 1
        child.ready = True
        log.info(events.WORKER_READY, worker=child.slot, pid=child.pid, generation=self._generation().generation)

    # ---- replacing workers

    async def _keep(self, slot: int) -> None:
        """Replace the worker of `slot` whenever it ends. Return when the slot is no longer needed."""
        try:
            while slot in self._children or await self._filled(slot):
                child = self._children[slot]
                await asyncio.wait({child.ended})
                await self._remove(slot)
                if child.asked_to_end:
                    self.lending.forward(slot)
                    return
        finally:
            self._kept.discard(slot)

    async def _filled(self, slot: int) -> bool:
        """Start workers for `slot` until one serves. Returns False if the slot is no longer needed."""
        while not await self._restart(slot):
            if self.stopping or slot not in self._wanted:
                return False
        return True

    async def _fill_new(self, slot: int) -> None:
        await self._started(slot)
        await self._keep(slot)

    async def _restart(self, slot: int) -> bool:
        """Wait for the backoff delay of this slot, and try once to start a worker.

        Returns whether the worker serves.
        """
        restarts = self._restarts[slot]
        delay = restarts.died(monotonic())
        if self.stopping or slot not in self._wanted:
            await self.lending.lend(slot)
            return False
        if delay > ADOPT_AFTER:
            await self.lending.lend(slot)
        if delay:
            log.warning(events.WORKER_DELAYED, worker=slot, delay_ms=round(delay * 1000), ends=restarts.quick_deaths)
            await asyncio.sleep(delay)
            if self.stopping or slot not in self._wanted:
                return False
        self.restarts_total += 1
        return await self._started(slot)

    async def _started(self, slot: int) -> bool:
        """Try once to start a worker, and log the reason if this fails. Returns whether the worker serves."""
        try:
            await self._bring_up(slot)
        except WorkerError as error:
            if slot in self._wanted:
                log.warning(events.WORKER_FAILED, worker=slot, error=f"{error}{advice()}")
            await self._remove(slot)
            return False
        return True

    async def _watch(self, child: WorkerProcess) -> None:
        silence = await child.watch()
        if silence:
            log.error(events.WORKER_KILLED, worker=child.slot, pid=child.pid, silence_ms=round(silence * 1000))
            child.kill()

    async def _remove(self, slot: int) -> None:
        """Remove the worker of `slot`: kill it if it still runs, reap it, and clear its row in the shared memory.

        If this worker had adopted other slots, they pass to other workers.
        """
        child = self._children.pop(slot, None)
        if child is None:
            return
        child.ready = child.configured = False
        self._memory.row(Area.ACCEPTING, slot)[0] = 0
        child.kill()
        await asyncio.wait({child.ended})
        code = child.ended.result()
        if not child.asked_to_end:
            self.last_death = monotonic()
        write = log.info if child.asked_to_end else log.warning
        write(
            events.WORKER_ENDED,
            worker=slot,
            pid=child.pid,
            code=max(code, 0),
            signal=max(-code, 0),
            asked=child.asked_to_end,
        )
        self._memory.clear_row(slot)
        self._on_exit(slot)
        for other in self.lending.lost(child):
            await self.lending.lend(other)

    # ---- changing the number of workers

    def slots_for(self, count: int) -> list[int] | None:
        """Return slots for `count` workers, starting with the slots in use. Return None if too few slots are free."""
        kept = self.slots[:count]
        free = [slot for slot in range(self._memory.rows) if slot not in self._wanted | self._kept]
        more = free[: count - len(kept)]
        return sorted(kept + more) if len(kept) + len(more) == count else None

    async def resize(self, slots: Iterable[int]) -> None:
        """From now on, only `slots` have workers. The caller must hold the lock `gate` exclusively, and must have bound
        the sockets of these slots.

        New workers start in the background. Workers of other slots get no new connections, and end after their last
        connection.
        """
        wanted = set(slots)
        leaving, new = self._wanted - wanted, wanted - self._wanted
        self._wanted = wanted
        for slot in sorted(new):
            self._kept.add(slot)
            self._tasks.start(self._fill_new(slot))
        for slot in sorted(leaving):
            await self._leave(slot)

    async def _leave(self, slot: int) -> None:
        self._memory.row(Area.ACCEPTING, slot)[0] = 0
        child = self._children.get(slot)
        if child is None or not child.ready:
            if child is not None:
                child.asked_to_end = True
                child.kill()
            await self.lending.lend(slot)
            return
        child.asked_to_end = True
        await self.lending.hand_over(child)
        await self._ask(child, Drain("announce"), COMMAND_TIMEOUT)
        self._tasks.start(self._end_when_idle(child))

    async def _end_when_idle(self, child: WorkerProcess) -> None:
        """Let a worker end after its last connection. Its exchanges and tunnels get as much time as they need.

        An active connection is closed after a response with `Connection: close`. An idle connection is closed without
        such a response.
        """
        await asyncio.sleep(ANNOUNCED)
        if child.alive and not self.stopping:
            await self._ask(child, Drain("stop_listening"), COMMAND_TIMEOUT)
        quiet = 0
        while child.alive and not self.stopping:
            await asyncio.sleep(LOOK_EVERY)
            quiet = 0 if self._memory.row(Area.CONNECTIONS, child.slot)[0] else quiet + 1
            # Check twice, because a single check may miss a connection that was just passed to the worker.
            if quiet == 2:
                async with self.gate.together():  # a reload fails if one of its workers ends
                    child.ready = child.configured = False
                await self._ask(child, Drain("finish", END_TIMEOUT, END_TIMEOUT), 2 * END_TIMEOUT)
                await asyncio.wait({child.ended}, timeout=END_TIMEOUT)
                child.kill()

    # ---- stopping

    async def stop_restarting(self) -> None:
        """From now on, do not replace workers that end. Other workers accept from their sockets."""
        self.stopping = True
        for slot in self.slots:
            if not self.is_up(slot):
                await self.lending.lend(slot)

    def expect_ends(self) -> None:
        """From now on, do not log the end of a worker as a failure."""
        for child in self._children.values():
            child.asked_to_end = True

    async def everywhere(self, message: Message, timeout: float) -> None:
        """Send a request to all ready workers.

        A worker that does not answer within `timeout` seconds is only logged.
        """
        await asyncio.gather(*(self._ask(child, message, timeout) for child in self.ready()))

    async def _ask(self, child: WorkerProcess, message: Message, timeout: float) -> None:
        try:
            await child.request(message, timeout=timeout)
        except WorkerError as error:
            log.warning(events.WORKER_FAILED, worker=child.slot, error=str(error))

    async def end(self, timeout: float) -> None:
        """Wait until all processes have ended. Processes that still run after `timeout` seconds are killed."""
        self.stopping = True
        self.expect_ends()
        for child in self._children.values():
            if not child.ready:
                child.kill()
        waiting = [child.ended for child in self._children.values() if not child.ended.done()]
        if waiting:
            await asyncio.wait(waiting, timeout=timeout)
        # Wait for the tasks that reap and log the ended workers. A task that is waiting to restart a worker is
        # cancelled below.
        if self._tasks.running:
            await asyncio.wait(set(self._tasks.running), timeout=REAP_TIMEOUT)
        for slot in list(self._children):
            await self._remove(slot)
        self._tasks.cancel()

    def kill(self) -> None:
        self.stopping = True
        self.expect_ends()
        for child in self._children.values():
            child.kill()
