"""Reloads in one worker: what stays, what ends, and that nothing of a replaced generation stays in memory."""

import asyncio
import gc
import random
import socket
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest
import uvloop

from balancer.balancing.backend import BackendState, LoadTable
from balancer.config import model
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.downstream import retired_generations
from balancer.proxy.downstream.downstream import Downstream
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.exchange.listener_plan import ListenerPlan
from balancer.proxy.exchange.route_plan import RoutePlan
from balancer.proxy.plans import snapshot_builder
from balancer.proxy.plans.snapshot import Snapshot
from balancer.proxy.server import ProxyServer
from balancer.proxy.upstream.attempt import Attempt
from balancer.proxy.upstream.connections.pool import BackendConnections
from balancer.proxy.upstream.pool_plan import Destination, PoolPlan
from balancer.telemetry import metrics
from balancer.telemetry.registry import Known, Registry
from balancer.transport.sockets.listening import bind_sockets
from balancer.transport.tls.listener_context import ListenerContext
from tests.support.network.certificates import authority, issued
from tests.support.running.polling import until

BIND = model.Bind(host="127.0.0.1", port=0)
ANSWER = model.RespondAction(status=403)
PATIENCE = 10.0
LARGE = bytes(1024 * 1024)  # more than one read
PARTS = (Snapshot, ListenerPlan, RoutePlan, PoolPlan, Destination, BackendState, BackendConnections)


def length(head: bytes) -> int:
    """Return the length of the body that follows."""
    return int(head.lower().partition(b"content-length: ")[2].partition(b"\r\n")[0] or 0)


class Origin:
    """Answers requests with its name after `go` is set. `/large` has a long body, and `/tunnel` is an echo."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.go = asyncio.Event()
        self.go.set()
        self.status = b"200 OK"
        self.requests = 0
        self.connections = 0
        self.open = 0
        self.port = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        self.open += 1
        try:
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                self.requests += 1
                await reader.readexactly(length(head))
                if head.startswith(b"GET /tunnel "):
                    writer.write(b"HTTP/1.1 101 S\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
                    while data := await reader.read(1000):
                        writer.write(data)
                    return
                await self.go.wait()
                body = LARGE if head.startswith(b"GET /large ") else self.name.encode()
                writer.write(b"HTTP/1.1 %b\r\nContent-Length: %d\r\n\r\n%b" % (self.status, len(body), body))
        except asyncio.IncompleteReadError, ConnectionError:
            pass
        finally:
            self.open -= 1
            writer.close()


class Client:
    """A keep-alive client."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    async def ask(self, target: str = "/", fields: str = "") -> None:
        self.writer.write(f"GET {target} HTTP/1.1\r\nHost: x\r\n{fields}\r\n".encode())
        await self.writer.drain()

    async def answer(self) -> tuple[int, bytes, bytes]:
        """Return the status, the head and the body."""
        async with asyncio.timeout(PATIENCE):
            head = await self.reader.readuntil(b"\r\n\r\n")
            body = await self.reader.readexactly(length(head))
        return int(head.split(b" ")[1]), head, body

    async def get(self, target: str = "/") -> tuple[int, bytes]:
        await self.ask(target)
        status, _, body = await self.answer()
        return status, body

    async def ended(self) -> bytes:
        async with asyncio.timeout(PATIENCE):
            return await self.reader.read()


class Scene:
    """A data path with origins `a`, `b` and `c`."""

    def __init__(self) -> None:
        self.registry = Registry()
        self.loads = LoadTable([0] * 100)
        self.server = ProxyServer(
            loads=self.loads,
            connections=LoadTable([0] * 16),
            registry=self.registry,
            access_log=None,
            connection_budget=1000,
            rng=random.Random(1),
        )
        self.origins = {name: Origin(name) for name in "abc"}
        self.generation = 0
        self.keys: dict[str, int] = {}
        self.ports: dict[str, int] = {}
        self.clients: list[Client] = []

    def config(self, members: str = "ab", **more: Any) -> model.Config:
        """Return a configuration with one listener, one route and one pool of these members. `more` adds settings."""
        backends = tuple(model.Backend(name=name, host="127.0.0.1", port=self.origins[name].port) for name in members)
        fields = {
            "listeners": (model.Listener(name="web", bind=(BIND,), routes=("all",)),),
            "routes": (model.Route(name="all", action=model.PoolAction(pool="p")),),
            "pools": (model.Pool(name="p", backends=backends, keepalive=model.Keepalive(idle=60.0)),),
            **more,
        }
        return model.Config(**fields)

    def prepared(self, config: model.Config, files: Mapping[str, bytes] | None = None) -> Snapshot:
        self.generation += 1
        resolved = [
            model.ResolvedBackend(
                pool=pool.name,
                name=backend.name,
                host=backend.host,
                address=(backend.host, backend.port, ""),
                slot=ord(backend.name[0]) - 97 + 10 * place,
                weight=backend.weight,
                max_connections=backend.max_connections,
            )
            for place, pool in enumerate(sorted(config.pools, key=lambda pool: pool.name))
            for backend in pool.backends
        ]
        columns = {listener.name: ord(listener.name[0]) % 16 for listener in config.listeners}
        return self.server.prepare(config, resolved, files or {}, generation=self.generation, columns=columns)

    def use(self, config: model.Config, files: Mapping[str, bytes] | None = None) -> Snapshot:
        snapshot = self.prepared(config, files)
        self.server.commit(snapshot)
        return snapshot

    async def listen(self, *listeners: str) -> None:
        for listener in listeners or ("web",):
            [sock] = bind_sockets(BIND, 1)
            self.ports[listener] = sock.getsockname()[1]
            self.keys[listener] = await self.server.listen(listener, sock)

    async def client(self, listener: str = "web") -> Client:
        client = Client(*await asyncio.open_connection("127.0.0.1", self.ports[listener]))
        self.clients.append(client)
        return client

    async def until(self, holds: Callable[[], object]) -> None:
        """Sweep as a worker does, but more often, until `holds` returns True."""
        async with asyncio.timeout(PATIENCE):
            while not holds():
                self.server.retired.sweep(asyncio.get_running_loop().time())
                await asyncio.sleep(0.005)

    def quiet(self) -> bool:
        """Whether nothing of older generations is in use."""
        kept = self.server.retired
        return kept.oldest == self.server.snapshot.generation and not kept.backends()


@asynccontextmanager
async def scene() -> AsyncIterator[Scene]:
    made = Scene()
    servers = []
    for origin in made.origins.values():
        server = await asyncio.start_server(origin.serve, "127.0.0.1", 0)
        origin.port = server.sockets[0].getsockname()[1]
        servers.append(server)
    try:
        yield made
    finally:
        for client in made.clients:
            client.writer.close()
        await made.server.stop_listening()
        await made.server.finish(0, 0)
        for server in servers:
            server.close()


def run(work: Callable[[Scene], Awaitable[None]]) -> None:
    async def all_of_it() -> None:
        async with scene() as made:
            await work(made)

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(all_of_it())


def backend(snapshot: Snapshot, name: str, pool: str = "p") -> BackendState:
    return next(state for key, state in snapshot.backends.items() if key[:2] == (pool, name))


# ---- unchanged parts


def test_unchanged_parts_are_the_same_objects_in_the_next_generation() -> None:
    async def work(it: Scene) -> None:
        first = it.use(it.config())
        second = it.use(it.config())
        assert second is not first
        assert second.listeners["web"] is first.listeners["web"]
        assert second.pools["p"] is first.pools["p"]
        assert second.backends == first.backends
        assert it.server.retired.oldest == second.generation, "nothing was left behind"

    run(work)


def test_a_new_backend_alone_changes_no_plan() -> None:
    async def work(it: Scene) -> None:
        first = it.use(it.config("ab"))
        second = it.use(it.config("abc"))
        assert second.listeners["web"] is first.listeners["web"]
        assert [state.name for state in second.pools["p"].state.backends] == ["a", "b", "c"]

    run(work)


def test_a_changed_error_page_replaces_only_the_plans_that_use_it() -> None:
    async def work(it: Scene) -> None:
        listeners = (model.Listener(name="web", bind=(BIND,), routes=("all", "own"), error_pages=pages("a.html")),)
        routes = (it.config().routes[0], model.Route(name="own", action=ANSWER, error_pages=pages("b.html")))
        config = it.config(listeners=listeners, routes=routes)
        first = it.use(config, {"a.html": b"a", "b.html": b"b"})
        second = it.use(config, {"a.html": b"a", "b.html": b"b"})
        assert second.listeners["web"] is first.listeners["web"]
        third = it.use(config, {"a.html": b"a", "b.html": b"new"})
        assert third.routes["web", "all"] is first.routes["web", "all"]
        assert third.routes["web", "own"] is not first.routes["web", "own"]
        fourth = it.use(config, {"a.html": b"new", "b.html": b"new"})
        assert fourth.listeners["web"] is not third.listeners["web"]
        assert fourth.routes["web", "all"] is not third.routes["web", "all"]
        assert fourth.routes["web", "own"] is third.routes["web", "own"]

    run(work)


def test_preflight_requests_without_a_route_may_have_an_error_page() -> None:
    async def work(it: Scene) -> None:
        cors = model.Cors(origins=("*",))
        web = model.Listener(name="web", bind=(BIND,), routes=("all",), error_pages=pages("a.html"), cors=cors)
        assert it.use(it.config(listeners=(web,)), {"a.html": b"a"}).listeners["web"].error_pages is not None

    run(work)


def pages(path: str) -> model.ErrorPages:
    return model.ErrorPages(pages={"other": path})


def test_a_changed_pool_replaces_only_the_plans_that_use_it() -> None:
    async def work(it: Scene) -> None:
        base = it.config()
        routes = (*base.routes, model.Route(name="other", action=model.PoolAction(pool="q")))
        listeners = (model.Listener(name="web", bind=(BIND,), routes=("all", "other")),)
        pools = (*base.pools, model.Pool(name="q", backends=base.pools[0].backends))
        first = it.use(it.config(listeners=listeners, routes=routes, pools=pools))
        changed = msgspec.structs.replace(pools[1], tunnel_idle=5.0)
        second = it.use(it.config(listeners=listeners, routes=routes, pools=(pools[0], changed)))
        assert second.pools["p"] is first.pools["p"]
        assert second.pools["q"] is not first.pools["q"]
        assert second.pools["q"].state is first.pools["q"].state
        assert second.routes["web", "all"] is first.routes["web", "all"]
        assert second.routes["web", "other"] is not first.routes["web", "other"]
        assert first.listeners["web"].outdated
        assert not second.listeners["web"].outdated

    run(work)


def test_changing_a_pool_does_not_replace_the_parts_that_do_not_use_it() -> None:
    async def work(it: Scene) -> None:
        base = it.config()
        service = model.ForwardAuth(pool="login")
        routes = (
            *base.routes,
            model.Route(name="users", action=ANSWER, basic_auth=model.BasicAuth(file="users")),
            model.Route(name="service", action=ANSWER, forward_auth=service),
        )
        listeners = (
            model.Listener(name="web", bind=(BIND,), routes=("all", "users", "service"), tls=automatic("c")),
            model.Listener(name="database", bind=(BIND,), tcp=model.Tcp(pool="p")),
        )
        backends = base.pools[0].backends
        pools = (*base.pools, model.Pool(name="login", backends=backends), model.Pool(name="q", backends=backends))
        pair = issued("a.com")
        files = {"users": b"alice:$2y$05$x", "c": pair.cert + pair.key}
        first = it.use(it.config(listeners=listeners, routes=routes, pools=pools), files)
        changed = msgspec.structs.replace(pools[2], tunnel_idle=5.0)
        second = it.use(it.config(listeners=listeners, routes=routes, pools=(*pools[:2], changed)), dict(files))
        assert second.listeners == first.listeners
        changed = msgspec.structs.replace(pools[1], tunnel_idle=5.0)
        third = it.use(it.config(listeners=listeners, routes=routes, pools=(pools[0], changed)), dict(files))
        replaced = [name for (_, name), route in third.routes.items() if route not in first.routes.values()]
        assert replaced == ["service"]
        assert third.listeners["database"] is first.listeners["database"]

    run(work)


def automatic(path: str) -> model.ListenerTls:
    """Return an automatic certificate in the file `path`."""
    certificate = model.Certificate(cert=path, key=path, automatic=True)
    return model.ListenerTls(certificates=(certificate,), acme=model.Acme())


def test_preparing_a_configuration_does_not_end_a_running_certificate_challenge() -> None:
    async def work(it: Scene) -> None:
        pair = issued("a.com")
        files = {"c": pair.cert + pair.key}
        listener = model.Listener(name="web", bind=(BIND,), routes=("all",), tls=automatic("c"))
        context = it.use(it.config(listeners=(listener,)), files).listeners["web"].tls
        assert isinstance(context, ListenerContext)
        assert listener.tls is not None
        by_hand = msgspec.structs.replace(listener.tls, acme=None)
        other = it.config(listeners=(msgspec.structs.replace(listener, tls=by_hand),))
        snapshot = it.prepared(other, files)
        assert context.validations is it.server.challenges.contexts
        it.server.commit(snapshot)
        assert context.validations is not it.server.challenges.contexts

    run(work)


def test_unchanged_backends_keep_their_connections_and_counts() -> None:
    async def work(it: Scene) -> None:
        first = it.use(it.config("ab"))
        await it.listen()
        client = await it.client()
        for _ in range(4):
            assert (await client.get())[0] == 200
        it.origins["a"].go.clear()
        it.origins["b"].go.clear()
        await client.ask()
        await it.until(lambda: sum(it.loads.own) == 1)
        second = it.use(it.config("abc", pools=(msgspec.structs.replace(it.config("abc").pools[0], tunnel_idle=1.0),)))
        assert backend(second, "a") is backend(first, "a")
        assert sum(it.loads.own) == 1
        assert it.server.in_flight() == 1
        it.origins["a"].go.set()
        it.origins["b"].go.set()
        assert (await client.answer())[0] == 200
        for _ in range(6):
            assert (await client.get())[0] == 200
        assert [origin.connections for origin in it.origins.values()] == [1, 1, 1], "idle ones served on"
        assert sum(it.loads.own) == 0

    run(work)


@pytest.mark.parametrize("strategy", ["round_robin", "weighted", "least_connections"])
def test_a_strategy_keeps_its_state_after_a_reload(strategy: model.StrategyName) -> None:
    async def work(it: Scene) -> None:
        config = it.config("abc")
        config = msgspec.structs.replace(config, pools=(msgspec.structs.replace(config.pools[0], strategy=strategy),))
        picks = []
        rng = random.Random(1)
        for _ in range(12):
            it.use(config)
            picked = it.server.snapshot.pools["p"].state.pick(now=0.0, key=None, exclude=(), rng=rng)
            assert picked is not None
            picks.append(picked.name)
        assert picks == picks[:3] * 4, "in turn, as without reloads"
        assert sorted(picks[:3]) == ["a", "b", "c"]

    run(work)


def test_a_new_strategy_replaces_the_old_strategy() -> None:
    async def work(it: Scene) -> None:
        first = it.use(it.config())
        pool = msgspec.structs.replace(it.config().pools[0], strategy="least_connections")
        second = it.use(it.config(pools=(pool,)))
        assert second.pools["p"].state is first.pools["p"].state
        assert second.pools["p"].strategy is second.pools["p"].state.strategy
        assert second.pools["p"].strategy.name == "least_connections"

    run(work)


def test_idle_backend_connections_get_new_limits_and_are_closed_if_tls_changes() -> None:
    async def work(it: Scene) -> None:
        it.use(it.config("a"))
        await it.listen()
        client = await it.client()
        await client.get()
        connections = backend(it.server.snapshot, "a").connections
        assert len(connections.idle) == 1
        pool = msgspec.structs.replace(
            it.config("a").pools[0],
            keepalive=model.Keepalive(max_idle=7, idle=50.0, max_requests=3, max_age=9.0),
        )
        it.use(it.config(pools=(pool,)))
        assert backend(it.server.snapshot, "a").connections is connections
        assert (connections.max_idle, connections.idle_seconds, connections.max_requests) == (7, 50.0, 3)
        assert connections.max_age == 9.0
        assert len(connections.idle) == 1
        it.use(it.config(pools=(msgspec.structs.replace(pool, tls=model.PoolTls(verify=False)),)))
        other = backend(it.server.snapshot, "a").connections
        assert other is not connections
        assert other.tls is not None
        assert not connections.idle
        await it.until(lambda: it.origins["a"].open == 0)

    run(work)


# ---- a prepared generation changes nothing before its commit


def test_a_prepared_generation_does_not_affect_current_requests() -> None:
    async def work(it: Scene) -> None:
        first = it.use(it.config("ab"))
        await it.listen()
        client = await it.client()
        pool = it.config("bc").pools[0]
        heavier = tuple(msgspec.structs.replace(one, weight=9, max_connections=1) for one in pool.backends)
        prepared = it.prepared(
            it.config(
                pools=(msgspec.structs.replace(pool, backends=heavier, strategy="weighted", host="other"),),
                listeners=(model.Listener(name="web", bind=(BIND,), routes=(), http10_keepalive=True),),
            )
        )
        assert prepared.updates
        state = first.pools["p"].state
        assert [one.name for one in state.backends] == ["a", "b"]
        assert [(one.weight, one.max_connections) for one in state.backends] == [(1, None), (1, None)]
        assert not first.listeners["web"].outdated
        assert {(await client.get())[1] for _ in range(4)} == {b"a", b"b"}
        it.server.commit(prepared)
        assert [(one.name, one.weight) for one in state.backends] == [("b", 9), ("c", 9)]

    run(work)


def test_a_file_that_cannot_be_used_is_named_and_nothing_changes() -> None:
    async def work(it: Scene) -> None:
        first = it.use(it.config())
        tls = model.ListenerTls(certificates=(model.Certificate(cert="c.pem", key="k.pem"),))
        listeners = (model.Listener(name="web", bind=(BIND,), routes=("all",), tls=tls),)
        with pytest.raises(ValueError, match=r"c\.pem holds no PEM certificate"):
            it.prepared(it.config(listeners=listeners), {"c.pem": b"rubbish", "k.pem": b"rubbish"})
        assert it.server.snapshot is first

    run(work)


def test_building_pauses_at_least_once_for_every_backend_and_route() -> None:
    async def work(it: Scene) -> None:
        names = [f"r{number}" for number in range(50)]
        config = it.config(
            "abc",
            routes=tuple(model.Route(name=name, action=model.PoolAction(pool="p")) for name in names),
            listeners=(model.Listener(name="web", bind=(BIND,), routes=tuple(names)),),
        )
        steps = it.server._building(config, [], {}, 1, {}, old=None)
        assert sum(1 for step in steps if step is None) >= 50

    run(work)


def test_building_in_slices_gives_the_same_result_and_lets_other_tasks_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_builder, "SLICE", 0.0)

    async def work(it: Scene) -> None:
        pair = issued("test.example")
        tls = model.ListenerTls(certificates=(model.Certificate(cert="c", key="k"),))
        config = it.config("abc", listeners=(model.Listener(name="web", bind=(BIND,), routes=("all",), tls=tls),))
        resolved = [
            model.ResolvedBackend(pool="p", name=name, host="h", address=("127.0.0.1", 1, ""), slot=slot)
            for slot, name in enumerate("abc")
        ]
        turns = 0

        async def count() -> None:
            nonlocal turns
            while True:
                turns += 1
                await asyncio.sleep(0)

        counting = asyncio.ensure_future(count())
        files = {"c": pair.cert, "k": pair.key}
        snapshot = await it.server.prepare_in_slices(config, resolved, files, generation=5, columns={"web": 3})
        counting.cancel()
        assert turns >= 4
        assert (snapshot.generation, snapshot.listeners["web"].column) == (5, 3)
        assert snapshot.listeners["web"].tls is not None
        assert [state.name for state in snapshot.pools["p"].state.backends] == ["a", "b", "c"]

    run(work)


# ---- removed backends


def test_a_removed_backend_finishes_its_requests_and_gets_no_new_requests() -> None:
    async def work(it: Scene) -> None:
        it.use(it.config("a"))
        await it.listen()
        client, other = await it.client(), await it.client()
        assert await other.get() == (200, b"a")
        it.origins["a"].go.clear()
        await client.ask()
        await it.until(lambda: it.origins["a"].requests == 2)
        removed = backend(it.server.snapshot, "a")
        it.use(it.config("b"))
        for _ in range(5):
            assert await other.get() == (200, b"b")
        assert it.origins["a"].requests == 2
        assert removed in it.server.retired.backends().values()
        assert it.server.retired.oldest == 1
        assert it.server.in_flight() == 1
        it.origins["a"].go.set()
        assert (await client.answer())[2] == b"a"
        assert await client.get() == (200, b"b")
        await it.until(it.quiet)
        await it.until(lambda: it.origins["a"].open == 0)
        assert removed.connections is None
        assert it.server.retired.oldest == 2

    run(work)


def test_idle_connections_to_a_removed_backend_are_closed_at_once() -> None:
    async def work(it: Scene) -> None:
        it.use(it.config("ab"))
        await it.listen()
        client = await it.client()
        for _ in range(2):
            await client.get()
        assert [it.origins[name].open for name in "ab"] == [1, 1]
        it.use(it.config("b"))
        await until(lambda: not it.origins["a"].open, PATIENCE)
        assert it.origins["b"].open == 1

    run(work)


@pytest.mark.parametrize("change", ["removed", "other TLS"])
def test_a_connection_on_which_a_client_logged_in_is_closed_like_other_connections(change: str) -> None:
    async def work(it: Scene) -> None:
        first = it.use(it.config("a"))
        await it.listen()
        client = await it.client()
        it.origins["a"].go.clear()
        await client.ask("/", "Authorization: NTLM abc\r\n")
        await it.until(lambda: it.origins["a"].requests == 1)
        if change == "removed":
            it.use(it.config("b"))
        else:
            pool = msgspec.structs.replace(first.config.pools[0], tls=model.PoolTls(verify=False))
            it.use(it.config(pools=(pool,)))
        it.origins["a"].go.set()
        assert (await client.answer())[0] == 200
        await it.until(lambda: it.origins["a"].open == 0)

    run(work)


def test_a_removed_backend_keeps_its_state_if_it_is_added_again_during_its_drain() -> None:
    async def work(it: Scene) -> None:
        first = it.use(it.config("a"))
        await it.listen()
        client, other = await it.client(), await it.client()
        it.origins["a"].go.clear()
        await client.ask()
        await it.until(lambda: it.origins["a"].requests == 1)
        it.use(it.config("b"))
        third = it.use(it.config("a"))
        assert backend(third, "a") is backend(first, "a")
        it.origins["a"].go.set()
        assert (await client.answer())[2] == b"a"
        assert await other.get() == (200, b"a")
        await it.until(it.quiet)
        assert await other.get() == (200, b"a")
        assert it.origins["a"].connections == 1, "and keeps connections again"

    run(work)


def test_a_removed_backend_that_is_about_to_return_is_kept() -> None:
    async def work(it: Scene) -> None:
        it.use(it.config("a"))
        it.use(it.config("b"))
        assert [state.name for state in it.server.retired.backends().values()] == ["a"]
        for way_on in ("discard", "commit"):
            prepared = it.prepared(it.config("a"))
            for _ in range(3):
                it.server.retired.sweep(asyncio.get_running_loop().time())
            assert it.server.retired.backends()
            if way_on == "discard":
                it.server.discard()
            else:
                it.server.commit(prepared)
        await it.listen()
        assert await (await it.client()).get() == (200, b"a")
        prepared = it.prepared(it.config("b"))
        it.server.discard()
        it.use(it.config("b"))
        await it.until(it.quiet)

    run(work)


def test_a_tunnel_to_a_removed_backend_continues_and_keeps_no_other_old_objects() -> None:
    async def work(it: Scene) -> None:
        it.use(it.config("a"))
        await it.listen()
        client = await it.client()
        await client.ask("/tunnel", "Connection: upgrade\r\nUpgrade: websocket\r\n")
        assert (await client.answer())[0] == 101
        it.use(it.config("b", listeners=(model.Listener(name="web", bind=(BIND,), routes=("all",), forwarded=True),)))
        await it.until(lambda: it.server.retired.oldest == 2)
        assert [state.name for state in it.server.retired.backends().values()] == ["a"]
        for word in (b"one", b"two"):
            client.writer.write(word)
            async with asyncio.timeout(PATIENCE):
                assert await client.reader.readexactly(3) == word
        client.writer.close()
        await it.until(it.quiet)
        assert it.origins["a"].open == 0

    run(work)


def test_the_metrics_of_a_removed_backend_end_after_its_last_request() -> None:
    async def work(it: Scene) -> None:
        def series() -> set[str]:
            return {labels[1] for family, labels in it.registry._cells if family == metrics.BACKEND_REQUESTS}

        it.use(it.config("a"))
        await it.listen()
        client = await it.client()
        it.origins["a"].go.clear()
        await client.ask()
        await it.until(lambda: it.origins["a"].requests == 1)
        config = it.config("b")
        it.use(config)

        def forget() -> None:
            draining = [(state.pool, state.name) for state in it.server.retired.backends().values()]
            for _ in it.registry.forget(Known(config, draining)):
                pass
            it.registry.changes()

        forget()
        assert series() == {"a", "b"}
        it.origins["a"].go.set()
        await client.answer()
        await it.until(it.quiet)
        forget()
        assert series() == {"b"}

    run(work)


# ---- client connections


def listener(**more: Any) -> tuple[model.Listener, ...]:
    return (model.Listener(name="web", bind=(BIND,), routes=("all",), **more),)


def test_connections_use_the_new_plan_from_their_next_request() -> None:
    async def work(it: Scene) -> None:
        first = it.use(it.config("a"))
        await it.listen()
        idle, busy = await it.client(), await it.client()
        assert await idle.get() == (200, b"a")
        it.origins["a"].go.clear()
        await busy.ask()
        await it.until(lambda: it.origins["a"].requests == 2)
        respond = (model.Route(name="all", action=model.RespondAction(status=418)),)
        second = it.use(it.config("a", routes=respond))
        plans = Counter(downstream.listener for downstream in it.server.downstreams)
        assert plans == {first.listeners["web"]: 1, second.listeners["web"]: 1}
        assert (await idle.get())[0] == 418
        it.origins["a"].go.set()
        assert (await busy.answer())[2] == b"a", "its exchange keeps what it began with"
        assert (await busy.get())[0] == 418
        await it.until(it.quiet)
        assert {downstream.listener for downstream in it.server.downstreams} == {second.listeners["web"]}

    run(work)


def test_pipelined_requests_use_the_new_plan_too() -> None:
    async def work(it: Scene) -> None:
        it.use(it.config("a"))
        await it.listen()
        client = await it.client()
        it.origins["a"].go.clear()
        await client.ask()
        await it.until(lambda: it.origins["a"].requests == 1)
        await client.ask()
        await it.until(lambda: any(downstream._ahead for downstream in it.server.downstreams))
        it.use(it.config("a", routes=(model.Route(name="all", action=model.RespondAction(status=418)),)))
        it.origins["a"].go.set()
        assert [(await client.answer())[0] for _ in range(2)] == [200, 418]

    run(work)


def test_a_busy_connection_switches_to_the_new_plan_when_it_becomes_idle() -> None:
    async def work(it: Scene) -> None:
        it.use(it.config("a"))
        await it.listen()
        client = await it.client()
        it.origins["a"].go.clear()
        await client.ask()
        await it.until(lambda: it.origins["a"].requests == 1)
        second = it.use(it.config("a", listeners=listener(forwarded=True)))
        it.origins["a"].go.set()
        await client.answer()
        await it.until(lambda: [one.listener for one in it.server.downstreams] == [second.listeners["web"]])
        assert it.quiet()

    run(work)


def test_a_new_connection_limit_also_counts_open_connections() -> None:
    async def work(it: Scene) -> None:
        it.use(it.config("a"))
        await it.listen()
        clients = [await it.client() for _ in range(3)]
        for client in clients:
            await client.get()
        limits = model.ListenerLimits(max_connections_per_client=3)
        it.use(it.config("a", listeners=listener(limits=limits)))
        late = await it.client()
        assert (await late.answer())[0] == 429
        clients[0].writer.close()
        counts = it.server.clients._open
        await it.until(lambda: sum(map(len, counts.values())) == 2)
        assert (await (await it.client()).get())[0] == 200
        assert sum(map(len, counts.values())) == 3
        it.use(it.config("a", listeners=listener(limits=limits, trusted_proxies=("127.0.0.0/8",))))
        assert counts == {}, "they are a proxy's now, and carry no request"
        it.use(it.config("a", listeners=listener(limits=limits)))
        assert sum(map(len, counts.values())) == 3
        it.use(it.config("a"))
        assert counts == {}
        for client in it.clients:
            client.writer.close()
        await it.until(lambda: not it.server.downstreams)
        assert list(it.server.connections.own) == [0] * 16

    run(work)


def two_listeners(it: Scene, **more: Any) -> model.Config:
    return it.config("a", listeners=(*listener(), model.Listener(name="old", bind=(BIND,), routes=("all",))), **more)


def test_connections_of_a_removed_listener_end_without_losing_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retired_generations, "REMOVED_LISTENER_IDLE_SECONDS", 0.2)

    async def work(it: Scene) -> None:
        it.use(two_listeners(it))
        await it.listen("web", "old")
        idle, quick, busy, late = [await it.client("old") for _ in range(4)]
        for client in (idle, quick):
            assert (await client.get())[0] == 200
        it.origins["a"].go.clear()
        await busy.ask()
        await it.until(lambda: it.origins["a"].requests == 3)
        it.use(it.config("a"))
        it.origins["a"].go.set()
        for client in (quick, busy):
            if client is quick:
                await client.ask()
            status, head, _ = await client.answer()
            assert status == 200
            assert b"\r\nconnection: close\r\n" in head.lower()
            assert await client.ended() == b""
        assert await idle.ended() == b"", "a FIN, no reset"
        await late.ask()
        another = await it.client("old")
        await another.ask()
        assert (await another.answer())[0] == 200, "still accepted, as its socket is open"
        assert await another.ended() == b""
        await it.server.listeners.unlisten(it.keys["old"])
        with pytest.raises(ConnectionRefusedError):
            async with asyncio.timeout(PATIENCE):
                while True:
                    await it.client("old")
        assert (await (await it.client()).get())[0] == 200
        await it.until(it.quiet)

    run(work)


def test_connections_queued_at_a_closing_socket_are_served() -> None:
    async def work(it: Scene) -> None:
        it.use(two_listeners(it))
        await it.listen("web", "old")
        it.use(it.config("a"))
        waiting = []
        for _ in range(20):  # the kernel has accepted these connections, but the event loop has not
            sock = socket.create_connection(("127.0.0.1", it.ports["old"]))
            sock.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            waiting.append(sock)
        await it.server.listeners.unlisten(it.keys["old"])
        for sock in waiting:
            client = Client(*await asyncio.open_connection(sock=sock))
            status, head, _ = await client.answer()
            assert status == 200
            assert b"\r\nconnection: close\r\n" in head.lower()
            client.writer.close()

    run(work)


# ---- certificates


async def names_served(it: Scene, name: str) -> tuple[str, ...]:
    """Return the names in the certificate for a client that asks for `name`."""
    context = ssl.create_default_context(cadata=authority().cert.decode())
    context.check_hostname = False
    _, writer = await asyncio.open_connection("127.0.0.1", it.ports["web"], ssl=context, server_hostname=name)
    certificate = writer.get_extra_info("peercert")
    writer.close()
    return tuple(value for _, value in certificate["subjectAltName"])


def test_a_new_certificate_is_served_after_the_commit_and_nothing_else_changes() -> None:
    async def work(it: Scene) -> None:
        pairs = {name: issued(f"{name}.example") for name in ("one", "two", "three")}
        tls = model.ListenerTls(certificates=tuple(model.Certificate(cert=f"{n}.c", key=f"{n}.k") for n in ("a", "b")))
        config = it.config("a", listeners=listener(tls=tls))

        def files(a: str, b: str) -> dict[str, bytes]:
            return {"a.c": pairs[a].cert, "a.k": pairs[a].key, "b.c": pairs[b].cert, "b.k": pairs[b].key}

        first = it.use(config, files("one", "two"))
        await it.listen()
        assert it.use(config, files("one", "two")).listeners["web"] is first.listeners["web"]
        prepared = it.prepared(config, files("one", "three"))
        assert await names_served(it, "three.example") == ("one.example",), "not in use yet"
        assert await names_served(it, "two.example") == ("two.example",)
        it.server.commit(prepared)
        assert await names_served(it, "three.example") == ("three.example",)
        assert await names_served(it, "two.example") == ("one.example",)
        assert prepared.listeners["web"] is first.listeners["web"], "connections and sessions go on"
        assert len(set(prepared.contexts.values()) & set(first.contexts.values())) == 2, "only one was made anew"

    run(work)


def test_pools_with_equal_tls_share_one_context() -> None:
    async def work(it: Scene) -> None:
        pools: Sequence[model.Pool] = [
            model.Pool(name=name, tls=model.PoolTls(server_name=name), backends=it.config("a").pools[0].backends)
            for name in "pq"
        ]
        snapshot = it.use(it.config(pools=tuple(pools)))
        a, b = (state.connections for state in snapshot.backends.values())
        assert a.tls is b.tls is not None
        assert (a.server_hostname, b.server_hostname) == ("p", "q")

    run(work)


# ---- nothing stays in memory


def test_an_idle_connection_of_a_trusted_proxy_keeps_no_large_head() -> None:
    async def work(it: Scene) -> None:
        listener = model.Listener(name="web", bind=(BIND,), routes=("all",), trusted_proxies=("127.0.0.1",))
        it.use(it.config(listeners=(listener,)))
        await it.listen()
        client = await it.client()
        await client.ask("/", f"X-Large: {'x' * 5000}\r\n")
        assert (await client.answer())[0] == 200
        [downstream] = it.server.downstreams
        assert downstream.exchange is None
        assert not any(isinstance(one, RequestHead) for one in gc.get_referents(downstream.forwarder))

    run(work)


@pytest.mark.parametrize(("target", "fields"), [("/", ""), ("/", f"X-Large: {'x' * 5000}\r\n"), ("/large", "")])
def test_a_finished_exchange_is_freed_without_the_garbage_collector(target: str, fields: str) -> None:
    async def work(it: Scene) -> None:
        def alive() -> int:
            return sum(isinstance(one, Exchange | Attempt) and id(one) not in known for one in gc.get_objects())

        it.use(it.config())
        await it.listen()
        gc.collect()
        earlier = [one for one in gc.get_objects() if isinstance(one, Exchange | Attempt)]  # left by other tests
        known = set(map(id, earlier))
        gc.disable()
        try:
            client = await it.client()
            for _ in range(5):
                await client.ask(target, fields)
                assert (await client.answer())[0] == 200
            assert alive() <= 2, "the worker may keep one for the next request"
            assert all(isinstance(one, Downstream) and one.exchange is None for one in it.server.downstreams)
            client.writer.write(b"nonsense\r\n\r\n")
            assert b" 400 " in await client.ended()
            assert alive() == 0, "nor does one that is about to close"
        finally:
            gc.enable()

    run(work)


def test_old_generations_are_freed_when_their_exchanges_end() -> None:
    async def work(it: Scene) -> None:
        gc.collect()
        earlier = [one for one in gc.get_objects() if isinstance(one, PARTS)]  # other tests may have left some
        known = set(map(id, earlier))

        def alive() -> dict[str, int]:
            made = (one for one in gc.get_objects() if isinstance(one, PARTS) and id(one) not in known)
            return dict(Counter(type(one).__name__ for one in made))

        def variant(number: int) -> model.Config:
            base = it.config("ab" if number % 2 else "bc")
            pool = msgspec.structs.replace(base.pools[0], tunnel_idle=10.0 + number, queue_timeout=1.0)
            limited = tuple(msgspec.structs.replace(one, max_connections=50) for one in pool.backends)
            extra = model.Pool(name=f"x{number}", backends=limited, strategy="least_connections")
            return it.config(
                listeners=(
                    model.Listener(name="web", bind=(BIND,), routes=("all", "extra"), forwarded=number % 3 == 0),
                ),
                routes=(
                    *base.routes,
                    model.Route(
                        name="extra",
                        match=model.Match(path=f"/{number}"),
                        action=model.SplitAction(read=extra.name, write="p"),
                        rewrite=model.Rewrite(strip_prefix=f"/{number}"),
                    ),
                ),
                pools=(msgspec.structs.replace(pool, backends=limited), extra),
            )

        gc.collect()
        gc.disable()  # the garbage collector runs rarely in a worker, so everything must go without it
        try:
            it.use(variant(0))
            await it.listen()
            client, tunnel = await it.client(), await it.client()
            await tunnel.ask("/tunnel", "Connection: upgrade\r\nUpgrade: websocket\r\n")
            assert (await tunnel.answer())[0] == 101
            for number in range(1, 9):
                assert (await client.get(f"/{number - 1}"))[0] == 200
                it.use(variant(number))
                assert (await client.get())[0] == 200
            tunnel.writer.close()
            await it.until(it.quiet)
            await it.until(lambda: len(it.server.downstreams) == 1)
            found = alive()
        finally:
            gc.enable()
        snapshot = it.server.snapshot
        assert found == {
            "Snapshot": 1,
            "ListenerPlan": 1,
            "RoutePlan": 2,
            "Destination": 3,
            "PoolPlan": 2,
            "BackendState": len(snapshot.backends),
            "BackendConnections": len(snapshot.backends),
        }

    run(work)


def test_a_server_that_ends_waits_for_all_handshakes() -> None:
    """With several workers, `ConnectionBalancing` calls `adopt`."""

    async def work(it: Scene) -> None:
        pair = issued("test.example")
        tls = model.ListenerTls(certificates=(model.Certificate(cert="c", key="k"),))
        it.use(it.config(listeners=listener(tls=tls)), {"c": pair.cert, "k": pair.key})
        client, accepted = socket.socketpair()
        accepted.setblocking(False)
        adopting = asyncio.create_task(it.server.listeners.adopt("web", accepted))
        await asyncio.sleep(0)
        finishing = asyncio.create_task(it.server.finish(PATIENCE, PATIENCE))
        await asyncio.sleep(0.01)
        assert not finishing.done()
        client.close()
        await finishing
        assert adopting.done()

    run(work)
