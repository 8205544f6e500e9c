"""A request fails only if no server is left that could answer it, or if the servers that are left are overloaded.

Random pools live through a random history: backends fail and recover, are full, drained, unhealthy or ejected, and the
retry budget is used up. The real worker and the real supervisor decide, and only connections and time are simulated.
Each request is a test. Before the request begins, each server has decided how it will react to this request.

**The law.** A request that can be repeated gets an answer if there is a server that would answer it and was not asked
yet. A GET can always be repeated, and a POST until a backend has received it. These servers count: the backends in use,
the backups, and the fallback pool. The exceptions are:

- A retry budget of the route's pools is used up, unless the server is a backup or fallback that works.
- The server is full, and the request cannot wait for it or has waited in vain.
- The server is a backup or in the fallback pool, and a main backend is full. In this case, neither new nor waiting
  requests go to another server.
- The request has made ATTEMPTS_MAX attempts, or two servers have dropped it.
- The request has reached the fallback pool. It does not return to a backend that fails at the moment, or that came
  into use later.
- The fallback pool answers 503. This is a maintenance page.

**Further laws.** They hold for each attempt after the first one:

- It goes to a backend that works, then to a backup that works, then to the fallback pool. Only then does it go to a
  server that fails at the moment. A request that has waited in the queue takes any backend of its pool that is free.
  A server whose last failures were all for another URL may count as working.
- No server gets a request twice while another one can take it.
- A POST that was sent is not repeated.
- A strategy chooses a backend only if an attempt at this backend follows. Otherwise the backend would lose its turn.
- The number of repeated requests that fail again stays within the retry budget.
"""

from collections import Counter
from random import Random
from typing import Any, NoReturn

import pytest

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.strategies.consistent_hash import ConsistentHash
from balancer.balancing.strategies.least_connections import LeastConnections
from balancer.balancing.strategies.random_choice import RandomChoice
from balancer.balancing.strategies.round_robin import RoundRobin
from balancer.balancing.strategies.weighted import Weighted
from balancer.balancing.strategies.weighted_random import WeightedRandom
from balancer.config import model
from balancer.daemon.health.standings import Standings
from balancer.daemon.messages.worker import BackendStates, Failure, Outcomes, Successes
from balancer.health.recent_failures import KEPT
from balancer.health.retry import ATTEMPTS_MAX
from balancer.health.retry_budget import LIFETIME, TOKEN
from balancer.proxy.server import ProxyServer
from balancer.proxy.upstream.dispatch import Dispatch
from balancer.proxy.upstream.wait_queue import WaitQueue
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.registry import Registry
from tests.simulation.virtual_time import Timeline, WorkerLoop, virtual_clock
from tests.simulation.wires import BackendWire, Client
from tests.support.running.tiers import others_in_ci, scaled

WORLDS, FULL_WORLDS = 160, scaled(600)
STRATEGIES: dict[Any, Any] = {
    "round_robin": RoundRobin,
    "random": RandomChoice,
    "weighted": Weighted,
    "weighted_random": WeightedRandom,
    "least_connections": LeastConnections,
    "consistent_hash": ConsistentHash,
}
REQUEST = b"%s /%s HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n"
RESPONSE = b"HTTP/1.1 %d X\r\nContent-Length: 0\r\n\r\n"
REFUSES, UNREACHABLE, RESETS, SILENT = "refuses", "unreachable", "resets", "silent"
UNSENT = (REFUSES, UNREACHABLE)
FAILURES = (*UNSENT, RESETS, SILENT, 502, 503, 504)
TIMEOUT = 0.2
MAIN, BACKUP, FALLBACK, LAST = range(4)  # the order in which servers are asked


class Server:
    """A backend. `does` is its reaction to the present request: 200 means that it answers."""

    def __init__(self, entry: model.Backend, pool: str, slot: int, rng: Random) -> None:
        self.entry = entry
        self.name = entry.name
        self.pool = pool
        self.slot = slot
        self.fails = rng.choice((0.0, 0.0, 0.5, 1.0, 1.0))  # the share of requests that fail
        self.how: Any = rng.choice(FAILURES)
        self.does: Any = 200
        self.failed_at = -KEPT
        self.failed_last = False
        self.failed_urls: list[bytes | None] = []  # None for a failed connection

    def serve(self, now: float, url: bytes) -> None:
        """Remember how a request ended. Some failures may or may not count: a 500, which can be the right answer to
        this request, and a URL that has failed before.
        """
        if self.does == 200 or (self.pool == "spare" and self.does == 503):
            self.failed_last = False
        else:
            self.failed_last = self.does != 500 and (self.does in UNSENT or url not in self.failed_urls)
            self.failed_at = now + 2 * TIMEOUT  # the worker notices a timeout later
            self.failed_urls.append(None if self.does in UNSENT else url)

    def has_failed(self, url: bytes, now: float) -> bool:
        """Whether its last request has failed, in a way that surely concerns `url`."""
        return self.failed_last and self.failed_urls[-1] in (url, None) and now < self.failed_at - 2 * TIMEOUT + KEPT


class World:
    """A route with the pool `main`, and perhaps the fallback pool `spare`. It is also the worker for the wires."""

    def __init__(self, seed: int, timeline: Timeline, patch: pytest.MonkeyPatch) -> None:
        self.rng = rng = Random(seed)
        self.seed = seed
        self.timeline = timeline
        self.loop = WorkerLoop(timeline, self._dial)
        self.world = self
        self.story: list[str] = []
        self.seen: Counter[str] = Counter()
        self.turns: list[Server] = []  # the backends that strategies have chosen since the last attempt
        self.in_use: set[Server] = set()  # the servers in use when the request came to its present pool
        self._watch(patch)
        pools = (self._pool("main", 1 + seed % 7), self._pool("spare", rng.randint(1, 3)))
        self.fallback = rng.choice((None, "spare"))
        entries = [(entry, pool.name) for pool in pools for entry in pool.backends]
        self.servers = [Server(entry, pool, slot, rng) for slot, (entry, pool) in enumerate(entries)]
        self.loads, self.tokens = (LoadTable([0] * len(entries), [[0] * len(entries)]) for _ in range(2))
        route = model.Route(name="all", action=model.PoolAction(pool="main"), fallback=self.fallback)
        listener = model.Listener(name="web", bind=(model.Bind(host="127.0.0.1"),), routes=("all",))
        self.loop.run(self._start, model.Config(workers=1, listeners=(listener,), routes=(route,), pools=pools))

    def _pool(self, name: str, count: int) -> model.Pool:
        rng = self.rng
        limits = rng.choice(((None,), (1,), (None, 1)))
        backends = [
            model.Backend(
                name=f"{name}{number}",
                host="h",
                port=1,
                weight=rng.choice((0, 1, 1, 1, 2, 5)),
                max_connections=rng.choice(limits),
                backup=number > 0 and rng.random() < 0.3,
            )
            for number in range(count)
        ]
        pool = model.Pool(
            name=name,
            strategy=rng.choice(list(STRATEGIES)),
            backends=tuple(backends),
            timeouts=model.PoolTimeouts(connect=TIMEOUT, first_byte=TIMEOUT),
            keepalive=model.Keepalive(max_idle=0),
            health_check=rng.choice((None, model.HealthCheck())),
            retry=model.Retry(wait=None),  # servers do not return during a request
            slow_start=None,  # with a slow start, new backends would skip some of their turns
            queue_timeout=rng.choice((None, 0.1, 0.1)),
        )
        self.tell(f"{name}: {pool.strategy}, queue {pool.queue_timeout}, checks {pool.health_check is not None}")
        for each in backends:
            self.tell(f"  {each.name}: weight {each.weight}, limit {each.max_connections}, backup {each.backup}")
        return pool

    def _start(self, config: model.Config) -> None:
        backends = [
            model.ResolvedBackend(
                pool=server.pool,
                name=server.name,
                host="h",
                address=("192.0.2.1", server.slot, ""),
                slot=server.slot,
                weight=server.entry.weight,
                max_connections=server.entry.max_connections,
            )
            for server in self.servers
        ]
        self.server = ProxyServer(
            loads=self.loads,
            connections=LoadTable([0, 0]),
            registry=Registry(),
            access_log=None,
            connection_budget=10**9,
            rng=self.rng,
            retry_tokens=self.tokens,
        )
        self.supervisor = Standings(
            send=self._deliver, workers=lambda: [0], counted=Aggregate(), rng=self.rng, now=self.timeline.time
        )
        self.supervisor.configure(config, backends, starting=True)
        self.server.commit(self.server.prepare(config, backends, {}))
        self.states = {each.slot: each for each in self.server.snapshot.backends.values()}
        self._deliver(0, self.supervisor.welcome(0))
        self.server.reports.send = self._report
        self.client = Client(self)  # type: ignore[arg-type]

    def _watch(self, patch: pytest.MonkeyPatch) -> None:
        """Notice each choice of a strategy, each attempt and each request that waits."""
        start, join = Dispatch._start, WaitQueue.join

        def noted_start(dispatch: Dispatch, backend: BackendState, *arguments: Any, **more: Any) -> None:
            self._picked(self.servers[backend.slot])
            start(dispatch, backend, *arguments, **more)

        def noted_join(*arguments: Any, **more: Any) -> bool:
            self.waited = True
            self.seen["waits"] += 1
            self._comes_to(arguments[1].picker.pool.name)
            return join(*arguments, **more)

        patch.setattr(Dispatch, "_start", noted_start)
        patch.setattr(WaitQueue, "join", noted_join)
        for strategy in STRATEGIES.values():

            def noted_pick(*arguments: Any, pick: Any = strategy.pick, **more: Any) -> BackendState | None:
                backend: BackendState | None = pick(*arguments, **more)
                if backend is not None and self.has_room(self.servers[backend.slot]):
                    self.turns.append(self.servers[backend.slot])
                return backend

            patch.setattr(strategy, "pick", noted_pick)

    def tell(self, text: str) -> None:
        """Add a line to what is printed if a law is broken."""
        self.story.append(f"{self.timeline.now:.3f} {text}")

    def broken(self, law: str) -> NoReturn:
        """Print the history."""
        raise AssertionError("\n".join([f"{law} (seed {self.seed}, fallback {self.fallback})", *self.story]))

    # ---- the worker, the supervisor and time

    def _deliver(self, _: int, message: BackendStates) -> None:
        for each in message.changes:
            self.seen["trial"] += each.trial
            self.seen["doubtful"] += each.doubtful
        self.server.live.apply_standings(message.changes, message.down)

    def _report(self, failures: Any, successes: Any) -> None:
        bad = tuple(Failure(*each) for each in failures)
        good = tuple(Successes(slot, count, of.seconds, of.answers, of.logs) for slot, count, of in successes)
        self.supervisor.outcomes(0, Outcomes(bad, good, *self.server.reports.take_news()))

    def sleep(self, seconds: float) -> None:
        """Let time pass."""
        end = self.timeline.now + seconds
        while self.timeline.now < end:
            self._run_until(min(self.timeline.now + 1.0, end))
            self.loop.run(self.server.each_second)
            self.loop.run(self.supervisor.tick)

    def _run_until(self, time: float) -> None:
        while self.timeline._heap and self.timeline._heap[0][0] <= time:
            self.timeline.step()
        self.timeline.now = time

    # ---- the servers

    async def _dial(self, factory: Any, port: int) -> Any:
        server = self.servers[port]
        if server.does in UNSENT:
            server.serve(self.timeline.now, self.url)
            if server.does == UNREACHABLE:
                await self.loop.create_future()
            raise ConnectionRefusedError
        protocol = factory()
        wire = BackendWire(self, protocol)  # type: ignore[arg-type]
        protocol.connection_made(wire)
        return wire, protocol

    def asked(self, wire: BackendWire) -> None:
        """A server gets a request."""
        server = self.servers[wire.backend.slot]
        server.serve(self.timeline.now, self.url)
        self.sent = True
        if server.does == RESETS:
            wire.plan(0.001, wire.reset)
        elif server.does != SILENT:
            wire.plan(0.001, wire.answer, RESPONSE % server.does, True)

    def over(self, slot: int) -> None:
        """A request at a server is over."""

    def may_resend(self, wire: BackendWire) -> None:
        """A server closes a connection."""

    def client_lost(self, client: Client, *, began: bool) -> None:
        """The connection of the client is closed. The next request opens another one."""

    # ---- the information that the worker has

    def rank(self, server: Server) -> int | None:
        """Return the place of a server in the order. None means that it is not in use."""
        state = self.states[server.slot]
        if not state.weight or not (state.eligible or (state.reserve and server.pool == "main")):
            return None
        if server.pool == "main":
            return MAIN if state.eligible else BACKUP
        return FALLBACK if self.fallback else None

    def works(self, server: Server) -> bool:
        """Whether no failure of the server is known."""
        return server.failed_at + KEPT <= self.timeline.now and not self.states[server.slot].doubtful

    def has_room(self, server: Server) -> bool:
        """Whether a server is below its limit."""
        return not self.server.snapshot.pools[server.pool].state.is_full(self.states[server.slot])

    def can_pay(self) -> bool:
        """Whether the retry budgets allow another attempt, also after a timeout."""
        policies = [plan.policy for plan in self.server.snapshot.pools.values()]
        budgets = [policy.budget for policy in policies if policy.budget is not None]
        for budget in budgets:
            budget.tick(self.timeline.now)
        return all(self.tokens.total(budget._column) >= 3 * TOKEN for budget in budgets)

    # ---- a request, and the laws

    def request(self, method: bytes = b"GET") -> None:
        """Send a request and wait for its answer."""
        for server in self.servers:
            server.does = server.how if self.rng.random() < server.fails else 200
        self.method, self.url = method, self.rng.choice((b"a", b"b"))
        self.visits: list[Server] = []
        self.sent = self.waited = False
        self.pool, self.in_use = "main", set(self.servers)
        if self.client.closed:
            self.client = Client(self)  # type: ignore[arg-type]
        self.tell(f"{method.decode()} /{self.url.decode()} { ({server.name: server.does for server in self.servers}) }")
        begun = self.timeline.now
        self.loop.run(self.client.ask, REQUEST % (method, self.url), begun)
        if self.client.busy and not self.visits and self.rng.random() < 0.7:
            self._make_room()
        while self.client.busy:
            self._run_until(self.timeline._heap[0][0])
            for error in self.loop.errors:
                raise error
            if self.timeline.now > begun + 10.0:
                self.broken("there is no answer")

    def _make_room(self) -> None:
        for server in self.servers:
            self.loads.others[0][server.slot] = 0  # type: ignore[index]
        self.tell("the other requests end")

    def _picked(self, server: Server) -> None:
        """An attempt begins."""
        self.tell(f"-> {server.name}")
        self._check_turns(server)
        self._comes_to(server.pool)
        if self.visits:
            self._check_retry(server, self.visits[-1])
        self.visits.append(server)

    def _check_turns(self, server: Server | None) -> None:
        for chosen in self.turns:
            if chosen is not server:
                self.broken(f"{chosen.name} loses its turn")
        self.turns.clear()

    def _check_retry(self, server: Server, last: Server) -> None:
        if self.sent and self.method == b"POST":
            self.broken("a POST is repeated")
        if len({each for each in self.visits if each.does == RESETS}) >= 2:
            self.broken("a request that two servers have dropped is repeated")
        fails = server.has_failed(self.url, self.timeline.now) or self.states[server.slot].doubtful
        again = server in self.visits
        rank = LAST if fails or again else self.rank(server)
        self.seen[f"retry {rank}"] += 1
        others = [each for each in self.servers if each is not server and each not in self.visits]
        others = [each for each in others if self._could_serve(each, server.pool) and self.has_room(each)]
        for other in others:
            works = self.works(other)
            if again and (works or other.pool == server.pool):
                self.broken(f"{server.name} is asked twice, and {other.name} never")
            arrives = server.pool != last.pool == other.pool or server.pool == last.pool
            comes_first = (self.rank(other) or 0) < (rank or 0) and (rank == LAST or self.can_pay())
            if works and arrives and not self.waited and comes_first:
                self.broken(f"{server.name} is asked before {other.name}")
        if fails and server.pool == last.pool and last.does not in UNSENT and not self.waited:
            self.seen[f"paid by {server.pool}"] += 1

    def _comes_to(self, pool: str) -> None:
        """The request leaves its pool for another one."""
        if pool != self.pool:
            self.pool = pool
            self.in_use = {each for each in self.servers if self.rank(each) is not None}

    def _could_serve(self, server: Server, pool: str) -> bool:
        """Whether a server is in use, and was so when the request came to `pool`."""
        return self.rank(server) is not None and (server.pool == pool or server in self.in_use)

    def answered(self, client: Client, status: int) -> None:
        """The client has its answer."""
        self.tell(f"status {status}")
        self._check_turns(None)
        last = self.visits[-1] if self.visits else None
        if status < 502 or (self.sent and self.method == b"POST") or len(self.visits) >= ATTEMPTS_MAX:
            return
        if len({each for each in self.visits if each.does == RESETS}) >= 2:
            return
        if last is not None and last.pool == "spare" and last.does == 503:
            return
        self.seen["fails"] += 1
        left = [each for each in self.servers if each not in self.visits and self._could_serve(each, self.pool)]
        full = any(self.rank(each) == MAIN and not self.has_room(each) for each in left)
        for server in left:
            if server.does != 200 or (full and self.rank(server) != MAIN and (self.waited or last is None)):
                continue
            may_wait = self.rank(server) == MAIN and self.server.snapshot.pools["main"].queue and not self.waited
            returns = last is not None and last.pool == "spare" and server.pool == "main"
            is_spare = self.rank(server) != MAIN and self.pool == "main"
            is_allowed = (is_spare or self.can_pay()) if self.works(server) else (not returns and self.can_pay())
            if (self.has_room(server) or may_wait) and is_allowed:
                self.broken(f"{server.name} is not asked")

    # ---- the history

    def live(self, steps: int) -> None:
        """Change something at random, then send one or a few requests, and repeat this."""
        for _ in range(steps):
            self._change(self.rng.choice(self.servers))
            for _ in range(self.rng.choice((1, 1, 6))):
                self.request(self.rng.choice((b"GET", b"GET", b"POST")))

    def _change(self, server: Server) -> None:
        rng = self.rng
        match rng.randrange(8):
            case 0 | 1:
                server.fails, server.how = rng.choice((0.0, 0.5, 1.0)), rng.choice((*FAILURES, 500))
            case 2 | 3:
                self.tell(f"{server.name} is full, if it has a limit")
                self.loads.others[0][server.slot] = 1  # type: ignore[index]
            case 4:
                drained = rng.random() < 0.5
                self.tell(f"{server.name} is drained: {drained}")
                self.supervisor.set_live(server.pool, server.name, drained=drained)
            case 5:
                passed = rng.random() < 0.5
                self.tell(f"{server.name} passes its checks: {passed}")
                for _ in range(3):
                    self.supervisor.checked(server.slot, passed, "")
                self.supervisor.tick()
            case 6:
                self.tell("the retry budget is used up")
                self.tokens.others[0][:] = [-each for each in self.tokens.own]  # type: ignore[index]
            case 7:
                self.sleep(rng.choice((0.1, 1.0, 5.0, 15.0)))


def live(seed: int, steps: int = 8) -> Counter[str]:
    """Play a history, and return what happened in it."""
    timeline = Timeline()
    with virtual_clock(timeline.time), pytest.MonkeyPatch.context() as patch:
        world = World(seed, timeline, patch)
        world.live(steps)
    return world.seen


def test_a_request_fails_only_if_no_backend_is_left_to_try_in_a_short_run() -> None:
    for seed in range(20):
        live(seed)


@pytest.mark.ci
def test_a_request_fails_only_if_no_backend_is_left_to_try() -> None:
    seen = sum((live(seed) for seed in range(WORLDS)), Counter[str]())
    kinds = {f"retry {rank}" for rank in range(LAST + 1)} | {"waits", "trial", "doubtful", "fails"}
    assert kinds <= {kind for kind, count in seen.items() if count > 5}, "each situation is common"


@pytest.mark.full(small="test_a_request_fails_only_if_no_backend_is_left_to_try")
def test_a_request_fails_only_if_no_backend_is_left_to_try_in_a_long_run() -> None:
    for seed in range(WORLDS, WORLDS + FULL_WORLDS):
        live(seed)


@pytest.mark.parametrize("seed", others_in_ci(range(7)))
def test_requests_are_not_repeated_beyond_the_budget_if_all_servers_fail(seed: int) -> None:
    requests, rate = 250, 50.0
    timeline = Timeline()
    with virtual_clock(timeline.time), pytest.MonkeyPatch.context() as patch:
        world = World(seed, timeline, patch)
        for server in world.servers:
            server.fails, server.how = 0.98, world.rng.choice((RESETS, 502, 503, 504))
        for _ in range(requests):
            world.request()
            world.sleep(1 / rate)
    retry = model.Retry()
    assert retry.budget is not None
    most = retry.budget * requests + retry.budget_min * (timeline.now + LIFETIME) + 1
    assert max(world.seen["paid by main"], world.seen["paid by spare"]) <= most
