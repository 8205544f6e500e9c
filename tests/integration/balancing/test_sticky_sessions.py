"""Sticky sessions and consistent hashing with a real daemon: several workers, restarts, drains and failures."""

import http.client
import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from tests.support.daemons.scripted import Message, Origin, Scene, Talk, eventually, ok, request
from tests.support.daemons.upgrades import upgrade

NAMES = ("a", "b", "c", "d")


class Application(Origin):
    """A server that answers with its name. Its sessions are in its own memory, so other servers do not know them."""

    def __init__(self, name: str) -> None:
        super().__init__()
        self.name = name
        self.held = threading.Event()  # requests for /slow wait for it
        self.sessions: set[str] = set()
        self.fallback = self.answer
        self.on("/public", lambda talk, _: bool(talk.send(self.named("Cache-Control: public, max-age=60"))))
        self.on("/login", self.log_in)
        self.on("/slow", self.wait)
        self.on("/socket.io/", self.live)

    def named(self, *fields: str) -> bytes:
        return ok(self.name.encode(), *fields)

    def answer(self, talk: Talk, _: Message) -> bool:
        return bool(talk.send(self.named()))

    def log_in(self, talk: Talk, _: Message) -> bool:
        return bool(talk.send(self.named("Set-Cookie: SID=x1; Path=/; Max-Age=60; SameSite=None; Secure")))

    def live(self, talk: Talk, message: Message) -> bool:
        """Answer as a server of Socket.IO: polling begins a session, and a WebSocket continues it."""
        sid = parse_qs(urlsplit(message.target).query).get("sid", [""])[0]
        if not sid:
            self.sessions.add(f"{self.name}{len(self.sessions)}")
            sid = f"{self.name}{len(self.sessions) - 1}"
            return bool(talk.send(ok(f'0{{"sid":"{sid}"}}'.encode(), "Cache-Control: no-store")))
        if sid not in self.sessions:
            return bool(talk.send(ok(b'{"code":1,"message":"Session ID unknown"}', status="400 Bad Request")))
        if message.field("upgrade"):
            talk.send("HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n")
            talk.send(talk.exactly(6))
            return False
        return bool(talk.send(ok(b"ok", "Cache-Control: no-store")))

    def wait(self, talk: Talk, _: Message) -> bool:
        self.held.wait(30)
        return bool(talk.send(self.named()))


class Browser:
    """A client that keeps cookies, with a connection for each request, so that all workers take part."""

    def __init__(self, scene: Scene, listener: str = "web", *fields: str) -> None:
        self.scene, self.listener, self.fields = scene, listener, fields
        self.cookies: dict[str, str] = {}

    def get(self, target: str = "/") -> Message:
        cookies = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        answer = self.scene.ask(self.listener, target, *self.fields, *([f"Cookie: {cookies}"] if cookies else []))
        for line in answer.all("set-cookie"):
            name, _, rest = line.partition("=")
            self.cookies[name] = rest.partition(";")[0]
        return answer

    def server(self, target: str = "/") -> str:
        return self.get(target).body.decode()


@pytest.fixture(scope="module")
def applications() -> Iterator[dict[str, Application]]:
    with ExitStack() as stack:
        yield {name: stack.enter_context(Application(name)) for name in NAMES}


def backends(applications: dict[str, Application], **more: Any) -> list[dict[str, Any]]:
    return [{"name": name, "address": f"127.0.0.1:{each.port}", **more} for name, each in applications.items()]


@pytest.fixture(scope="module")
def scene(applications: dict[str, Application], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    pools: dict[str, dict[str, Any]] = {
        "cookie": {"sticky": "cookie"},
        "app": {"sticky": {"application_cookie": "SID"}},
        "address": {"sticky": "address"},
        "hash": {"strategy": "consistent_hash", "hash_by": "{query.id}"},
        "retries": {"sticky": "cookie", "retry": {"attempts": 2}},
        "drains": {"sticky": "cookie"},
        "short": {"sticky": {"ends_after": "1s"}},
        "packed": {"sticky": "cookie", "queue_timeout": "30s"},
        "brief": {"sticky": "cookie", "queue_timeout": "50ms"},
    }
    limits = {"packed": {"max_connections": 1}, "brief": {"max_connections": 1}}
    scene = Scene(
        {
            "workers": 2,
            "listeners": {
                name: {"bind": "127.0.0.1:0", "routes": [name], "trusted_proxies": ["127.0.0.1"]} for name in pools
            },
            "routes": [{"name": name, "pool": name} for name in pools],
            "pools": {
                name: {**pool, "backends": backends(applications, **limits.get(name, {}))}
                for name, pool in pools.items()
            },
        },
        tmp_path_factory.mktemp("sticky"),
    )
    yield scene
    scene.close()


def test_a_client_stays_at_its_first_backend_and_others_use_other_backends(scene: Scene) -> None:
    servers = set()
    for _ in range(8):
        client = Browser(scene, "cookie")
        first = client.get()
        servers.add(first.body)
        (line,) = first.all("set-cookie")
        name, _, rest = line.partition("=")
        value, *attributes = rest.split("; ")
        assert name.startswith("balancer-")
        assert attributes == ["Path=/", "HttpOnly", "SameSite=Lax"]
        assert len(value) == 16
        assert first.field("cache-control") == "private"
        for _ in range(4):
            answer = client.get()
            assert (answer.body, answer.all("set-cookie"), answer.all("cache-control")) == (first.body, [], [])
    assert len(servers) == len(NAMES)


def test_the_cookie_is_marked_secure_if_the_client_uses_https(scene: Scene) -> None:
    answer = Browser(scene, "cookie", "X-Forwarded-For: 192.0.2.1", "X-Forwarded-Proto: https").get()
    assert answer.field("set-cookie").endswith("; Secure")


@pytest.mark.parametrize("value", ["a", "127.0.0.1", "AAAAAAAAAAAAAAAA", "", '"x"; x'])
def test_a_forged_cookie_is_ignored_and_replaced(scene: Scene, value: str) -> None:
    client = Browser(scene, "cookie")
    client.get()
    (name,) = client.cookies
    servers = set()
    for _ in range(8):
        forger = Browser(scene, "cookie")
        forger.cookies[name] = value
        servers.add(forger.server())
        assert len(forger.cookies[name]) == 16
    assert len(servers) > 1


def test_all_transports_of_a_socket_io_client_reach_the_same_server(scene: Scene) -> None:
    """The same exchange as in test_sticky_clients.py, which uses the real client."""
    upgrade = ("Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13")
    for _ in range(6):
        client = Browser(scene, "cookie")
        begun = client.get("/socket.io/?EIO=4&transport=polling").body.decode()
        sid = json.loads(begun[1:])["sid"]
        for _ in range(3):
            assert client.get(f"/socket.io/?EIO=4&transport=polling&sid={sid}").body == b"ok"
        cookie = "; ".join(f"{name}={value}" for name, value in client.cookies.items())
        with scene.connect("cookie") as socket:
            fields = (*upgrade, "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==", f"Cookie: {cookie}")
            socket.send(request(f"/socket.io/?EIO=4&transport=websocket&sid={sid}", *fields))
            assert socket.response(interim=True).status == 101
            assert socket.send("2probe").exactly(6) == b"2probe"


def test_a_publicly_cacheable_response_gets_no_session_cookie(scene: Scene) -> None:
    client = Browser(scene, "cookie")
    answer = client.get("/public")
    assert (answer.all("set-cookie"), answer.all("cache-control")) == ([], ["public, max-age=60"])
    assert client.get("/login").all("set-cookie")[0].startswith("SID=")
    assert len(client.cookies) == 2


def test_only_clients_with_the_cookie_of_the_application_stay_at_a_backend(scene: Scene) -> None:
    client = Browser(scene, "app")
    assert len({client.server() for _ in range(12)}) > 1
    assert not client.cookies
    answer = client.get("/login")
    own, ours = answer.all("set-cookie")
    assert own.partition(";")[2] + "; HttpOnly" == ours.partition(";")[2]
    assert {client.server() for _ in range(8)} == {answer.body.decode()}
    copy = Browser(scene, "app")  # logged in before there was a balancer
    copy.cookies["SID"] = "x1"
    assert {copy.server() for _ in range(4)} == {copy.server()}


def test_all_requests_from_one_address_go_to_one_backend(scene: Scene) -> None:
    def server(address: str) -> str:
        return Browser(scene, "address", f"X-Forwarded-For: {address}").server()

    servers = {address: server(address) for address in (f"192.0.2.{number}" for number in range(24))}
    assert set(servers.values()) == set(NAMES)
    assert {address: server(address) for address in servers} == servers
    networks = [server(f"2001:db8:0:{number:x}::1") for number in range(12)]
    assert len(set(networks)) > 1
    assert [server(f"2001:db8:0:{number:x}:aaaa:bbbb:cccc:dddd") for number in range(12)] == networks


def test_all_requests_with_the_same_value_go_to_one_backend(scene: Scene) -> None:
    servers = {number: scene.ask("hash", f"/x?id={number}").body.decode() for number in range(24)}
    assert set(servers.values()) == set(NAMES)
    assert {number: scene.ask("hash", f"/y?id={number}").body.decode() for number in servers} == servers
    assert len({scene.ask("hash", "/no-id").body for _ in range(16)}) > 1


def call(scene: Scene, method: str, path: str, **body: str) -> tuple[int, Any]:
    """Send a request to the admin API."""
    with closing(http.client.HTTPConnection(*scene.daemon.admin_address, timeout=30)) as connection:
        data = json.dumps(body) if body else None
        connection.request(method, f"/api/v1/pools{path}", data, {"Content-Type": "application/json"})
        answer = connection.getresponse()
        return answer.status, json.loads(answer.read())


def patch(scene: Scene, pool: str, backend: str, **change: str) -> tuple[int, str]:
    status, answer = call(scene, "PATCH", f"/{pool}/backends/{backend}", **change)
    return status, str(answer)


def told(scene: Scene, pool: str, backend: str) -> dict[str, Any]:
    """The data about a backend in the admin API."""
    pools = call(scene, "GET", "")[1]["pools"]
    (found,) = (each for one in pools if one["name"] == pool for each in one["backends"] if each["name"] == backend)
    return dict(found)


def at(scene: Scene, listener: str, server: str) -> Browser:
    """A client whose session is at the backend `server`."""
    for _ in range(100):
        client = Browser(scene, listener)
        if client.server() == server:
            return client
    raise AssertionError(f"no client got to {server}")


def test_a_drain_either_moves_sessions_or_keeps_them_until_they_end(scene: Scene) -> None:
    stays, moves = at(scene, "drains", "a"), at(scene, "drains", "b")
    assert patch(scene, "drains", "b", state="drain")[0] == 200
    assert eventually(lambda: moves.server() != "b")
    there = moves.server()
    assert {moves.server() for _ in range(4)} == {there}

    assert patch(scene, "drains", "a", state="drain", sessions="keep")[0] == 200
    assert {Browser(scene, "drains").server() for _ in range(12)} == {"c", "d"}
    assert {stays.server() for _ in range(6)} == {"a"}
    state = told(scene, "drains", "a")
    assert (state["state"], state["keeps_sessions"]) == ("draining", True)
    assert patch(scene, "drains", "a", state="drain")[0] == 200
    assert eventually(lambda: stays.server() != "a")
    assert eventually(lambda: told(scene, "drains", "a")["state"] == "drained")


@pytest.mark.ci
def test_a_session_at_a_drained_backend_ends_if_its_client_sends_nothing_more(scene: Scene) -> None:
    client = at(scene, "short", "a")
    command = [sys.executable, "-m", "balancer", "drain", "short", "a", "--keep-sessions", "--wait"]
    ended = subprocess.run([*command, "--admin", scene.daemon.admin], capture_output=True, text=True, timeout=60)
    assert "it gets no new clients, and existing sessions continue" in ended.stdout, ended.stderr
    assert "all sessions have ended" in ended.stdout, ended.stderr
    assert client.server() != "a"
    assert eventually(lambda: scene.daemon.events("backend.sessions_ended", pool="short"))


def test_a_drain_can_keep_sessions_only_in_pools_with_cookies(scene: Scene) -> None:
    status, text = patch(scene, "hash", "a", state="drain", sessions="keep")
    assert (status, "no sessions to keep" in text) == (409, True)
    status, text = patch(scene, "address", "a", state="drain", sessions="keep")
    assert (status, "recognises clients by their address" in text) == (409, True)
    assert patch(scene, "cookie", "a", sessions="keep")[0] == 400


@pytest.mark.parametrize(("listener", "moves"), [("packed", False), ("brief", True)])
def test_a_session_waits_for_its_full_backend_and_then_moves_to_another(
    scene: Scene, applications: dict[str, Application], listener: str, moves: bool
) -> None:
    client = at(scene, listener, "a")
    held = applications["a"].held
    held.clear()
    cookie = "; ".join(f"{name}={value}" for name, value in client.cookies.items())
    try:
        with scene.connect(listener) as slow, scene.connect(listener) as second:
            slow.send(request("/slow", f"Cookie: {cookie}"))
            assert eventually(lambda: applications["a"].seen("/slow"))
            second.send(request("/", f"Cookie: {cookie}"))
            if moves:
                assert second.response().body != b"a"
            else:
                others = {Browser(scene, listener).server() for _ in range(6)}
                assert others <= {"b", "c", "d"}, "others need not wait"
                held.set()
                assert second.response().body == b"a"
            held.set()
            assert slow.response().body == b"a"
    finally:
        held.set()
        applications["a"].requests.clear()


@pytest.mark.ci
def test_a_session_moves_when_its_backend_fails_and_survives_a_restart(
    applications: dict[str, Application], tmp_path: Path
) -> None:
    extra = Application("e")
    pools = {"web": {"sticky": "cookie", "retry": {"attempts": 2}, "backends": backends({**applications, "e": extra})}}
    configuration = {
        "workers": 1,
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "pool": "web"}],
        "pools": pools,
    }
    with closing(Scene(configuration, tmp_path)) as scene:
        client, other = at(scene, "web", "e"), at(scene, "web", "b")
        extra.close()
        moved = client.server()
        assert moved in NAMES
        assert {client.server() for _ in range(6)} == {moved}
    with closing(Scene(configuration, tmp_path)) as scene:
        client.scene = other.scene = scene
        assert {client.server() for _ in range(6)} == {moved}
        assert {other.server() for _ in range(6)} == {"b"}


def test_a_session_survives_an_upgrade(applications: dict[str, Application], tmp_path: Path) -> None:
    configuration = {
        "workers": 2,
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "pool": "web"}],
        "pools": {"web": {"sticky": "cookie", "backends": backends(applications)}},
    }
    with closing(Scene(configuration, tmp_path)) as scene:
        client = at(scene, "web", "b")
        assert upgrade(scene.daemon)[0] == 200, scene.daemon.stderr
        assert {client.server() for _ in range(6)} == {"b"}


@pytest.mark.ci
def test_balancers_with_one_secret_accept_each_others_cookies(
    applications: dict[str, Application], tmp_path: Path
) -> None:
    (tmp_path / "secret").write_text("one\n")
    (tmp_path / "later").write_text("two\none\n")
    scenes = []
    with ExitStack() as stack:
        for name in ("secret", "later"):
            folder = tmp_path / f"of-{name}"
            folder.mkdir()
            configuration = {
                "workers": 1,
                "listeners": {"web": {"bind": "127.0.0.1:0"}},
                "routes": [{"name": "all", "pool": "web"}],
                "pools": {"web": {"sticky": {"secret_file": str(tmp_path / name)}, "backends": backends(applications)}},
            }
            scenes.append(stack.enter_context(closing(Scene(configuration, folder))))
        client = at(scenes[0], "web", "c")
        before = dict(client.cookies)
        client.scene = scenes[1]
        assert client.server() == "c"
        assert client.cookies != before, "the new secret signs"
        assert {client.server() for _ in range(6)} == {"c"}


@pytest.mark.parametrize("fault", ["reset", "503"])
def test_a_retry_at_another_backend_does_not_move_the_session(
    scene: Scene, applications: dict[str, Application], fault: str
) -> None:
    client = Browser(scene, "retries")
    home, target = client.server(), f"/brief-{fault}"
    busy = ok(b"", status="503 Service Unavailable")
    applications[home].on(target, lambda talk, _: fault == "503" and bool(talk.send(busy)))
    answer = client.get(target)
    assert (answer.body.decode() in set(NAMES) - {home}, answer.all("set-cookie")) == (True, [])
    assert client.server() == home
