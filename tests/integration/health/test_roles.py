"""Health checks can require a role. Only backends with this role serve, and all connections end if it is lost."""

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import Message, Origin, Scene, Talk, eventually, full_backlog, ok, request
from tests.support.daemons.upgrades import upgrade
from tests.support.origins.stream_origin import StreamOrigin, stream_origin

SWITCH = "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
CHECK = {
    "path": "/primary",
    "role": "primary",
    "interval": "50ms",
    "timeout": "10s",  # a busy machine must not look like a lost role
    "unhealthy_after": 2,
    "healthy_after": 1,
}


class Node:
    """A database and a web server on one machine. `has_role`: its health port answers `GET /primary` with 200."""

    def __init__(self, name: str, stream: StreamOrigin, web: Origin, health: Origin) -> None:
        self.name, self.stream, self.web, self.health = name, stream, web, health
        self.has_role = False
        self.may_answer = threading.Event()
        self.may_answer.set()
        health.on("/primary", self._check)
        web.on("/", lambda talk, _: bool(talk.send(ok(name.encode()))))

    def _check(self, talk: Talk, _: Message) -> bool:
        self.may_answer.wait(30)
        talk.send(ok(status="200 OK" if self.has_role else "503 Replica"))
        return True

    def backend(self, address: str) -> dict[str, Any]:
        return {"name": self.name, "address": address, "check_port": self.health.port}


@contextmanager
def nodes(count: int = 2) -> Iterator[list[Node]]:
    with ExitStack() as stack:
        yield [
            Node(name, *(stack.enter_context(each) for each in (stream_origin(), Origin(), Origin())))
            for name in "abc"[:count]
        ]


def configuration(members: list[Node], **pool: object) -> dict[str, Any]:
    settings = {"health_check": CHECK, "retry": {}, "outlier_detection": {"consecutive_failures": 1}, **pool}
    return {
        "workers": 2,
        "listeners": {
            "db": {"bind": "127.0.0.1:0", "tcp": "db"},
            "web": {"bind": "127.0.0.1:0", "http2": True, "compress": "on"},
        },
        "routes": [{"name": "all", "pool": "web"}],
        "pools": {
            "db": {**settings, "backends": [node.backend(node.stream.address) for node in members]},
            "web": {**settings, "backends": [node.backend(f"127.0.0.1:{node.web.port}") for node in members]},
        },
    }


@contextmanager
def running(configured: dict[str, Any], folder: Path) -> Iterator[Scene]:
    scene = Scene(configured, folder)
    try:
        yield scene
        assert "Traceback" not in scene.daemon.stderr, scene.daemon.stderr
    finally:
        scene.close()


def known(scene: Scene, became: str, backend: str, times: int = 1) -> bool:
    """Wait until both pools have noticed that the backend got or lost the role."""
    return eventually(
        lambda: all(
            sum(event["pool"] == pool and event["backend"] == backend for event in scene.daemon.events(became)) >= times
            for pool in ("db", "web")
        )
    )


def serves(scene: Scene, node: Node) -> bool:
    """Wait until new connections of both workers reach the node. The workers learn about its role with a delay."""
    return eventually(lambda: all(_answered_by(scene) == node.name.encode() for _ in range(8)))


def is_refused(scene: Scene) -> bool:
    """Whether a new TCP connection is reset. The reset may arrive so early that even connecting fails."""
    try:
        with scene.connect("db") as client:
            return client.rest() == (b"", "reset")
    except ConnectionResetError:
        return True


def _answered_by(scene: Scene) -> bytes:
    return scene.ask("web", "/", "Connection: close").body


def test_all_connections_end_when_their_backend_loses_the_role(tmp_path: Path) -> None:
    with nodes() as (old, new), ExitStack() as stack:
        old.has_role = True
        begun, over = threading.Semaphore(0), threading.Event()
        stack.callback(over.set)

        def hang(*first: str | bytes) -> Callable[[Talk, Message], bool]:
            def script(talk: Talk, _: Message) -> bool:
                for part in first:
                    talk.send(part)
                begun.release()
                over.wait(60)
                return False

            return script

        old.web.on("/get", hang())
        old.web.on("/post", hang())
        old.web.on("/half", hang("HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf"))
        old.web.on("/socket", hang(SWITCH))
        new.web.on("/get", lambda talk, _: bool(talk.send(ok(b"from the new primary"))))
        with running(configuration([old, new]), tmp_path) as scene:
            assert serves(scene, old)
            streams = [stack.enter_context(scene.connect("db")) for _ in range(12)]
            ends = [stack.enter_context(old.stream.accept()) for _ in streams]
            for end in ends:
                end.send("hello")
            assert all(stream.exactly(5) == b"hello" for stream in streams)
            clients = {
                path: [stack.enter_context(scene.connect("web")) for _ in range(4)]
                for path in ("/get", "/post", "/half", "/socket")
            }
            for path, group in clients.items():
                fields = ("Connection: Upgrade", "Upgrade: websocket") if path == "/socket" else ()
                for client in group:
                    client.send(request(path, *fields, method="POST" if path == "/post" else "GET"))
            assert all(begun.acquire(timeout=60) for _ in range(16))
            assert all(client.head().status == 101 for client in clients["/socket"])
            assert all(client.until(b"half") for client in clients["/half"])

            new.has_role = True
            assert known(scene, "backend.became_healthy", "b")
            old.has_role = False

            assert all(stream.rest() == (b"", "reset") for stream in streams)
            assert all(end.rest() == (b"", "reset") for end in ends)
            assert all(client.response().body == b"from the new primary" for client in clients["/get"])
            assert all(client.response("POST").status == 502 for client in clients["/post"])
            assert all(client.rest() == (b"", "reset") for client in (*clients["/half"], *clients["/socket"]))
            assert known(scene, "backend.became_unhealthy", "a")
            over.set()
            assert eventually(lambda: not old.web.open_connections()), "idle connections end as well"
            assert serves(scene, new)

            assert scene.logged(listener="db")["reason"] == "role_lost_in_tunnel"
            for path, reason in (("/post", "role_lost"), ("/half", "role_lost_in_response")):
                line = scene.logged(target=path)
                assert (line["reason"], line["ended_by"], line["backend"]) == (reason, "upstream", "a")
            assert scene.logged(target="/socket")["reason"] == "role_lost_in_tunnel"
            assert scene.logged(target="/get", status=200)["attempts"] == 2
            assert scene.daemon.events("backend.ejected") == [], "the end does not count against the backend"
            [event, *_] = scene.daemon.events("backend.became_unhealthy")
            assert event["role"] == "primary"


@pytest.mark.ci
def test_a_lost_role_does_not_end_the_http2_connection_of_a_client(tmp_path: Path) -> None:
    with nodes() as (old, new):
        old.has_role = True
        over = threading.Event()

        def half(talk: Talk, _: Message) -> bool:
            talk.send("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n")
            return over.wait(60)

        old.web.on("/half", half)
        for path in ("/get", "/post"):
            old.web.on(path, lambda *_: over.wait(60))
            new.web.on(path, lambda talk, _: bool(talk.send(ok(b"from the new primary"))))
        with running(configuration([old, new]), tmp_path) as scene:
            assert serves(scene, old)
            client = Http2Client.connect(scene.daemon.address("web"))
            get, post = client.begin("/get"), client.begin("/post", method="POST")
            compressed = client.begin("/half", ("accept-encoding", "gzip"))
            assert client.head(compressed).field("content-encoding") == "gzip"
            assert eventually(lambda: old.web.seen("/get") and old.web.seen("/post"))
            new.has_role = True
            assert known(scene, "backend.became_healthy", "b")
            old.has_role = False
            assert client.answer(get).body == b"from the new primary"
            assert client.answer(post).status == 502
            assert client.answer(compressed).reset >= 0
            assert client.ask("/").body == b"b", "the connection of the client stays"
            client.sock.close()
            over.set()


@pytest.mark.ci
def test_a_connection_that_is_being_opened_moves_to_the_new_primary(tmp_path: Path) -> None:
    with nodes() as (old, new), full_backlog() as port:
        old.has_role = True
        configured = configuration([old, new], timeouts={"connect": "5m"})
        for pool in configured["pools"].values():
            pool["backends"][0]["address"] = f"127.0.0.1:{port}"
        with running(configured, tmp_path) as scene:
            assert known(scene, "backend.became_healthy", "a")
            assert known(scene, "backend.became_unhealthy", "b")

            def connecting() -> bool:
                return scene.metric("balancer_backend_in_flight", backend="a") == 2

            with scene.connect("db") as stream, scene.connect("web") as client:
                stream.send("early")
                client.send(request(method="POST", body=b"order"))
                assert eventually(connecting)
                new.has_role = True
                assert known(scene, "backend.became_healthy", "b")
                old.has_role = False
                with new.stream.accept() as end:
                    assert end.exactly(5) == b"early"
                assert client.response("POST").body == b"b", "no backend had received any of it"
            assert scene.metric("balancer_retries_total", reason="role_lost_in_connect") == 2


@pytest.mark.ci
def test_no_backend_serves_before_its_first_check(tmp_path: Path) -> None:
    with nodes() as (one, other):
        one.has_role = True
        one.may_answer.clear()
        other.may_answer.clear()
        with running(configuration([one, other]), tmp_path) as scene:
            for _ in range(4):
                assert is_refused(scene)
                assert scene.ask("web").status == 503
            assert scene.logged(listener="db")["attempts"] == 0
            assert scene.daemon.events("pool.went_down") == [], "the role is only not known yet"
            other.may_answer.set()
            assert known(scene, "backend.became_unhealthy", "b")
            assert scene.ask("web").status == 503
            one.may_answer.set()
            assert serves(scene, one)


@pytest.mark.ci
def test_clients_are_refused_at_once_if_no_backend_has_the_role(tmp_path: Path) -> None:
    with nodes() as (one, other):
        one.has_role = True
        configured = configuration([one, other], queue_timeout="10m", panic_threshold="100%")
        for pool in configured["pools"].values():
            for backend in pool["backends"]:
                backend["max_connections"] = 1
        with running(configured, tmp_path) as scene:
            assert serves(scene, one)
            with scene.connect("db") as first, one.stream.accept() as end, scene.connect("db") as waiting:
                end.send("hello")
                assert first.exactly(5) == b"hello"
                assert eventually(lambda: scene.metric("balancer_downstream_connections", listener="db") == 2)
                one.has_role = False
                assert first.rest()[0] == b""
                assert waiting.rest()[0] == b"", "it does not wait for ten minutes"
            assert eventually(lambda: len(scene.daemon.events("pool.went_down")) == 2)
            assert eventually(lambda: scene.ask("web", "/?later").status == 503)  # `serves` may have had a 503 too
            assert scene.logged(target="/?later", status=503)["reason"] == "pool_down"
            assert is_refused(scene)
            assert scene.metric("balancer_panic") == 0


@pytest.mark.ci
def test_clients_reach_the_primary_after_ten_changes(tmp_path: Path) -> None:
    with nodes() as members:
        members[0].has_role = True
        with running(configuration(members), tmp_path) as scene:
            assert serves(scene, members[0])
            for turn in range(10):
                old, new = members[turn % 2], members[1 - turn % 2]
                with scene.connect("db") as client, old.stream.accept() as end:
                    end.send("hello")
                    assert client.exactly(5) == b"hello"
                    old.has_role, new.has_role = False, True
                    assert client.rest() == (b"", "reset")
                    assert end.rest() == (b"", "reset")
                assert serves(scene, new)
            assert scene.daemon.events("backend.ejected") == []


@pytest.mark.ci
def test_a_reload_can_add_a_role_and_backends(tmp_path: Path) -> None:
    with nodes(3) as (primary, replica, added), ExitStack() as stack:
        primary.has_role = replica.has_role = True
        added.may_answer.clear()
        before = configuration([primary, replica], panic_threshold="100%")
        for pool in before["pools"].values():
            pool["health_check"] = {key: value for key, value in CHECK.items() if key != "role"}
        with running(before, tmp_path) as scene:
            replica.has_role = False
            assert eventually(lambda: scene.metric("balancer_panic", pool="db") == 1)
            streams = [stack.enter_context(scene.connect("db")) for _ in range(8)]
            for node in (primary, replica):  # a panic uses both
                stack.enter_context(node.stream.accept()).send(node.name)
            after = configuration([primary, replica, added])
            scene.daemon.write({**after, "log": {"access": str(scene.log_path)}})
            assert by_request(scene.daemon).ok
            assert scene.logged(listener="db", backend="b")["reason"] == "role_lost_in_tunnel"
            ended = [line for line in scene.log() if line["listener"] == "db"]
            assert {line["backend"] for line in ended} == {"b"}, "the connections to the primary stay"
            assert len(ended) < len(streams)
            assert all(_answered_by(scene) == b"a" for _ in range(8)), "the added backend has no result yet"
            added.has_role, primary.has_role = True, False
            added.may_answer.set()
            assert serves(scene, added)


def _renamed(configured: dict[str, Any], *, pools: bool) -> dict[str, Any]:
    """Swap the names of the two backends of each pool. With `pools`, also rename the pools."""
    for pool in configured["pools"].values():
        first, second = pool["backends"]
        first["name"], second["name"] = second["name"], first["name"]
    if pools:
        configured["pools"] = {f"new-{name}": pool for name, pool in configured["pools"].items()}
        configured["listeners"]["db"]["tcp"], configured["routes"][0]["pool"] = "new-db", "new-web"
    return configured


@pytest.mark.parametrize("pools", [False, True], ids=["backends", "backends and pools"])
@pytest.mark.ci
def test_a_renamed_primary_keeps_its_role_and_loses_its_old_connections_with_it(tmp_path: Path, pools: bool) -> None:
    with nodes() as (old, new), ExitStack() as stack:
        old.has_role = True
        over = threading.Event()
        stack.callback(over.set)
        old.web.on("/get", lambda *_: over.wait(60))
        new.web.on("/get", lambda talk, _: bool(talk.send(ok(b"from the new primary"))))
        with running(configuration([old, new]), tmp_path) as scene:
            assert serves(scene, old)
            stream = stack.enter_context(scene.connect("db"))
            stack.enter_context(old.stream.accept())
            client = Http2Client.connect(scene.daemon.address("web"))
            get = client.begin("/get")
            assert eventually(lambda: old.web.seen("/get"))
            old.may_answer.clear()  # so only the results from before the reload are known
            scene.daemon.write(_renamed(configuration([old, new]), pools=pools))
            report = by_request(scene.daemon)
            assert f"db: {'renamed from db, ' if pools else ''}b: renamed from a, a: renamed from b" in report.text
            assert all(_answered_by(scene) == b"a" for _ in range(8))
            new.has_role = True
            assert eventually(lambda: len(scene.daemon.events("backend.became_healthy")) == 4)
            old.has_role = False
            old.may_answer.set()
            assert stream.rest() == (b"", "reset")
            assert client.answer(get).body == b"from the new primary"


@pytest.mark.ci
def test_a_renamed_primary_keeps_its_role_in_an_upgrade(tmp_path: Path) -> None:
    with nodes() as (old, new):
        old.has_role = True
        with running(configuration([old, new]), tmp_path) as scene:
            assert serves(scene, old)
            old.may_answer.clear()
            new.may_answer.clear()
            scene.daemon.write(_renamed(configuration([old, new]), pools=True))
            assert upgrade(scene.daemon)[0] == 200
            assert all(_answered_by(scene) == b"a" for _ in range(8))
            old.may_answer.set()
            new.may_answer.set()


@pytest.mark.ci
def test_after_an_upgrade_the_old_and_the_new_daemon_notice_a_lost_role(tmp_path: Path) -> None:
    with nodes() as (old, new):
        old.has_role = True
        configured = {**configuration([old, new]), "tunnel_grace": "10m"}
        with running(configured, tmp_path) as scene:
            assert serves(scene, old)
            with scene.connect("db") as before, old.stream.accept() as first:
                first.send("hello")
                assert before.exactly(5) == b"hello"
                old.may_answer.clear()  # so the successor knows only what the old daemon has reported
                new.may_answer.clear()
                status, answer = upgrade(scene.daemon)
                assert status == 200, answer
                with scene.connect("db") as after, old.stream.accept() as second:
                    second.send("again")
                    assert after.exactly(5) == b"again"
                    old.has_role, new.has_role = False, True
                    old.may_answer.set()
                    new.may_answer.set()
                    assert after.rest() == (b"", "reset")
                    assert before.rest() == (b"", "reset"), "the old daemon also follows the role"
            assert serves(scene, new)


@pytest.mark.ci
@pytest.mark.parametrize("leaves", [False, True], ids=["client waits", "client is gone"])
def test_a_machine_that_stops_gets_no_more_data_from_clients(tmp_path: Path, leaves: bool) -> None:
    """After the machine continues, it must not execute what clients sent while it was stopped."""
    with nodes() as (old, new):
        old.has_role = True
        with running(configuration([old, new]), tmp_path) as scene:
            assert serves(scene, old)
            with scene.connect("db") as client, old.stream.accept() as end:
                end.send("hello")
                assert client.exactly(5) == b"hello"
                client.sock.settimeout(2)
                sent = 0
                with pytest.raises(TimeoutError):  # no buffer has room any more
                    while True:
                        sent += client.sock.send(bytes(1 << 20))
                client.sock.settimeout(60)
                if leaves:
                    client.reset()
                    assert scene.logged(listener="db")["reason"] == "reset_by_client"
                old.has_role = False
                assert leaves or client.rest() == (b"", "reset")
                assert known(scene, "backend.became_unhealthy", "a")
                assert eventually(lambda: not scene.metric("balancer_upstream_connections", backend="a"))
                got, how = end.rest()
                assert how == "reset"
                assert len(got) < sent
