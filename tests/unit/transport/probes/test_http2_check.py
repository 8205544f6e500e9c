"""Checks of the types http and grpc over HTTP/2, against a scripted server."""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import h2.config
import h2.connection
import h2.events
import pytest
import uvloop

from balancer import __version__
from balancer.config.model import HealthCheck
from balancer.protocols.http2 import client_session
from balancer.transport.probes import farewell
from balancer.transport.probes.probe import ProbeResult, Target, probe

Connection = h2.connection.H2Connection
type Script = Callable[[Connection], bytes | None]  # may return further bytes to send
LONG = 20.0  # a timeout that no test reaches
GRPC = {"content-type": "application/grpc"}
OK = {"grpc-status": "0"}
SERVING = b"\0\0\0\0\2\x08\1"


@dataclass
class Seen:
    """What the server has seen. `events` has the resets and GOAWAYs, and how the connection ended."""

    fields: list[tuple[str, str]] = field(default_factory=list)
    body: bytes = b""
    events: list[str] = field(default_factory=list)


def answer(
    status: int = 200, head: dict[str, str] = GRPC, body: bytes = b"", trailers: dict[str, str] | None = None
) -> Script:
    def script(connection: Connection) -> None:
        connection.send_headers(1, [(":status", str(status)), *head.items()], end_stream=not body and not trailers)
        for at in range(0, len(body), 16384):
            connection.send_data(1, body[at : at + 16384], end_stream=at + 16384 >= len(body) and not trailers)
        if trailers:
            connection.send_headers(1, list(trailers.items()), end_stream=True)

    return script


def run(script: Script, *, rest: int = 0, host: str = "backend.test", **keys: Any) -> tuple[ProbeResult, Seen]:
    """Make a check. After its result, the server sends `rest` more bytes of content, and ends the stream."""
    seen = Seen()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        config = h2.config.H2Configuration(client_side=False, header_encoding="utf-8", validate_outbound_headers=False)
        connection, left = Connection(config), rest
        connection.initiate_connection()
        while "GOAWAY 0" not in seen.events and (data := await reader.read(65536)):
            further = b""
            for event in connection.receive_data(data):
                if isinstance(event, h2.events.RequestReceived):
                    seen.fields = list(event.headers)
                elif isinstance(event, h2.events.DataReceived):
                    seen.body += event.data
                elif isinstance(event, h2.events.StreamEnded):
                    further = script(connection) or b""
                elif isinstance(event, h2.events.StreamReset):
                    seen.events.append(f"reset {event.error_code:d}")
                elif isinstance(event, h2.events.ConnectionTerminated):
                    seen.events.append(f"GOAWAY {event.error_code:d}")
            writer.write(connection.data_to_send() + further)
            if left and seen.fields:
                await decided.wait()
                while size := min(left, 16384, connection.local_flow_control_window(1)):
                    left -= size
                    connection.send_data(1, b"x" * size, end_stream=not left)
                writer.write(connection.data_to_send())
        seen.events.append("closed")

    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            await serve(reader, writer)
        served.set()

    async def main() -> ProbeResult:
        server = await asyncio.start_server(connected, "127.0.0.1", 0)
        target = Target(("127.0.0.1", server.sockets[0].getsockname()[1], ""), host)
        result = await probe(target, HealthCheck(**{"timeout": LONG, **keys}), None)
        decided.set()
        async with asyncio.timeout(LONG):
            if not (result.unanswered or result.ours):  # otherwise, the server may not have seen the connection
                await served.wait()
            while farewell.farewells(asyncio.get_running_loop()):
                await asyncio.sleep(0.001)
        server.close()
        return result

    decided, served = asyncio.Event(), asyncio.Event()
    return uvloop.run(main()), seen


def test_a_grpc_check_calls_the_health_service_and_leaves_with_a_goaway() -> None:
    result, seen = run(answer(body=SERVING, trailers=OK), type="grpc", service="a.B", headers={"X-Key": "1"})
    assert result.passed
    assert result.evidence.startswith("SERVING in ")
    assert dict(seen.fields) == {
        ":method": "POST",
        ":scheme": "http",
        ":path": "/grpc.health.v1.Health/Check",
        ":authority": "backend.test",
        "user-agent": f"balancer/{__version__} health check",
        "x-key": "1",
        "content-type": "application/grpc",
        "te": "trailers",
        "grpc-accept-encoding": "identity",
    }
    assert (seen.body, seen.events) == (b"\0\0\0\0\5\x0a\3a.B", ["GOAWAY 0", "closed"])


@pytest.mark.parametrize(("host", "authority"), [("::1", "[::1]"), ("", "localhost")])
def test_the_authority_is_valid_for_ipv6_and_unix_sockets(host: str, authority: str) -> None:
    _, seen = run(answer(body=SERVING, trailers=OK), host=host, type="grpc")
    assert dict(seen.fields)[":authority"] == authority


WRONG_FOR_GRPC: list[tuple[Script, str]] = [
    (answer(body=b"\0\0\0\0\2\x08\2", trailers=OK), "NOT_SERVING: the server reports that it cannot take calls"),
    (answer(body=b"\0\0\0\0\2\x08\3", trailers=OK), "SERVICE_UNKNOWN: the server reports no health for itself"),
    (answer(body=b"\0\0\0\0\2\x08\x09", trailers=OK), "state 9: the server does not report SERVING"),
    (answer(body=b"\0\0\0\0\0", trailers=OK), "UNKNOWN: the server does not report SERVING"),
    (answer(head={**GRPC, "grpc-status": "5"}), "write one of its services in health_check.service"),
    (answer(head={**GRPC, "grpc-status": "12"}), "the server has no health service; add grpc.health.v1"),
    (answer(head={**GRPC, "grpc-status": "16"}), "(UNAUTHENTICATED); if it needs credentials"),
    (answer(503, {"grpc-status": "14"}), "gRPC status 14 (UNAVAILABLE)"),
    (answer(body=SERVING, trailers={"grpc-status": "99", "grpc-message": "a%0A%C3%A4"}), "gRPC status 99: 'a\\nä'"),
    (answer(head={**GRPC, **OK}), "it has no message"),
    (answer(head={**GRPC, **OK}, body=SERVING), "it ends without grpc-status"),
    (answer(body=SERVING, trailers={"grpc-status": "fine"}), "its grpc-status is 'fine'"),
    (answer(body=SERVING, trailers={"grpc-status": "9" * 5000}), "its grpc-status is '999"),
    (answer(body=SERVING * 2, trailers=OK), "more than one message"),
    (answer(body=SERVING[:-1], trailers=OK), "its message is incomplete"),
    (answer(body=b"\1" + SERVING[1:], trailers=OK), "its message is compressed"),
    (answer(body=b"<html>", trailers=OK), "it begins with '<html>'"),
    (answer(body=b"\0" * 50_000, trailers=OK), "more than 4096 bytes"),
    (answer(head={"content-type": "text/html"}, body=SERVING, trailers=OK), "not gRPC: status 200 with 'text/html'"),
    (answer(404, {}), "not gRPC: status 404; check the port"),
    (answer(head={**GRPC, "content-length": "3"}, body=SERVING, trailers=OK), "not valid HTTP/2: "),
    (lambda connection: connection.reset_stream(1, 2), "the backend reset the stream: INTERNAL_ERROR"),
    (
        lambda _: bytes.fromhex("000008 07 00 00000000 00000000 00000000"),
        "takes no more requests: GOAWAY with NO_ERROR",
    ),
    (lambda _: bytes.fromhex("000001 06 00 00000000 00"), "not valid HTTP/2: FRAME_SIZE_ERROR"),
]


@pytest.mark.parametrize(("script", "evidence"), WRONG_FOR_GRPC, ids=[row[1] for row in WRONG_FOR_GRPC])
def test_any_other_answer_fails_a_grpc_check_with_its_reason(script: Script, evidence: str) -> None:
    result, _ = run(script, type="grpc")
    assert not result.passed
    assert evidence in result.evidence
    assert len(result.evidence) < 200


def test_a_silent_server_fails_at_the_timeout() -> None:
    result, _ = run(lambda _: None, type="grpc", timeout=0.05)
    assert (result.passed, result.unanswered) == (False, True)


def test_an_http_check_sends_its_method_path_host_and_fields() -> None:
    keys = {"method": "POST", "path": "/up?all=1", "host": "shop.test", "headers": {"User-Agent": "mine"}}
    result, seen = run(answer(204, {}), protocol="http2", **keys)
    assert result.evidence.startswith("204 in ")
    assert dict(seen.fields) == {
        ":method": "POST",
        ":scheme": "http",
        ":path": "/up?all=1",
        ":authority": "shop.test",
        "user-agent": "mine",
        "content-length": "0",
    }
    assert seen.events == ["GOAWAY 0", "closed"]


def test_an_http_check_sends_a_body_of_the_largest_size():
    result, seen = run(answer(204, {}), protocol="http2", method="POST", body="ü" * 16_384)
    assert result.passed
    assert seen.body.decode() == "ü" * 16_384


def after_hints(connection: Connection) -> None:
    connection.send_headers(1, [(":status", "103")])
    answer(500, {})(connection)


@pytest.mark.parametrize(
    ("script", "keys", "passed", "evidence"),
    [
        (answer(503, {}), {}, False, "status 503, expected 200-399"),
        (answer(503, {}), {"expect_status": ((503, 503),)}, True, "503 in "),
        (answer(421, {}), {}, False, "status 421, expected 200-399; it was asked for backend.test"),
        (after_hints, {}, False, "status 500, expected"),
        (answer(200, {"content-length": "9"}), {"method": "HEAD"}, True, "200 in "),
        (answer(200, {}, b"x" * 16382 + b"ready"), {"expect_text": "ready"}, True, "text found in "),
        (answer(200, {}, b"busy"), {"expect_text": "ready"}, False, "text 'ready' not in the 4 bytes"),
        (answer(200, {}, b"x" * 65536 + b"ready"), {"expect_text": "ready"}, False, "text 'ready' not in the first 64"),
    ],
)
def test_an_http_check_judges_status_and_text(
    script: Script, keys: dict[str, Any], passed: bool, evidence: str
) -> None:
    result, _ = run(script, protocol="http2", **keys)
    assert (result.passed, result.evidence[: len(evidence)]) == (passed, evidence)


def only_a_head(connection: Connection) -> None:
    connection.send_headers(1, [(":status", "200")])


def test_the_goaway_waits_for_the_end_of_a_page_that_is_larger_than_the_window(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(farewell, "QUIET", LONG)
    result, seen = run(only_a_head, rest=2 * client_session.STREAM_WINDOW, protocol="http2")
    assert (result.passed, seen.events) == (True, ["GOAWAY 0", "closed"])


def test_a_page_without_an_end_is_cancelled_before_the_goaway(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(farewell, "QUIET", 0.0)
    result, seen = run(only_a_head, protocol="http2")
    assert (result.passed, seen.events) == (True, ["reset 8", "GOAWAY 0", "closed"])


def test_without_the_extension_the_check_says_nothing_about_the_backend(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_session, "MISSING", "it is missing")
    result, _ = run(only_a_head, type="grpc")
    assert (result.ours, result.evidence) == (True, "this machine cannot make the check: it is missing")
