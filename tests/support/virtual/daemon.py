"""A whole daemon in the test's process, on a virtual clock: the supervisor's components and its workers.

Tests get it as the fixture `virtual`. They are plain functions: time passes only in calls that wait.

Invariant: when a call returns, the daemon has nothing more to do at this instant. So logs, events and metrics are
complete, and a test needs neither polling nor margins.
"""

import asyncio
import itertools
import json
import re
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from textwrap import dedent
from typing import Any
from urllib.parse import quote

from balancer.admin.tokens import Tokens
from balancer.daemon.components import Components
from balancer.daemon.loading import loader_main
from balancer.daemon.loading.loader_messages import GoodConfig
from balancer.daemon.privileges.runtime_dir import RuntimeDir
from balancer.daemon.saved_state.earlier_files import PredecessorFolders
from balancer.daemon.saved_state.state_folder import StateFolder
from balancer.daemon.starting.opened import Opened
from balancer.telemetry import logs
from balancer.transport.api.http_message import Request
from tests.support.daemons.scripted import CutError, Message, request
from tests.support.virtual.backends import Backend
from tests.support.virtual.network import OWN_HOST, PATIENCE, Address, Connects, MemorySocket, Peer
from tests.support.virtual.processes import NoSockets, Processes, World

CLIENT = "198.51.100.7"
_REPORTS = ("pools", "overview", "events")
_NEGATIVE = re.compile(r'[ :,\["(]-\d.{0,60}')  # as a value, or within a text
_DEFAULTS = {
    "user": "root",  # the test keeps its user; if that is root, routes send files with any mode
    "workers": "1",
    "listeners": "{web: {bind: 127.0.0.1:8080}}",
    "routes": "[{name: all, pool: app}]",
    "log": "{access: stdout}",
}


class Call:
    """A request on a connection of its own, whose response is read in the background."""

    def __init__(self, client: Peer, data: bytes) -> None:
        self.response: Message | None = None
        self.began = client.loop.now
        self.seconds: float | None = None  # from the request to the end of the response or of the connection
        self._client = client
        self._method = data.partition(b" ")[0].decode()
        client.watch(self._arrived)
        client.send(data)

    @property
    def done(self) -> bool:
        return self.seconds is not None

    @property
    def status(self) -> int:
        """0 without a complete response."""
        return 0 if self.response is None else self.response.status

    def wait(self) -> Message:
        self._client.loop.run_until(lambda: self.done, PATIENCE)
        assert self.response is not None, f"no complete response: {self._client.ended or 'still open'}"
        return self.response

    def leave(self) -> None:
        """Close the connection, as a client that gives up."""
        if not self.done:
            self.seconds = self._client.loop.now - self.began
            self._client.close()

    def _arrived(self) -> None:
        try:
            self.response = self._client.if_complete(lambda: self._client.response(self._method))
        except CutError:
            self.leave()
        if self.response is not None:
            self.leave()


class VirtualDaemon:
    """Each address has a backend that answers 200 at once, until the test changes it."""

    components: Components
    folders: PredecessorFolders  # for `inherits` of the next daemon

    def __init__(self, folder: Path, stack: ExitStack, world: World) -> None:
        self.names: dict[str, list[str]] = {}  # the addresses of each host name that exists
        self.admin_headers = {"host": "localhost", "content-type": "application/json"}
        self.loop = world.loop
        self.processes = Processes(world, self.names, self._dial)
        self._world = world
        self._path = folder / "balancer.yaml"
        self._stack = stack
        self._backends: dict[str, Backend] = {}
        self._clients: list[Peer] = []
        self._numbers = itertools.count()
        self._tasks: set[asyncio.Task[Any]] = set()

    # ---- the configuration

    def start(self, text: str, *, has_predecessor: bool = False, inherits: PredecessorFolders | None = None) -> None:
        """Serve the YAML `text`. It may leave out the keys of `_DEFAULTS`.

        With `has_predecessor`, the workers wait for `let_accept`, and the daemon never becomes the only one. `inherits`
        has the folders from which an upgrade takes the saved state.
        """
        self.write(text)
        loaded = loader_main.read(str(self._path))
        assert isinstance(loaded, GoodConfig), loaded
        config = loaded.config
        assert config.coordination is None or config.coordination.etcd, "a virtual daemon has no member"
        logs.configure(config.log.level, "json", self._world.events)
        default = self._path.with_name("run")
        runtime = RuntimeDir.take(Path(config.runtime_dir or default))
        default_state = self._path.with_name("state")
        state = StateFolder(Path(config.runtime_dir or default_state), runtime.path)
        state.restore(default_state, [default], inherits)
        self.folders = PredecessorFolders(runtime.path, state.path)
        self._stack.callback(runtime.close)
        opened = Opened(NoSockets(), NoSockets(), runtime, state, loaded.files, Tokens(None, None), memo=loaded.memo)
        self.run(self._start(loaded, opened, has_predecessor))

    async def _start(self, loaded: GoodConfig, opened: Opened, has_predecessor: bool) -> None:
        async def upgrade() -> str:
            raise AssertionError("a virtual daemon cannot be upgraded")

        parts = self.components = Components(
            loaded.config,
            str(self._path),
            opened,
            has_predecessor=has_predecessor,
            reload=lambda: self._background(parts.reloader.reload()),
            upgrade=upgrade,
        )
        self._stack.callback(self._stop)
        if (token := opened.state.generated_token.content) and not loaded.config.admin.token_file:
            self.admin_headers["authorization"] = f"Bearer {token.decode().strip()}"
        await parts.reloader.start(loaded.config, dict(loaded.files), parts.workers.slots)
        self._background(parts.run())
        if has_predecessor:
            self._background(parts.workers.start())
            await parts.workers.all_prepared()
            return
        opened.state.own()
        parts.parts.sole.set()
        if parts.stored_deployments is not None:
            await parts.stored_deployments.begin()
        await parts.workers.start()
        parts.view.show_phase(ready=True, draining=False, has_successor=False)

    def reload(self, text: str) -> None:
        self.write(text)
        result = self.run(self.components.reloader.reload())
        assert result.ok, result

    def write(self, text: str) -> None:
        text = dedent(text)
        missing = [f"{key}: {value}" for key, value in _DEFAULTS.items() if not re.search(rf"(?m)^{key}:", text)]
        self._path.write_text("\n".join([text, *missing, ""]))

    def _stop(self) -> None:
        async def cancel_all() -> None:
            self.components.reloader.close()
            self.components.workers.stopping = True
            own = {task for task in asyncio.all_tasks() if self.processes.owns(task.get_context())}
            others = own - {asyncio.current_task()}
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)

        self.run(cancel_all())
        self.processes.kill()
        self.components.plane.memory.close()
        # Real processes leave these sockets to their exit. Here, about 50 would stay until a garbage collection.
        for inbox, outlet in self.components.workers._inboxes:
            inbox.close()
            outlet.close()

    # ---- time

    @property
    def now(self) -> float:
        return self.loop.now

    def advance(self, seconds: float) -> None:
        self.loop.run_until(bool, seconds)

    def until(self, condition: Callable[[], object], within: float = PATIENCE) -> float:
        """Let time pass until `condition` holds. Return the seconds that this took."""
        began = self.now
        assert self.loop.run_until(condition, within), f"the condition does not hold within {within:g} s"
        return self.now - began

    @contextmanager
    def paused(self, seconds: float) -> Iterator[None]:
        """Stop the daemon for `seconds`. What peers send within the block arrives meanwhile."""
        self.loop.paused = True
        try:
            yield
        finally:
            self.loop.paused = False
        self.loop.jump(seconds)

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        task = self.loop.create_task(work, context=self.processes.context())
        self.until(task.done)
        return task.result()

    def _background(self, work: Coroutine[Any, Any, object]) -> None:
        def ended(task: asyncio.Task[object]) -> None:
            self._tasks.discard(task)
            if not task.cancelled():
                task.result()

        task = self.loop.create_task(work, context=self.processes.context())
        self._tasks.add(task)
        task.add_done_callback(ended)

    # ---- backends

    def backend(self, address: str) -> Backend:
        """Return the backend at `IP:PORT`, or at the path of a Unix socket. It can be scripted before `start`."""
        if address not in self._backends:
            self._backends[address] = Backend(self.loop, address)
        return self._backends[address]

    def backends(self, pool: str | None = None) -> list[Backend]:
        """Return the backends of a pool, or of all pools, in the order of the configuration."""
        resolved = self.components.reloader.generation.backends
        addresses = (each.address for each in resolved if pool in (None, each.pool))
        return [self.backend(path or f"{host}:{port}") for host, port, path in addresses]

    def _dial(self, address: Address, far: MemorySocket, is_check: bool) -> Connects:
        backend = self.backend(address if isinstance(address, str) else f"{address[0]}:{address[1]}")
        far.address = address
        if backend.connects == "accept":
            backend.accept(far, is_check)
        elif backend.connects == "refuse":
            far.close()
        return backend.connects

    # ---- clients

    def connect(self, listener: str | None = None, *, worker: int | None = None, source: str = CLIENT) -> Peer:
        """Open a connection. By default, it goes to the first listener, and to each worker in turn."""
        number, slots = next(self._numbers), self.components.workers.slots
        chosen = next(each for each in self.components.config.listeners if listener in (None, each.name))
        server = self.processes.workers[slots[number % len(slots)] if worker is None else worker].server
        sock = self.loop.new_socket()
        sock.address, sock.other.address = (source, 1024 + number % 60000), (OWN_HOST, chosen.bind[0].port)
        self._background(server.listeners.adopt(chosen.name, sock.other))
        self._clients.append(Peer(self.loop, sock))
        self.loop.settle()
        return self._clients[-1]

    def begin(self, target: str = "/", *fields: str, method: str = "GET", body: bytes = b"", **where: Any) -> Call:
        """Send a request without waiting for its response. `where` has the arguments of `connect`."""
        return Call(self.connect(**where), request(target, *fields, method=method, body=body))

    def ask(self, target: str = "/", *fields: str, **options: Any) -> Message:
        """Send a request as `begin` does, and wait for its response."""
        return self.begin(target, *fields, **options).wait()

    def traffic(self, rate: float, seconds: float, target: str = "/", *fields: str, **options: Any) -> list[Call]:
        """Begin `rate` requests per second for `seconds`. The last ones may still be in flight afterwards."""
        calls: list[Call] = []
        for number in range(round(rate * seconds)):
            self.loop.call_later(number / rate, lambda: calls.append(self.begin(target, *fields, **options)))
        self.advance(seconds)
        return calls

    # ---- what the daemon reports

    def log(self, **expected: object) -> list[dict[str, Any]]:
        """Return the lines of the access logs that have these values."""
        return _having(map(json.loads, self.processes.access_lines), expected)

    def logged(self, **expected: object) -> dict[str, Any]:
        """Return the only line of the access logs that has these values."""
        lines = self.log(**expected)
        assert len(lines) == 1, f"{len(lines)} lines have {expected}; the last of all are {self.log()[-5:]}"
        return lines[0]

    def events(self, name: str | None = None, **expected: object) -> list[dict[str, Any]]:
        lines = map(json.loads, self.processes.events.getvalue().splitlines())
        return _having(lines, expected if name is None else {"event": name, **expected})

    def scrape(self) -> str:
        return self.run(self._admin("GET", "/metrics", b""))

    def metric(self, family: str, **labels: str) -> float:
        """Return the sum of the samples that have `labels`."""
        return sum(value for _, value in self.samples(family, **labels))

    def samples(self, family: str, **labels: str) -> list[tuple[dict[str, str], float]]:
        """Return all labels and the value of each sample that has `labels`."""
        samples = (line.rpartition(" ") for line in self.scrape().splitlines())
        return [
            (dict(re.findall(r'(\w+)="([^"]*)"', name)), float(value))
            for name, _, value in samples
            if name.partition("{")[0] == family and all(f'{key}="{text}"' in name for key, text in labels.items())
        ]

    def admin(self, path: str, method: str = "GET", body: object = None, *, error: int = 0) -> Any:
        """Call the admin API, for example `/api/v1/status`, and return its JSON. `error` is an expected status."""
        data = b"" if body is None else json.dumps(body).encode()
        text = self.run(self._admin(method, path, data, error))
        assert error or not (negative := _NEGATIVE.search(text)), f"{path} has a negative figure: {negative[0]}"
        return json.loads(text)

    async def _admin(self, method: str, path: str, body: bytes, error: int = 0) -> str:
        response = await self.components.admin_api(Request(method, path, "1.1", self.admin_headers, body))
        content = response.body
        if not isinstance(content, bytes):
            content = b"".join(content if isinstance(content, tuple) else [piece async for piece in content])
        assert response.status == error if error else response.status < 400, f"{response.status}: {content!r}"
        return content.decode()

    def read_all_reports(self) -> None:
        """None may fail, or have a negative figure."""
        if not self.processes.workers:
            return
        for name in _REPORTS:
            self.admin(f"/api/v1/{name}")
        for pool in self.components.config.pools[:3]:
            self.admin(f"/api/v1/history?kind=pool&name={quote(pool.name)}")
        assert not re.findall(r"(?m)^\w.* -[\d.]+$", self.run(self._admin("GET", "/metrics", b"")))

    def assert_nothing_skipped(self) -> None:
        """Reports visit only what has changed. A visit of everything must find no further count."""
        for worker in self.processes.workers.values():
            server = worker.server
            list(server.refresh_gauges())
            list(server.take_results())
            list(server.registry.changes_in_slices(only_touched=True))
            assert server.registry.changes() == []
            for backend in server.snapshot.backends.values():
                assert backend.connections.take_bytes() == (0, 0)
                assert backend.counters.take_results() is None

    def assert_at_rest(self) -> None:
        """End all connections. Then nothing may stay in flight."""
        for client in self._clients:
            client.close()
        for backend in self._backends.values():
            backend.crash()
        servers = [worker.server for worker in self.processes.workers.values()]
        self.until(
            lambda: not any(server.in_flight() or server.downstreams or server.departed for server in servers), 120.0
        )


def _having(lines: Iterator[dict[str, Any]], expected: dict[str, object]) -> list[dict[str, Any]]:
    return [line for line in lines if all(line.get(key) == value for key, value in expected.items())]


@contextmanager
def virtual_daemon(folder: Path, seed: int = 0) -> Iterator[VirtualDaemon]:
    """A daemon in a world of its own. Only one world can exist at a time. `seed` decides all random choices."""
    world = World()
    with world.installed(seed), daemon_in(world, folder) as daemon:
        yield daemon


@contextmanager
def daemon_in(world: World, folder: Path) -> Iterator[VirtualDaemon]:
    with ExitStack() as stack:
        daemon = VirtualDaemon(folder, stack, world)
        yield daemon
        daemon.assert_nothing_skipped()
        daemon.assert_at_rest()
        daemon.read_all_reports()
