"""`balancer why` and traces with a real daemon: two workers, both versions of HTTP, reloads, an upgrade and a stop."""

import json
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from balancer.cli import why
from balancer.telemetry.metrics import QUEUED
from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.reloads import ConfigFile, by_request
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, Talk, eventually, ok, request
from tests.support.daemons.upgrades import upgrade

TRACE, PARENT = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
TRACEPARENT = f"traceparent: 00-{TRACE}-{PARENT}-01"


def answer(status: str, body: bytes = b"") -> Any:
    return lambda talk, _: bool(talk.send(ok(body, status=status)))


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    with Origin() as made:
        made.on("/broken", answer("500 Broken"))
        made.on("/reset", lambda talk, _: talk.reset())
        yield made


@pytest.fixture(scope="module")
def collector() -> Iterator[Origin]:
    with Origin() as made:
        made.on("/v1/traces", answer("200 OK", b"{}"))
        yield made


def configuration(origin: Origin, collector: Origin, refusing: int) -> dict[str, Any]:
    good, dead = f"127.0.0.1:{origin.port}", f"127.0.0.1:{refusing}"
    # Because of the weights, a worker's first request goes to the dead backend.
    both = [{"name": "dead", "address": dead, "weight": 65535}, {"name": "good", "address": good, "weight": 1}]
    return {
        "workers": 2,
        "tracing": {
            "collector": f"http://127.0.0.1:{collector.port}",
            "sample": "0%",
            "follow_clients": True,
            "headers": {"Authorization": "Bearer abc"},
        },
        "listeners": {
            "web": {"bind": "127.0.0.1:0", "http2": True, "limits": {"max_requests_per_connection": 10**9}},
            "tcp": {"bind": "127.0.0.1:0", "tcp": {"pool": "database"}},
        },
        "routes": [
            {"name": "shaky", "match": {"path": "/shaky"}, "pool": "both"},
            {"name": "dead", "match": {"path": "/dead"}, "pool": "dead"},
            {"name": "saved", "match": {"path": "/saved"}, "pool": "dead", "fallback": "good"},
            {"name": "narrow", "match": {"path_prefix": "/narrow"}, "pool": "narrow"},
            {"name": "guarded", "match": {"path": "/guarded"}, "pool": "good", "forward_auth": "good"},
            {"name": "rest", "pool": "good"},
        ],
        "pools": {
            "both": {"strategy": "weighted", "backends": both, "retry": {}},
            "dead": {"backends": [dead], "retry": {"wait": "off"}},
            "database": {"backends": [dead]},
            "good": {"backends": [good], "retry": {}},
            "narrow": {"backends": [{"address": good, "max_connections": 1}], "queue_timeout": "60s"},
        },
    }


@pytest.fixture(scope="module")
def scene(
    origin: Origin, collector: Origin, refusing: int, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Scene]:
    made = Scene(configuration(origin, collector, refusing), tmp_path_factory.mktemp("why"))
    with made.daemon:
        yield made
        assert "Traceback" not in made.daemon.stderr


def run_why(daemon: Daemon, *arguments: str) -> Result:
    return CliRunner().invoke(why.command, ["--admin", daemon.admin, *arguments])


def life(daemon: Daemon, request_id: str) -> str:
    """Return what `balancer why` prints. On a busy machine, the record may need some time."""
    assert eventually(lambda: run_why(daemon, request_id).exit_code == 0), run_why(daemon, request_id).output
    return run_why(daemon, request_id).output


def spans(collector: Origin, trace: str, path: str = "/v1/traces") -> list[dict[str, Any]]:
    batches = (json.loads(each.body)["resourceSpans"][0]["scopeSpans"][0] for each in collector.seen(path))
    return [span for batch in batches for span in batch["spans"] if span["traceId"] == trace]


def test_a_repeated_request_has_the_same_attempts_in_why_and_in_its_trace(
    scene: Scene, origin: Origin, collector: Origin
) -> None:
    assert scene.ask("web", "/shaky?token=secret", TRACEPARENT, "tracestate: a=b").status == 200
    [seen] = origin.seen("/shaky")
    text = life(scene.daemon, seen.field("x-request-id"))
    for words in (
        "GET http://a/shaky from 127.0.0.1 (HTTP/1.1)\nlistener web, route shaky, pool both\n",
        f"trace {TRACE}",
        "attempt 1 at dead (127.0.0.1:",
        "connect_failed after ",
        "repeated: nothing was sent to the backend",
        "attempt 2 at good (127.0.0.1:",
        "the client got 200",
    ):
        assert words in text
    assert life(scene.daemon, TRACE) == text
    assert eventually(lambda: spans(collector, TRACE))
    server, first, second = spans(collector, TRACE)
    assert [each["parentSpanId"] for each in (server, first, second)] == [PARENT, server["spanId"], server["spanId"]]
    assert (seen.field("traceparent"), seen.field("tracestate")) == (f"00-{TRACE}-{second['spanId']}-01", "a=b")
    assert [each["status"].get("code") for each in (server, first, second)] == [None, 2, None]
    [sent] = collector.seen("/v1/traces")
    assert (sent.field("authorization"), sent.field("content-type")) == ("Bearer abc", "application/json")
    assert "secret" not in text + sent.body.decode()


def test_the_why_command_finds_all_http1_and_http2_requests_with_a_given_id(scene: Scene) -> None:
    for _ in range(8):  # new connections reach both workers
        assert scene.ask("web", "/reset", "X-Request-Id: a+b/c=", method="POST", body=b"x").status == 502
    with Http2Client.connect(scene.daemon.address("web")) as client:
        assert client.ask("/broken", ("x-request-id", "a+b/c=")).status == 500
    assert eventually(lambda: life(scene.daemon, "a+b/c=").count("request a+b/c=, ") == 9)
    newest, *others = life(scene.daemon, "a+b/c=").split("request a+b/c=, ")[1:]
    assert "(HTTP/2.0)" in newest
    assert "`retry.when` of the pool does not list this failure" in newest
    assert "the answer of the application" in newest
    assert all("its method is not idempotent" in each and "the client got 502" in each for each in others)
    assert "500 failed" in run_why(scene.daemon).output


def test_an_unknown_id_gets_an_explanation(scene: Scene) -> None:
    result = run_why(scene.daemon, "never-sent")
    assert result.exit_code == 1
    assert "only requests that failed, were repeated, or took at least 1 s" in result.output


@pytest.mark.ci
def test_why_shows_a_fallback_pool_and_a_tcp_connection(scene: Scene) -> None:
    assert scene.ask("web", "/saved", "X-Request-Id: saved").status == 200
    text = life(scene.daemon, "saved")
    assert "pool good as the fallback for dead" in text
    assert "passed on to the fallback pool good" in text
    with suppress(ConnectionResetError), scene.connect("tcp") as client:  # the reset may arrive within `connect`
        client.rest()
    text = life(scene.daemon, scene.logged(listener="tcp")["id"])
    assert "TCP connection from 127.0.0.1" in text
    assert "the connection ended: connect_failed" in text


@pytest.mark.ci
def test_why_shows_the_waits_for_a_login_and_in_the_queue(scene: Scene, origin: Origin) -> None:
    origin.on("/guarded", answer("404 Not Found"))
    assert scene.ask("web", "/guarded", "X-Request-Id: guarded").status == 404
    assert "for the check of its login" in life(scene.daemon, "guarded")
    released = threading.Event()

    def hold(talk: Talk, _: Message) -> None:
        released.wait(PATIENCE)
        talk.send(ok(b"", "Connection: close"))

    origin.on("/narrow/held", hold)
    origin.on("/narrow/next", answer("404 Not Found"))
    with scene.connect("web") as first, scene.connect("web") as second:
        first.send(request("/narrow/held"))
        assert eventually(lambda: origin.seen("/narrow/held"))
        second.send(request("/narrow/next", "X-Request-Id: queued"))
        assert eventually(lambda: scene.metric(QUEUED, pool="narrow"))
        released.set()
        assert second.response().status == 404
    text = life(scene.daemon, "queued")
    assert text.index("in the queue for a free backend") < text.index("attempt 1 at")


@pytest.mark.ci
def test_a_flooding_client_is_logged(scene: Scene) -> None:
    """Pipelined requests without a backend reach the rate of a flood even on a busy machine."""

    def logged() -> list[dict[str, Any]]:
        return scene.daemon.events("listener.client_floods", client="127.0.0.2")

    with scene.connect("web", source="127.0.0.2") as loud:

        def flood() -> bool:
            assert scene.ask("web", "/").status == 200
            loud.send(request("*", "Max-Forwards: 0", method="OPTIONS") * 100)
            for _ in range(100):
                loud.response()
            return bool(logged())

        assert eventually(flood)
    event = logged()[0]
    assert (event["listener"], event["level"]) == ("web", "warning")


@pytest.mark.ci
def test_traces_and_kept_requests_survive_changes_of_the_daemon(
    origin: Origin, collector: Origin, refusing: int, tmp_path: Path
) -> None:
    scene = Scene({**configuration(origin, collector, refusing), "workers": 1, "tracing": "off"}, tmp_path)
    file = ConfigFile(scene.daemon)

    def trace_to(url: str) -> None:
        file.write({**file.content(), "tracing": {"collector": url, "sample": "100%"}})
        assert by_request(scene.daemon).ok

    def traced(path: str) -> str:
        assert scene.ask("web", path).status == 200
        return origin.seen(path)[0].field("traceparent")[3:35]

    with scene.daemon as daemon:
        assert traced("/off") == ""
        assert scene.ask("web", "/dead", "X-Request-Id: before").status == 502
        assert "not repeated: no other backend could take the request" in life(daemon, "before")

        trace_to(f"http://127.0.0.1:{refusing}")
        waiting = traced("/waiting")
        assert eventually(lambda: daemon.events("tracing.export_failed"))
        collector.on("/other", answer("200 OK"))
        trace_to(f"http://127.0.0.1:{collector.port}/other")
        assert eventually(lambda: spans(collector, waiting, "/other"))

        assert upgrade(daemon)[0] == 200
        assert eventually(lambda: len(daemon.supervisors()) == 1)
        assert "the client got 502: connect_failed" in life(daemon, "before")

        last = traced("/last")
        assert daemon.stop() == 0
        assert spans(collector, last, "/other") or daemon.events("tracing.traces_lost")  # a busy machine may be late
        assert "Traceback" not in daemon.stderr
