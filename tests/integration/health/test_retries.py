"""Which requests get another attempt at another backend, what the attempt contains, and the limits for attempts."""

import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.scripted import Message, Origin, Scene, Talk, ok, request


@pytest.fixture(scope="module")
def bad() -> Iterator[Origin]:
    with Origin() as origin:
        yield origin


@pytest.fixture(scope="module")
def good() -> Iterator[Origin]:
    with Origin() as origin:
        yield origin


@pytest.fixture(scope="module")
def worse() -> Iterator[list[Origin]]:
    """Eight backends that reset all connections."""
    with ExitStack() as stack:
        origins = [stack.enter_context(Origin()) for _ in range(8)]
        for origin in origins:
            origin.fallback = reset
        yield origins


@pytest.fixture(scope="module")
def all_refusing() -> Iterator[list[int]]:
    """Eight ports that refuse connections."""
    with ExitStack() as stack:
        ports: list[int] = []
        for _ in range(8):
            holder = stack.enter_context(socket.socket())
            holder.bind(("127.0.0.1", 0))
            ports.append(holder.getsockname()[1])
        yield ports


def _scene(pools: dict[str, dict[str, object]], folder: Path) -> Scene:
    routes = [
        {"name": name, "match": {"path_prefix": f"/{name}"}, "pool": name, "retry_non_idempotent": name == "again"}
        for name in pools
    ]
    listeners = {"plain": {"bind": "127.0.0.1:0"}, "h2": {"bind": "127.0.0.1:0", "http2": True}}
    return Scene({"listeners": listeners, "routes": routes, "pools": pools}, folder)


@pytest.fixture(scope="module")
def scene(
    bad: Origin,
    good: Origin,
    worse: list[Origin],
    all_refusing: list[int],
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Scene]:
    refusing = all_refusing[0]

    # Because of the weights, all requests go to `bad` first. After the failure, only `good` is left.
    def pool(first: int, **more: object) -> dict[str, object]:
        backends = [
            {"name": "bad", "address": f"127.0.0.1:{first}", "weight": 65535},
            {"name": "good", "address": f"127.0.0.1:{good.port}", "weight": 1},
        ]
        return {"strategy": "weighted", "backends": backends, "keepalive": {"idle": "300ms"}, "retry": {}, **more}

    def dead(count: int) -> dict[str, object]:
        """The settings of a pool: `count` ports that refuse connections, and then `good`. Its retry budget is nearly
        empty.
        """
        refused = [{"address": f"127.0.0.1:{port}", "weight": 65535} for port in all_refusing[:count]]
        members = [*refused, {"name": "good", "address": f"127.0.0.1:{good.port}", "weight": 1}]
        return pool(refusing, backends=members, retry={"budget": "1%", "budget_min": 1})

    every = ["connect_failure", "reset", "timeout", 503]
    eight = [{"address": f"127.0.0.1:{origin.port}", "weight": 65535} for origin in worse]
    eight.append({"address": f"127.0.0.1:{good.port}", "weight": 1})
    four = eight[4:]
    pools = {
        "refused": pool(refusing),
        "web": pool(bad.port, retry={"when": every}),
        "sized": pool(bad.port) | {"buffer_requests": "off"},
        "again": pool(bad.port, retry={"when": every}),
        "usual": {
            **pool(bad.port, outlier_detection={}, strategy="round_robin"),
            "backends": [f"127.0.0.1:{origin.port}" for origin in (bad, good)],
        },
        "only": {**pool(bad.port, retry={"attempts": 3}), "backends": [f"127.0.0.1:{bad.port}"]},
        "words": pool(bad.port, retry={"when": ["connect_failure"]}),
        "off": pool(bad.port, retry="off"),
        "poor": {
            **pool(bad.port, retry={"when": every, "budget": "1%", "budget_min": "off"}, outlier_detection="off"),
            "backends": [f"127.0.0.1:{origin.port}" for origin in worse[:2]],
        },
        "rich": pool(bad.port, retry={"budget": "1%", "budget_min": "off"}, outlier_detection="off"),
        "four": {**pool(bad.port), "backends": four},
        "dropped": {**pool(bad.port), "backends": four},
        "five": {**pool(bad.port, retry={"attempts": 5}), "backends": four},
        "eight": {**pool(bad.port), "backends": eight},
        "twice": {**pool(bad.port, retry={"attempts": 2}), "backends": four},
        "named": pool(bad.port, retry={"when": every}, host="backend"),
        "warm": pool(refusing, keepalive={"idle": "20s"}),
        "dead": dead(3),
        "deader": dead(8),
        "once": pool(refusing, retry={"attempts": 1}),
    }
    scene = _scene(pools, tmp_path_factory.mktemp("retries"))
    yield scene
    try:
        scene.assert_at_rest(keeps_idle=True)
    finally:
        scene.close()


def reset(talk: Talk, _: Message) -> bool:
    talk.reset()
    return False


def busy(talk: Talk, _: Message) -> bool:
    return bool(talk.send(ok(b"busy", status="503 Service Unavailable")))


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_a_refused_connection_is_retried_for_every_method(scene: Scene, good: Origin, method: str) -> None:
    path = f"/refused/{method}"
    body = b"abc" if method == "POST" else b""
    assert scene.ask("plain", path, method=method, body=body).status == 200
    (seen,) = good.seen(path)
    assert (seen.body, seen.field("x-balancer-attempt")) == (body, "2")
    scene.logged(target=path, attempts=2, status=200, backend="good", reason="ok")
    assert scene.metric("balancer_retries_total", pool="refused", reason="connect_failed") >= 1


@pytest.mark.parametrize(
    ("method", "body", "retried"),
    [("GET", b"", True), ("HEAD", b"", True), ("PUT", b"abc", True), ("DELETE", b"", True), ("POST", b"abc", False)],
)
def test_a_reset_is_retried_only_if_the_request_is_safe_to_repeat(
    scene: Scene, bad: Origin, good: Origin, method: str, body: bytes, retried: bool
) -> None:
    path = f"/web/reset-{method}"
    bad.on(path, reset)
    assert scene.ask("plain", path, method=method, body=body).status == (200 if retried else 502)
    assert len(bad.seen(path)) == 1
    assert [message.body for message in good.seen(path)] == [body] * retried


@pytest.mark.parametrize(
    ("pool", "method", "status"), [("web", "GET", 200), ("web", "POST", 503), ("again", "POST", 200)]
)
def test_a_listed_status_is_retried_if_this_is_safe_or_configured(
    scene: Scene, bad: Origin, good: Origin, pool: str, method: str, status: int
) -> None:
    path = f"/{pool}/busy-{method}"
    bad.on(path, busy)
    answer = scene.ask("plain", path, method=method, body=b"abc" if method == "POST" else b"")
    assert answer.status == status
    assert len(good.seen(path)) == (status == 200)
    scene.logged(target=path, attempts=2 if status == 200 else 1, status=status)


@pytest.mark.parametrize(
    ("name", "answer", "status"),
    [
        ("204", b"HTTP/1.1 204 No Content\r\nContent-Length: 7\r\n\r\ndeleted", 204),
        ("204-close", b"HTTP/1.1 204 No Content\r\nConnection: close\r\nContent-Length: 7\r\n\r\ndeleted", 204),
        ("204-chunks", b"HTTP/1.1 204 No Content\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n", 204),
        ("205", b"HTTP/1.1 205 Reset Content\r\nContent-Length: 7\r\n\r\ndeleted", 205),
        ("304", b"HTTP/1.1 304 Not Modified\r\nContent-Length: 7\r\n\r\ndeleted", 304),
        ("chunks", b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nx\r\n", 200),
        ("two-lengths", b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 3\r\n\r\nok", 502),
        ("length-and-chunks", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\nTransfer-Encoding: chunked\r\n\r\n", 502),
        ("bad-field", b"HTTP/1.1 404 Not Found\r\nA field: x\r\n\r\n", 502),
        ("bare-lf", b"HTTP/1.1 200 OK\nContent-Length: x\n\n", 502),
        ("unasked-101", b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n", 502),
    ],
)
def test_a_request_with_a_malformed_response_is_not_repeated(
    scene: Scene, bad: Origin, good: Origin, name: str, answer: bytes, status: int
) -> None:
    path = f"/web/done-{name}"
    bad.on(path, lambda talk, _: bool(talk.send(answer)) and talk.more())
    with scene.connect("plain") as client:
        client.send(request(path, method="DELETE"))
        assert client.head().status == status
    assert (len(bad.seen(path)), len(good.seen(path))) == (1, 0)


def test_invalid_responses_and_listed_statuses_are_retried_elsewhere(scene: Scene, bad: Origin, good: Origin) -> None:
    for name, answer in (("no-http", b"hello\r\n\r\n"), ("listed", b"HTTP/1.1 503 Busy\r\nA field: x\r\n\r\n")):
        bad.on(f"/web/{name}", lambda talk, _, answer=answer: bool(talk.send(answer)) and False)  # type: ignore[misc]
        assert scene.ask("plain", f"/web/{name}").status == 200
        assert len(good.seen(f"/web/{name}")) == 1


@pytest.mark.parametrize("framing", ["length", "chunked"])
def test_a_discarded_response_does_not_affect_later_requests(scene: Scene, bad: Origin, framing: str) -> None:
    path = f"/web/large-{framing}"
    head = b"HTTP/1.1 503 Busy\r\n"

    def script(talk: Talk, _: Message) -> bool:
        if framing == "length":
            talk.send(head + b"Content-Length: 500000\r\n\r\n" + b"x" * 1000)
        else:
            talk.send(head + b"Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n")
        return bool(talk.more()) and False

    bad.on(path, script)
    with scene.connect("plain") as client:
        for _ in range(2):
            assert client.send(request(path)).response().status == 200


def test_the_client_gets_the_response_of_the_last_attempt(scene: Scene, bad: Origin, good: Origin) -> None:
    bad.on("/web/both", busy)
    good.on("/web/both", busy)
    answer = scene.ask("plain", "/web/both")
    assert (answer.status, answer.body) == (503, b"busy")
    assert (len(bad.seen("/web/both")), len(good.seen("/web/both"))) == (1, 1)


def test_the_only_backend_is_tried_again(scene: Scene, bad: Origin) -> None:
    tries: list[int] = []

    def third(talk: Talk, _: Message) -> bool:
        tries.append(1)
        return bool(talk.send(ok())) if len(tries) == 3 else reset(talk, _)

    bad.on("/only/third", third)
    assert scene.ask("plain", "/only/third").status == 200
    assert [message.field("x-balancer-attempt") for message in bad.seen("/only/third")] == ["", "2", "3"]


def test_an_error_status_that_is_not_listed_reaches_the_client(scene: Scene, bad: Origin, good: Origin) -> None:
    bad.on("/usual/page", lambda talk, _: bool(talk.send(ok(status="500 Internal Server Error"))))
    statuses = [scene.ask("plain", "/usual/page").status for _ in range(6)]
    assert sorted(statuses) == [200] * 3 + [500] * 3


def test_failures_that_are_not_listed_are_not_retried(scene: Scene, bad: Origin, good: Origin) -> None:
    bad.on("/words/reset", reset)
    assert scene.ask("plain", "/words/reset").status == 502
    bad.on("/off/reset", reset)
    assert scene.ask("plain", "/off/reset").status == 502
    assert not good.seen("/words/reset")
    assert not good.seen("/off/reset")


def put(scene: Scene, path: str, body: bytes, form: str) -> int:
    """Return the status. The head is large, and the chunks are many, so that neither may count as body."""
    padding = "x" * 4000
    if form.startswith("http2"):
        length = [("content-length", str(len(body)))] if form == "http2" else []
        with Http2Client.connect(scene.daemon.address("h2")) as client:
            stream = client.begin(path, ("x-padding", padding), *length, method="PUT", end=False)
            client.send(stream, body, end=True)
            return client.answer(stream).status
    if form == "length":
        return scene.ask("plain", path, f"X-Padding: {padding}", method="PUT", body=body).status
    pieces = [body[at : at + 1000] for at in range(0, len(body), 1000)]
    chunks = b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in [*pieces, b""])
    with scene.connect("plain") as talk:
        talk.send(request(path, f"X-Padding: {padding}", "Transfer-Encoding: chunked", method="PUT") + chunks)
        return talk.response().status


@pytest.mark.parametrize("form", ["length", "chunks", "http2", "http2-no-length"])
@pytest.mark.parametrize(("size", "status"), [(64 * 1024, 200), (64 * 1024 + 1, 502)])
def test_a_retry_sends_the_body_again_unless_it_was_too_large_to_be_kept(
    scene: Scene, bad: Origin, good: Origin, size: int, status: int, form: str
) -> None:
    path = f"/sized/put-{form}-{size}"
    bad.on(path, reset)
    body = (bytes(range(256)) * 257)[:size]
    assert put(scene, path, body, form) == status
    assert [message.body for message in bad.seen(path)][:1] == [body]
    assert [message.body for message in good.seen(path)] == [body] * (status == 200)


def test_a_retry_sends_the_whole_body_although_a_part_arrives_later(scene: Scene, bad: Origin, good: Origin) -> None:
    begun = threading.Event()

    def script(talk: Talk, _: Message) -> bool:
        talk.exactly(5)
        begun.set()
        return reset(talk, _)

    bad.on("/web/slow-put", script, head_only=True)
    with scene.connect("plain") as client:
        client.send(request("/web/slow-put", "Content-Length: 10", method="PUT"))
        client.send(b"01234")
        assert begun.wait(10)
        client.send(b"56789")
        assert client.response().status == 200
    assert [message.body for message in good.seen("/web/slow-put")] == [b"0123456789"]


def test_clients_cannot_forge_the_header_field_with_the_attempt_number(scene: Scene, bad: Origin, good: Origin) -> None:
    bad.on("/web/word", reset)
    assert scene.ask("plain", "/web/word", "x-balancer-attempt: 9").status == 200
    assert good.seen("/web/word")[0].all("x-balancer-attempt") == ["2"]


def test_each_backend_gets_its_own_host(scene: Scene, bad: Origin, good: Origin) -> None:
    bad.on("/named/host", reset)
    assert scene.ask("plain", "/named/host").status == 200
    hosts = [message.all("host") for origin in (bad, good) for message in origin.seen("/named/host")]
    assert hosts == [[f"127.0.0.1:{bad.port}"], [f"127.0.0.1:{good.port}"]]


def test_a_repeatable_request_is_sent_again_if_its_connection_was_stale(scene: Scene, bad: Origin) -> None:
    seen: set[int] = set()

    def script(talk: Talk, message: Message) -> bool:
        if talk.number in seen:
            return reset(talk, message)
        seen.add(talk.number)
        return bool(talk.send(ok()))

    bad.on("/again/stale", script)
    with scene.connect("plain") as client:
        for _ in range(3):
            assert client.send(request("/again/stale", method="POST", body=b"abc")).response().status == 200
    assert scene.metric("balancer_stale_connections_total", pool="again") >= 1


def test_retries_at_backends_that_also_fail_end_when_the_retry_budget_is_empty(
    scene: Scene, worse: list[Origin]
) -> None:
    assert {scene.ask("plain", "/poor/reset").status for _ in range(30)} == {502}
    sent = sum(len(origin.seen("/poor/reset")) for origin in worse)
    assert sent <= 32, "only the first retry found a backend that had not failed yet"


def test_retries_at_a_backend_that_works_need_no_budget(scene: Scene, bad: Origin, good: Origin) -> None:
    bad.on("/rich/reset", reset)
    assert {scene.ask("plain", "/rich/reset").status for _ in range(30)} == {200}
    assert len(bad.seen("/rich/reset")) == len(good.seen("/rich/reset")) == 30


def test_a_request_is_retried_at_each_backend_until_one_works(scene: Scene, worse: list[Origin]) -> None:
    for origin in worse:
        origin.on("/four/busy", busy)
    assert scene.ask("plain", "/four/busy").status == 200
    assert [len(origin.seen("/four/busy")) for origin in worse[4:]] == [1, 1, 1, 1]


@pytest.mark.parametrize(("pool", "status", "drops"), [("dropped", 502, 2), ("five", 200, 4)])
def test_two_drops_end_a_request_unless_more_attempts_are_configured(
    scene: Scene, worse: list[Origin], pool: str, status: int, drops: int
) -> None:
    assert scene.ask("plain", f"/{pool}/reset").status == status
    assert sum(len(origin.seen(f"/{pool}/reset")) for origin in worse) == drops


def test_a_request_has_no_more_attempts_than_its_limit(scene: Scene, worse: list[Origin]) -> None:
    for origin in worse:
        origin.on("/twice/busy", busy)
    assert scene.ask("plain", "/twice/busy").status == 503
    assert sum(len(origin.seen("/twice/busy")) for origin in worse) == 2


def test_an_upload_continues_if_the_retry_uses_an_idle_connection(scene: Scene, good: Origin) -> None:
    """The balancer stops reading from the client while it tries to connect to the first backend."""
    body = bytes(range(256)) * 16384
    assert scene.ask("plain", "/warm/get").status == 200
    with scene.connect("plain") as client:
        client.send(request("/warm/up", f"Content-Length: {len(body)}", method="POST") + body[:100])
        client.send(body[100:])
        assert client.response().status == 200
    (seen,) = good.seen("/warm/up")
    assert seen.body == body
    assert seen.connection == good.seen("/warm/get")[0].connection, "it was an idle connection"


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_refused_connections_use_up_neither_attempts_nor_the_retry_budget(
    scene: Scene, good: Origin, method: str
) -> None:
    """Three of four backends refuse connections, so they get no request. Each request must succeed at the last one."""
    path = f"/dead/{method}"
    body = b"abc" if method == "POST" else b""
    statuses = [scene.ask("plain", path, method=method, body=body).status for _ in range(40)]
    assert statuses == [200] * 40
    assert len(good.seen(path)) == 40
    if method == "GET":  # this test comes first, so the worker does not know yet which backends are dead
        scene.logged(target=path, attempts=4, status=200)


def test_a_request_tries_a_limited_number_of_backends(scene: Scene, worse: list[Origin]) -> None:
    for origin in worse:
        origin.on("/eight/busy", busy)
    assert scene.ask("plain", "/eight/busy").status == 503
    assert scene.logged(target="/eight/busy")["attempts"] == 7, "seven backends"


def test_refused_connections_do_not_count_while_an_untried_backend_is_left(scene: Scene) -> None:
    assert scene.ask("plain", "/deader/x").status == 200
    assert scene.logged(target="/deader/x")["attempts"] == 9


def test_a_limit_of_one_attempt_allows_no_retry(scene: Scene) -> None:
    assert scene.ask("plain", "/once/x").status == 502
    assert scene.logged(target="/once/x")["attempts"] == 1
