"""During an upload, the worker reads from the client if and only if it can use the data."""

import asyncio
from random import Random
from types import SimpleNamespace
from typing import Any, cast

from hypothesis import given
from hypothesis import strategies as st

from balancer.balancing.backend import LoadTable
from balancer.balancing.pool import PoolState, make_strategy
from balancer.balancing.queue.board import QueueBoard
from balancer.balancing.queue.bounds import QueueBounds
from balancer.clock import monotonic
from balancer.config import model
from balancer.errors import CONNECT_FAILED, UPSTREAM_RESET, Outcome
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.plans.live_states import private_tables
from balancer.proxy.upstream.attempt import CONNECTING
from balancer.proxy.upstream.backend_counters import BackendCounters
from balancer.proxy.upstream.backend_kinds import Kind
from balancer.proxy.upstream.connections.pool import ConnectError
from balancer.proxy.upstream.dispatch import AWAITING_RESTART, QUEUED
from balancer.proxy.upstream.pool_plan import AttemptTimeouts, Destination, PoolPlan
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.wait_queue import WaitQueue
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.timers import Deadlines
from tests.support.running.tiers import examples
from tests.support.samples.backends import make_backends
from tests.unit.proxy.fake_client import FakeClient
from tests.unit.proxy.fake_stream import FakeStream

BACKENDS = 3


class FakeUpstream(FakeStream):
    """Its write buffer becomes full when the test wants it, or at the first write."""

    def __init__(self, connections: Connections) -> None:
        super().__init__()
        self.connections = connections

    def send_head(self, request: BackendRequest, receiver: Any, now: float, deadline: float) -> None:
        super().send_head(request, receiver, now, deadline)
        if self.connections.stalls_at_once:
            self.stall()

    def stall(self) -> None:
        self.congested = True
        self.receiver.pause_upload()

    def drain(self) -> None:
        self.congested = False
        self.receiver.resume_upload()


class Connections:
    """The connections to a backend. They are idle, or the test decides how their opening ends."""

    follows_host = False
    multiplexes = False
    fastcgi = None
    proxy_protocol = "off"

    def __init__(self) -> None:
        self.stale = [0]
        self.idle = self.stalls_at_once = False
        self.opening: asyncio.Future[bool] | None = None

    def kind(self) -> Kind:
        return Kind.UNKNOWN

    def take(self, now: float, server_name: str | None, poll: bool, owner: object) -> FakeUpstream | None:
        return FakeUpstream(self) if self.idle else None

    async def connect(self, *_: float | None, **__: object) -> FakeUpstream:
        self.opening = asyncio.get_running_loop().create_future()
        try:
            if not await self.opening:
                raise ConnectError(CONNECT_FAILED, "refused")
        finally:
            self.opening = None
        return FakeUpstream(self)


class UploadingExchange(Exchange):
    """An exchange whose request ends only when the test wants it."""

    def __init__(self, scene: Scene) -> None:
        self.client = FakeClient()
        super().__init__(self.client, cast("Any", SimpleNamespace(upstream=scene.context)))
        self.destination = scene.destination
        self.head = RequestHead(b"", 0, b"PUT", b"/", 1, host_field=b"x")
        self.uploading = True
        self.over = False
        self.status = 0
        self.request_id = b""

    def reply(self, _: Outcome) -> None:
        """The client gets an answer of our own."""
        self.over = True


class Scene:
    """A pool whose backends take one exchange each, and the events that can happen to an upload."""

    def __init__(self) -> None:
        self.other_worker = [0] * BACKENDS
        loads = LoadTable([0] * BACKENDS, [self.other_worker])
        self.backends = make_backends([1] * BACKENDS, 1)
        for backend in self.backends:
            backend.connections = Connections()
            backend.counters = BackendCounters(Registry(), "p", backend.name)
        self.context = SimpleNamespace(
            loads=loads,
            rng=Random(1),
            reports=SimpleNamespace(failed=lambda *_: None, succeeded=lambda *_: None, failing=lambda *_: None),
            loop=asyncio.get_running_loop(),
            registry=Registry(),
            count_retry=lambda *_: None,
            log_failure=lambda *_: None,
        )
        state = PoolState("p", make_strategy("round_robin", loads, Random(1)), self.backends, loads)
        retry = model.Retry(attempts=4, when=("connect_failure", "reset", "503"))
        self.pool = PoolPlan(model.Pool(name="p", retry=retry), state, state.strategy)
        board = QueueBoard(private_tables(1), 0)
        self.queue = WaitQueue(
            self.pool, Deadlines(), board, QueueBounds(model.Pool(name="p", queue_timeout=3600.0, queue_max=10))
        )
        self.pool.attach(None, self.queue)
        self.destination = Destination(self.pool, AttemptTimeouts(model.PoolTimeouts(), {}), [], b"")
        self.exchange: UploadingExchange | None = None

    def do(self, what: str, which: int) -> None:
        """Cause an event, if it is possible now. `which` is the number of a backend."""
        exchange = self.exchange
        connections: Connections = self.backends[which].connections
        if what == "occupy":
            self.other_worker[which] = 1
        elif what == "free":
            self.other_worker[which] = 0
        elif what == "tick":
            self.queue.wake(monotonic())
        elif what == "idle":
            connections.idle = not connections.idle
        elif what == "full":
            connections.stalls_at_once = not connections.stalls_at_once
        elif what in ("connected", "refused"):
            for each in self.backends:
                if each.connections.opening is not None and not each.connections.opening.done():
                    each.connections.opening.set_result(what == "connected")
        elif exchange is None or exchange.over:
            self.exchange = exchange = UploadingExchange(self)
            exchange.dispatch.start(self.destination, BackendRequest(b"PUT", b"/", length=100), monotonic())
        else:
            self._at_its_backend(exchange, what)

    def _at_its_backend(self, exchange: UploadingExchange, what: str) -> None:
        if what in ("data", "end") and exchange.uploading and not exchange.client.paused:
            exchange.uploading = what == "data"
            exchange.dispatch.send_body(b"x", what == "end", b"")
        upstream = cast("FakeUpstream | None", exchange.attempt.stream)
        if upstream is None:
            return
        if what == "stall":
            upstream.stall()
        elif what == "drain" and upstream.congested:
            upstream.drain()
        elif what == "reset":
            upstream.fail(UPSTREAM_RESET)
        elif what == "503":
            head: Any = SimpleNamespace(status=503, length=0, keep_alive=False)
            exchange.over = not exchange.dispatch.replace_response(head, b"", True, b"")
            if exchange.over:
                exchange.dispatch.cancel(UPSTREAM_RESET, monotonic())

    def look(self) -> None:
        """Check that reading is paused only if something will resume it."""
        exchange = self.exchange
        if exchange is None or exchange.over:
            return
        attempt = exchange.attempt
        if exchange.client.paused:
            assert exchange.dispatch.will_resume()
        if exchange.uploading and (
            attempt.state == CONNECTING or exchange.dispatch.state in (QUEUED, AWAITING_RESTART)
        ):
            assert exchange.client.paused, "what comes would be collected"
        upstream = cast("FakeUpstream | None", attempt.stream)
        if upstream is not None and upstream.congested:
            assert exchange.client.paused, "what comes would pile up"


EVENTS = (
    *("begin", "data", "end", "reset", "503", "connected", "refused", "stall", "drain"),  # of the exchange
    *("idle", "full", "occupy", "free", "tick"),  # of a backend, and of time
)


SOME = st.sets(st.integers(0, BACKENDS - 1))


@given(SOME, SOME, st.lists(st.tuples(st.sampled_from(EVENTS), st.integers(0, BACKENDS - 1)), max_size=30))
@examples(300)
def test_reading_is_paused_only_while_an_event_will_resume_it(
    busy: set[int], idle: set[int], events: list[tuple[str, int]]
) -> None:
    before = [*(("occupy", which) for which in busy), *(("idle", which) for which in idle), ("begin", 0)]

    async def play() -> None:
        scene = Scene()
        for what, which in before + events:
            scene.do(what, which)
            for _ in range(4):  # the tasks that connect
                await asyncio.sleep(0)
            scene.look()

    asyncio.run(play())
