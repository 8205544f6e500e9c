"""gRPC-Web through a real daemon, to a backend that the tests steer step by step."""

import socket
import threading
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import ExitStack
from typing import NamedTuple

import pytest

from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.scripted import CutError, Origin, Scene, Talk, ok, request
from tests.support.origins.http2_origin import GRPC, Http2Origin, echo, message

pytestmark = pytest.mark.ci

BINARY, TEXT = "application/grpc-web+proto", "application/grpc-web-text"
HELLO = message(b"hello")
SUCCESS = ("grpc-status", "0")
LAST = b"\x80\0\0\0\x10grpc-status: 0\r\n"
PAGE = "https://app.example"
REFUSED_STREAM = 7
both_forms = pytest.mark.parametrize("kind", [BINARY, TEXT])


class Stage(NamedTuple):
    scene: Scene
    grpc: Http2Origin
    web: Origin  # speaks gRPC-Web itself

    def call(self, kind: str, *fields: str, path: str = "/a.B/C", content: bytes = HELLO) -> Talk:
        sent = request(path, f"Content-Type: {kind}", *fields, method="POST", body=encoded(kind, content))
        return self.scene.connect("web").send(sent)

    def begin_upload(self, kind: str) -> Talk:
        head = request("/a.B/C", f"Content-Type: {kind}", "Transfer-Encoding: chunked", method="POST")
        return self.scene.connect("web").send(head)


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    with ExitStack() as stack:
        grpc, web = stack.enter_context(Http2Origin()), stack.enter_context(Origin())
        refusing = stack.enter_context(socket.socket())
        refusing.bind(("127.0.0.1", 0))
        down = [f"127.0.0.1:{refusing.getsockname()[1]}"]
        pools = {
            "grpc": {"protocol": "http2", "backends": [grpc.address]},
            "web": {"backends": [f"127.0.0.1:{web.port}"]},
            "down": {"protocol": "http2", "backends": down, "retry": {"wait": "off"}},
            "web-down": {"backends": down, "retry": {"wait": "off"}},
        }
        routes = [{"name": name, "match": {"path": f"/{name}"}, "pool": name} for name in pools]
        routes += [
            {"name": "to-web", "match": {"path": "/to-web"}, "pool": "down", "fallback": "web"},
            {"name": "to-grpc", "match": {"path": "/to-grpc"}, "pool": "web-down", "fallback": "grpc"},
            {"name": "all", "pool": "grpc"},
        ]
        listener = {"bind": "127.0.0.1:0", "http2": "on", "cors": PAGE}
        configuration = {"listeners": {"web": listener}, "routes": routes, "pools": pools}
        scene = Scene({"workers": 1, **configuration}, tmp_path_factory.mktemp("grpc_web"))
        stack.callback(scene.close)
        yield Stage(scene, grpc, web)
        assert "Traceback" not in scene.daemon.stderr


def encoded(kind: str, content: bytes) -> bytes:
    return b64encode(content) if kind == TEXT else content


def decoded(kind: str, body: bytes) -> bytes:
    if kind != TEXT:
        return body
    return b"".join(b64decode(body[at : at + 4], validate=True) for at in range(0, len(body), 4))


def chunk(content: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(content), content)


def next_chunk(client: Talk) -> bytes:
    return client.exactly(int(client.until(b"\r\n"), 16) + 2)[:-2]


# What users of other proxies have reported.


@both_forms
def test_traefik_9697_the_old_content_length_is_removed(stage: Stage, kind: str) -> None:
    with stage.call(kind) as client:
        call = stage.grpc.next_call()
        assert call.read() == HELLO
        assert "content-length" not in call.fields
        call.head(GRPC, ("content-length", str(len(HELLO)))).send(HELLO).end(SUCCESS)
        assert decoded(kind, client.response().body) == HELLO + LAST


@pytest.mark.parametrize(("kind", "translated"), [(BINARY, "application/grpc+proto"), (TEXT, "application/grpc")])
def test_traefik_10110_the_backend_gets_te_trailers(stage: Stage, kind: str, translated: str) -> None:
    with stage.call(kind) as client:
        call = stage.grpc.next_call()
        assert (call.fields["te"], call.fields["content-type"]) == ("trailers", translated)
        call.head(("content-type", translated)).end(SUCCESS)
        assert client.response().field("content-type") == kind


@both_forms
def test_traefik_13842_trailers_only_gets_no_message(stage: Stage, kind: str) -> None:
    with stage.call(kind, f"Origin: {PAGE}") as client:
        stage.grpc.next_call().trailers_only(5, ("grpc-message", "unknown"))
        response = client.response()
    assert (response.status, response.body) == (200, b"")
    assert (response.field("grpc-status"), response.field("grpc-message")) == ("5", "unknown")
    assert response.field("content-type") == kind.removesuffix("+proto")
    assert response.field("access-control-expose-headers").startswith("grpc-status, grpc-message")


# Streams.


@both_forms
def test_the_head_and_each_message_pass_at_once(stage: Stage, kind: str) -> None:
    with stage.call(kind, path=f"/stream/{len(kind)}") as client:
        call = stage.grpc.next_call().head()
        assert client.head().status == 200
        for content in (b"a", b"bb", b"ccc"):
            call.send(message(content))
            assert decoded(kind, next_chunk(client)) == message(content)
        call.end(("grpc-status", "9"), ("x-a", "1"))
        assert decoded(kind, client.chunks()) == b"\x80\0\0\0\x18grpc-status: 9\r\nx-a: 1\r\n"
    assert stage.scene.logged(target=f"/stream/{len(kind)}")["grpc_status"] == 9


@both_forms
def test_large_messages_pass_over_http2_without_trailers(stage: Stage, kind: str) -> None:
    large = message(bytes(range(256)) * 1200)
    client = Http2Client.connect(stage.scene.daemon.address("web"), None)
    with client.sock:
        number = client.begin("/a.B/C", ("content-type", kind), ("te", "trailers"), method="POST", end=False)
        client.send(number, encoded(kind, large), end=True)
        call = stage.grpc.next_call()
        assert call.read() == large
        threading.Thread(target=echo, args=(call,), daemon=True).start()  # it waits while the client does not read
        answer = client.answer(number)
    assert (decoded(kind, answer.body), answer.trailers, answer.complete) == (large + LAST, [], True)


def test_text_may_arrive_in_any_parts_with_padding_in_the_middle(stage: Stage) -> None:
    text = b64encode(HELLO) * 2
    with stage.begin_upload(TEXT) as client:
        client.send(chunk(text[:5]))
        call = stage.grpc.next_call()
        call.wait(lambda: call.body == HELLO[:3])
        client.send(chunk(text[5:]) + chunk(b""))
        assert call.read() == HELLO * 2
        call.answer()
        assert client.response().field("content-type") == TEXT


def test_a_client_that_leaves_cancels_the_call(stage: Stage) -> None:
    with stage.call(TEXT) as client:
        call = stage.grpc.next_call().head()
        client.head()
        client.reset()
    call.wait(lambda: call.reset_code is not None)


# Errors.


@pytest.mark.parametrize("body", [HELLO, b"YWJjZ"])
def test_invalid_base64_gets_a_status_with_the_cause(stage: Stage, body: bytes) -> None:
    response = stage.scene.ask("web", "/a.B/C", f"Content-Type: {TEXT}", method="POST", body=body)
    assert (response.status, response.field("grpc-status")) == (200, "13")
    assert "is not valid base64" in response.field("grpc-message")


def test_invalid_base64_later_in_the_body_cancels_the_call(stage: Stage) -> None:
    with stage.begin_upload(TEXT) as client:
        client.send(chunk(b"AAAA"))
        call = stage.grpc.next_call()
        call.wait(lambda: call.body)  # the reset would drop content that has not left yet
        client.send(chunk(b"!!!!") + chunk(b"AAAA") + chunk(b""))
        assert "is not valid base64" in client.response().field("grpc-message")
    call.wait(lambda: call.reset_code is not None)
    assert (call.body, call.ended) == (bytes(3), False)


@both_forms
def test_our_error_before_the_head_is_trailers_only_and_exposed(stage: Stage, kind: str) -> None:
    with stage.call(kind, f"Origin: {PAGE}", path="/down") as client:
        response = client.response()
    assert (response.status, response.field("grpc-status"), response.body) == (200, "14", b"")
    assert (response.field("content-type"), response.field("access-control-allow-origin")) == (kind, PAGE)
    assert response.field("access-control-expose-headers").startswith("grpc-status, grpc-message")


@both_forms
def test_our_error_between_messages_is_the_last_message(stage: Stage, kind: str) -> None:
    with stage.call(kind) as client:
        call = stage.grpc.next_call().head().send(HELLO)
        client.head()
        assert decoded(kind, next_chunk(client)) == HELLO
        call.connection.close()
        last = decoded(kind, client.chunks())
    assert last[:5] == b"\x80" + (len(last) - 5).to_bytes(4, "big")
    assert last[5:].startswith(b"grpc-status: 14\r\ngrpc-message: balancer: ")


@pytest.mark.parametrize("how", ["close", "trailers"])
def test_an_end_inside_a_message_resets_the_response(stage: Stage, how: str) -> None:
    with stage.call(BINARY, path=f"/cut/{how}") as client:
        call = stage.grpc.next_call().head().send(HELLO[:-1])
        client.head()
        assert next_chunk(client) == HELLO[:-1]
        if how == "close":
            call.connection.close()
        else:
            call.end(SUCCESS)
        with pytest.raises(CutError):
            client.chunks()
    line = stage.scene.logged(target=f"/cut/{how}")
    assert (line["reason"], line["grpc_status"]) == ("upstream_truncated", 14)


def test_a_response_without_a_status_is_no_success(stage: Stage) -> None:
    with stage.call(BINARY) as client:
        stage.grpc.next_call().head().send(HELLO).end()
        assert client.response().body[len(HELLO) + 5 :].startswith(b"grpc-status: 2\r\n")


def test_a_response_that_is_not_grpc_passes_unchanged(stage: Stage) -> None:
    with stage.call(TEXT) as client:
        stage.grpc.next_call().head(("content-type", "text/plain"), status=404).send(b"not here").end()
        response = client.response()
    assert (response.status, response.field("content-type"), response.body) == (404, "text/plain", b"not here")


# Each attempt gets the form that its pool speaks.


def test_a_refused_call_is_translated_again(stage: Stage) -> None:
    with stage.call(TEXT) as client:
        stage.grpc.next_call().reset(REFUSED_STREAM)
        call = stage.grpc.next_call()
        assert call.read() == HELLO
        call.answer(b"hello")
        assert decoded(TEXT, client.response().body) == HELLO + LAST


@pytest.mark.parametrize("path", ["/web", "/to-web"])
def test_a_pool_with_http1_gets_grpc_web_unchanged(stage: Stage, path: str) -> None:
    body = b64encode(HELLO + LAST)
    stage.web.on(path, lambda talk, _: bool(talk.send(ok(body, f"Content-Type: {TEXT}"))))
    with stage.call(TEXT, path=path) as client:
        assert client.response().body == body
    (seen,) = stage.web.seen(path)
    assert (seen.field("content-type"), seen.field("te"), seen.body) == (TEXT, "", b64encode(HELLO))


def test_a_fallback_pool_with_http2_gets_grpc(stage: Stage) -> None:
    with stage.call(TEXT, path="/to-grpc") as client:
        call = stage.grpc.next_call()
        assert call.read() == HELLO
        call.answer(b"hello")
        assert decoded(TEXT, client.response().body) == HELLO + LAST
