"""Calls of gRPC with routes, limits, retries and what the operator sees."""

import json
import socket
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.cli import drain, why
from balancer.cli.status import command as show_status
from tests.support.clients.call_client import CallClient, Reply
from tests.support.clients.frames import END_HEADERS, END_STREAM, HEADERS, frame
from tests.support.clients.load_client import scrape
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import PATIENCE, Talk, eventually
from tests.support.daemons.shared_daemon import SharedDaemon, shared_daemon
from tests.support.origins.http2_origin import Call, Http2Origin, echo, message

HELLO = message(b"hello")
type Settings = dict[str, Any] | None


@dataclass
class Scene:
    """The origin is two backends of one pool."""

    shared: SharedDaemon
    stack: ExitStack
    origin: Http2Origin
    log: Path

    def begin(self, *, listener: Settings = None, route: Settings = None, pool: Settings = None) -> CallClient:
        backends = [{"name": name, "address": self.origin.address} for name in "ab"]
        action = {} if "respond" in (route or {}) else {"pool": "p"}
        self.configuration: dict[str, Any] = {
            "workers": 1,
            "log": {"access": str(self.log)},
            "listeners": {"web": {"bind": "127.0.0.1:0", **(listener or {})}},
            "routes": [{"name": "calls", "match": {"path_prefix": "/test.Service"}, **action, **(route or {})}],
            "pools": {"p": {"protocol": "http2", "backends": backends, **(pool or {})}},
        }
        self.daemon: Daemon = self.shared.begin(self.configuration)
        talk = Talk(socket.create_connection(self.daemon.address("web"), PATIENCE))
        return CallClient(self.stack.enter_context(talk))

    def lines(self, count: int) -> list[dict[str, Any]]:
        assert eventually(lambda: self.log.exists() and self.log.read_text().count("\n") >= count)
        return [json.loads(line) for line in self.log.read_text().splitlines()]

    def run(self, command: Any, *arguments: str) -> str:
        return CliRunner().invoke(command, ["--admin", self.daemon.admin, *arguments]).output


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedDaemon]:
    with shared_daemon(tmp_path_factory.mktemp("calls")) as daemon:
        yield daemon


@pytest.fixture
def scene(shared: SharedDaemon, tmp_path: Path) -> Iterator[Scene]:
    with ExitStack() as stack:
        made = Scene(shared, stack, stack.enter_context(Http2Origin()), tmp_path / "access.log")
        yield made
        assert "Traceback" not in made.daemon.stderr


@pytest.mark.parametrize(
    ("route", "path", "status", "reason"),
    [
        ({}, "/other.Service/Method", 12, "no_route"),
        ({"deny": ["127.0.0.0/8"]}, "/test.Service/Method", 7, "client_denied"),
        ({"max_body": "4B"}, "/test.Service/Method", 8, "body_too_large"),
        ({"timeout": "50ms"}, "/test.Service/Method", 14, "exchange_timeout"),
    ],
)
def test_an_own_error_is_one_frame_with_a_status(
    scene: Scene, route: Settings, path: str, status: int, reason: str
) -> None:
    client = scene.begin(route=route)
    reply = client.finish(client.call(HELLO, path=path))
    assert (reply.kinds[0], reply.heads[0][":status"], len(reply.heads), reply.status) == (HEADERS, "200", 1, status)
    assert reply.heads[0]["content-type"] == "application/grpc"
    assert reply.heads[0]["grpc-message"].endswith(f"({reason})")
    [line] = scene.lines(1)
    assert (line["status"], line["grpc_status"], line["reason"]) == (200, status, reason)


@pytest.mark.parametrize(("code", "status"), [(0, 13), (2, 13), (8, 1), (11, 8), (12, 7)])
@pytest.mark.parametrize("after_head", [False, True])
def test_a_reset_has_the_status_that_clients_give_it(scene: Scene, code: int, status: int, after_head: bool) -> None:
    client = scene.begin()
    reply, call = client.call(HELLO), scene.origin.next_call()
    if after_head:
        call.head()
        client.wait(lambda: reply.heads)
    call.reset(code)
    assert client.finish(reply).status == status
    assert len(scene.origin.calls) == 1


@pytest.mark.parametrize("after_head", [False, True])
@pytest.mark.parametrize(("text", "status"), [(" no such user: ", 5), (" a\r\nb: c", 14)])
def test_the_text_of_an_error_may_have_spaces_at_its_ends(
    scene: Scene, after_head: bool, text: str, status: int
) -> None:
    client = scene.begin()
    reply, call = client.call(HELLO), scene.origin.next_call()
    call.connection.h2.config.normalize_outbound_headers = call.connection.h2.config.validate_outbound_headers = False
    if after_head:
        call.head()
        client.wait(lambda: reply.heads)
        call.end(("grpc-status", "5"), ("grpc-message", text))
    else:
        call.trailers_only(5, ("grpc-message", text))
    assert client.finish(reply).status == status
    assert (reply.heads[-1]["grpc-message"] == text.strip()) == (status == 5)


@pytest.mark.parametrize("status", [{"grpc-status": "8"}, {}])
def test_only_the_trailers_of_a_call_may_have_the_names_of_a_head(scene: Scene, status: dict[str, str]) -> None:
    client = scene.begin()
    reply, call = client.call(HELLO), scene.origin.next_call()
    metadata = {"retry-after": "3", "x-request-id": "7", "content-id": "9", "set-cookie": "a=1"}
    call.head().send(HELLO).end(*status.items(), *metadata.items(), ("trailer", "a"), ("a-bin", "AA"))
    assert client.finish(reply).heads[1] == status | (metadata if status else {}) | {"a-bin": "AA"}


@pytest.mark.parametrize(("named", "status"), [("9", 9), ("0", 7)])
def test_a_refusal_can_name_its_error_but_no_success(scene: Scene, named: str, status: int) -> None:
    respond = {"status": 403, "headers": {"grpc-status": named, "grpc-message": "closed"}}
    client = scene.begin(listener={"http2": "on"}, route={"respond": respond})
    reply = client.finish(client.call(HELLO))
    assert (reply.status, reply.heads[0]["grpc-message"] == "closed") == (status, named == "9")
    assert scene.lines(1)[0]["grpc_status"] == status


@pytest.mark.parametrize("by_unix", [True, False])
def test_the_path_of_a_unix_socket_is_a_host_only_there(scene: Scene, by_unix: bool) -> None:
    path = scene.stack.enter_context(tempfile.TemporaryDirectory()) + "/s"  # `tmp_path` can be too long for a socket
    client = scene.begin(listener={"bind": ["127.0.0.1:0", f"unix:{path}"]})
    scene.origin.script = lambda call: call.answer(call.fields[":authority"].encode())
    if by_unix:
        sock = scene.stack.enter_context(socket.socket(socket.AF_UNIX))
        sock.settimeout(PATIENCE)
        sock.connect(path)
        client = CallClient(Talk(sock))
    fields = {":method": "POST", ":scheme": "http", ":path": "/test.Service/Method", ":authority": "run%2Fa.sock"}
    head = client.encoder.encode([*fields.items(), ("content-type", "application/grpc")])
    client.replies[1] = reply = Reply(1)
    client.send(frame(HEADERS, END_HEADERS | END_STREAM, 1, head))
    assert client.finish(reply).heads[0][":status"] == ("200" if by_unix else "400")
    assert (reply.body == message(b"localhost")) == by_unix


def test_a_content_type_escapes_no_limit_of_a_pool_with_http1(scene: Scene) -> None:
    client = scene.begin(listener={"http2": "on", "limits": {"max_body": "4B"}}, pool={"protocol": "http1"})
    assert client.finish(client.call(HELLO)).status == 8


def test_a_refusal_after_a_call_has_its_own_status(scene: Scene) -> None:
    client = scene.begin()
    scene.origin.script = echo
    assert client.finish(client.call(HELLO)).status == 0
    with Talk(socket.create_connection(scene.daemon.address("web"), PATIENCE)) as talk:
        call = "POST /test.Service/M HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\nContent-Length: 0\r\n\r\n"
        assert talk.send(call).response().status == 200
        assert talk.send("GET /%zz/../.. HTTP/1.1\r\nHost: a\r\n\r\n").response().status == 400


def test_a_call_with_a_length_has_the_limit_of_the_listener(scene: Scene) -> None:
    client = scene.begin(listener={"limits": {"max_body": "4B"}})
    assert client.finish(client.call(HELLO, ("content-length", str(len(HELLO))))).status == 8


def test_unavailable_is_repeated_with_the_rest_of_the_time_if_the_route_allows_it(scene: Scene) -> None:
    client = scene.begin(route={"retry_non_idempotent": True})
    reply, first = client.call(HELLO, ("grpc-timeout", "90S")), scene.origin.next_call()
    first.read()
    for _ in range(50):  # some time passes
        client.ping()
    first.trailers_only(14)
    second = scene.origin.next_call()
    assert second.read() == HELLO
    assert second.fields["grpc-timeout"].endswith("u")
    assert 0 < int(second.fields["grpc-timeout"][:-1]) < 90_000_000
    second.answer(b"hello")
    assert (client.finish(reply).status, reply.body) == (0, HELLO)


@pytest.mark.parametrize("why_not", ["route", "head", "100", "-1", "soon"])
def test_unavailable_is_passed_on(scene: Scene, why_not: str) -> None:
    client = scene.begin(route={"retry_non_idempotent": why_not != "route"})
    reply, call = client.call(HELLO), scene.origin.next_call()
    call.read()
    if why_not == "head":
        call.head().end(("grpc-status", "14"))
    else:
        call.trailers_only(14, *([] if why_not == "route" else [("grpc-retry-pushback-ms", why_not)]))
    assert (client.finish(reply).status, len(scene.origin.calls)) == (14, 1)


def test_an_error_of_a_hedged_copy_does_not_win(scene: Scene) -> None:
    client = scene.begin(route={"retry_non_idempotent": True}, pool={"hedge": "20ms"})
    reply = client.call(HELLO)
    first, copy = scene.origin.next_call(), scene.origin.next_call()
    copy.trailers_only(14)
    copy.connection.ping()
    first.answer(b"hello")
    assert client.finish(reply).status == 0
    assert scene.lines(1)[0]["grpc_status"] == 0


@pytest.mark.parametrize("in_trailers", [False, True])
def test_the_operator_sees_the_status(scene: Scene, in_trailers: bool) -> None:
    name = f"seen-{in_trailers}"
    client = scene.begin(route={"name": name, "access_log": {"skip": {"status": "2xx"}}})
    for status in (0, 13):
        reply, call = client.call(HELLO, ("x-request-id", f"{name}-{status}")), scene.origin.next_call()
        if in_trailers:
            call.head()
            client.wait(lambda reply=reply: reply.heads)
            call.end(("grpc-status", str(status)))
        else:
            call.trailers_only(status)
        assert client.finish(reply).status == status
    assert [(line["status"], line["grpc_status"]) for line in scene.lines(1)] == [(200, 13)]
    counted = [
        ("balancer_grpc_calls_total", {"grpc_code": "OK"}),
        ("balancer_grpc_calls_total", {"grpc_code": "INTERNAL"}),
        ("balancer_requests_total", {"code": "5xx"}),
        ("balancer_failed_requests_total", {}),
    ]
    admin = scene.daemon.admin
    assert eventually(lambda: all(scrape(admin, family, route=name, **labels) == 1 for family, labels in counted))
    assert eventually(lambda: "got INTERNAL of gRPC, which counts as 500" in scene.run(why.command, f"{name}-13"))


def test_the_deadline_ends_a_stream_without_a_failure(scene: Scene) -> None:
    scene.origin.script = Call.head
    for attempt, seconds in enumerate((1, 4, 16), 1):  # on a busy machine, the head can be too late
        route = f"renewed-{attempt}"
        client = scene.begin(route={"name": route})
        reply = client.finish(client.call(HELLO, ("grpc-timeout", f"{seconds}S")))
        line = scene.lines(attempt)[-1]
        if len(reply.heads) == 2:
            break
    assert (reply.status, line["reason"]) == (4, "deadline_in_response")
    assert eventually(lambda: scene.origin.calls[-1].reset_code == 8)
    assert eventually(lambda: scrape(scene.daemon.admin, "balancer_grpc_calls_total", route=route) == 1)
    assert scrape(scene.daemon.admin, "balancer_failed_requests_total", route=route) == 0


def test_a_drain_can_end_streams(scene: Scene) -> None:
    client = scene.begin(pool={"backends": [{"name": "drained", "address": scene.origin.address}]})
    reply = client.call(HELLO)
    scene.origin.next_call().head().send(message(bytes(100_000)))
    client.wait(lambda: len(reply.body) > 100_000)
    assert "drains" in scene.run(drain.command, "p", "drained", "--end-tunnels")
    assert client.finish(reply).status == 14
    assert reply.heads[-1]["grpc-message"].endswith("(drained)")


def test_the_streams_of_a_removed_backend_are_shown_and_can_be_ended(scene: Scene) -> None:
    client = scene.begin(pool={"backends": [{"name": "old", "address": scene.origin.address}]})
    reply = client.call(HELLO)
    scene.origin.next_call().head().send(HELLO)
    client.wait(lambda: reply.body)
    scene.configuration["pools"]["p"]["backends"] = []
    scene.daemon.write(scene.configuration)
    by_request(scene.daemon)
    assert "old: draining since" in scene.run(show_status)
    waited = scene.run(drain.command, "--all-pools", "old", "--wait", "--timeout", "0")
    assert "not empty after 0 s: 1 in flight" in waited
    ended = scene.run(drain.command, "p", "old", "--end-tunnels", "--wait", "--timeout", str(PATIENCE))
    assert "nothing is in flight any more" in ended
    assert client.finish(reply).status == 14
    assert "old: draining" not in scene.run(show_status)
