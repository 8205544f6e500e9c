import asyncio
import contextlib
import errno
import os
import socket
import ssl
import struct
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest
import uvloop
from hypothesis import given, settings
from hypothesis import strategies as st

from balancer import __version__
from balancer.config.model import HealthCheck, PoolTls
from balancer.transport.probes import farewell
from balancer.transport.probes import probe as probing
from balancer.transport.probes.probe import ProbeResult, Target, Tls, probe
from balancer.transport.probes.question import CONTENT_BYTES
from balancer.transport.tls.contexts import client_context
from tests.support.network.certificates import authority, issued
from tests.support.network.readable import is_readable
from tests.support.running.polling import until
from tests.support.running.virtual_loop import loop_time, run_without_stalls

type Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
LONG = 120.0  # a timeout that no test reaches
SHORT = 0.05


def target_of(port: int) -> Target:
    return Target(("127.0.0.1", port, ""), "backend.test:80")


def server_tls(*names: str, **options: object) -> ssl.SSLContext:
    pair = issued(*names, **options)  # type: ignore[arg-type]
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert_path, pair.key_path)
    return context


def pool_tls(name: str | None, ca: str = "test authority") -> Tls:
    return client_context(PoolTls(ca="ca.pem"), {"ca.pem": authority(ca).cert}), name


def descriptors() -> int:
    return len(os.listdir("/proc/self/fd"))


def against(
    serve: Serve, check: HealthCheck, tls: Tls | None = None, secure: ssl.SSLContext | None = None
) -> ProbeResult:
    """Check a server on loopback that runs `serve`."""

    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            await serve(reader, writer)
            await writer.drain()
        writer.close()

    async def main() -> ProbeResult:
        server = await asyncio.start_server(connected, "127.0.0.1", 0, ssl=secure)
        done = await probe(target_of(server.sockets[0].getsockname()[1]), check, tls)
        server.close()
        return done

    done = (run_without_stalls if check.timeout == SHORT else uvloop.run)(main())
    assert done.seconds < LONG / 2
    return done


def answering(*pieces: bytes, hold: bool = False) -> Serve:
    """Return a server that sends the pieces in separate turns, and then closes the connection or keeps it open."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        for piece in pieces:
            writer.write(piece)
            await writer.drain()
            await asyncio.sleep(0)
        if hold:
            await reader.read()

    return serve


def ask(*pieces: bytes, hold: bool = False, **check: object) -> ProbeResult:
    return against(answering(*pieces, hold=hold), HealthCheck(**({"timeout": LONG} | check)))  # type: ignore[arg-type]


def chunked(*payloads: bytes) -> bytes:
    return b"".join(b"%x\r\n%b\r\n" % (len(payload), payload) for payload in payloads) + b"0\r\n\r\n"


CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
UNTIL_CLOSE = b"HTTP/1.1 200 OK\r\n\r\n"


def request_seen(check: HealthCheck) -> list[str]:
    seen: list[str] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        seen.extend((await reader.readuntil(b"\r\n\r\n")).decode().removesuffix("\r\n\r\n").split("\r\n"))
        writer.write(OK)

    assert against(serve, check).passed
    return seen


def test_the_request_names_the_health_check_and_closes_the_connection() -> None:
    check = HealthCheck(path="/healthz?full=1", headers={"X-Check": "yes"})
    assert request_seen(check) == [
        "GET /healthz?full=1 HTTP/1.1",
        "Host: backend.test:80",
        "Connection: close",
        f"User-Agent: balancer/{__version__} health check",
        "X-Check: yes",
    ]


def test_a_backend_with_the_other_version_of_http_fails_with_a_remedy() -> None:
    assert "write protocol: http2" in ask(bytes.fromhex("000000 04 00 00000000"), hold=True).evidence
    assert ask(b"HTTP/1.1 400 Bad Request\r\n\r\n", hold=True, protocol="http2").evidence == (
        "not HTTP/2: it begins with 'HTTP/1.1 400 Bad Req'; for HTTP/1.1, write health_check.protocol: http1"
    )


def test_the_method_and_the_host_and_the_user_agent_can_be_configured() -> None:
    check = HealthCheck(method="POST", host="other.test", headers={"user-agent": "mine"})
    assert request_seen(check) == [
        "POST / HTTP/1.1",
        "Host: other.test",
        "Connection: close",
        "user-agent: mine",
        "Content-Length: 0",
    ]


@pytest.mark.parametrize("method", ["POST", "GET"])
def test_a_body_is_sent_with_its_length_in_bytes(method):
    asked = []

    async def serve(reader, writer):
        asked.append(await reader.readuntil(b"}"))
        writer.write(OK)

    assert against(serve, HealthCheck(timeout=LONG, method=method, body='{"a": "ü"}')).passed
    assert asked[0].decode().endswith('Content-Length: 11\r\n\r\n{"a": "ü"}')


def test_another_body_is_another_question():
    assert HealthCheck(body="a").question != HealthCheck(body="b").question


def test_an_expected_status_passes_without_waiting_for_the_content() -> None:
    done = ask(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n", hold=True)
    assert done.passed
    assert done.evidence.startswith("200 in ")
    assert done.evidence.endswith(" ms")
    assert not done.ours


@pytest.mark.parametrize(("status", "expected", "words"), [
    (503, ((200, 399),), "status 503, expected 200-399"),
    (302, ((200, 299),), "status 302, expected 200-299"),
    (200, ((204, 204), (500, 599)), "status 200, expected 204, 500-599"),
])  # fmt: skip
def test_an_unexpected_status_fails_the_check(status: int, expected: tuple[tuple[int, int], ...], words: str) -> None:
    done = ask(b"HTTP/1.1 %d X\r\nContent-Length: 0\r\n\r\n" % status, expect_status=expected)
    assert (done.passed, done.evidence) == (False, words)


@pytest.mark.parametrize("status", [400, 403, 421])
def test_the_evidence_recommends_the_host_setting_if_the_backend_may_refuse_the_host(status: int) -> None:
    """Django answers 400 if the Host is not in ALLOWED_HOSTS, which rarely has the address of the backend."""
    answer = b"HTTP/1.1 %d No\r\nContent-Length: 0\r\n\r\n" % status
    assert "asked for backend.test:80: if it serves certain names only, write health_check.host" in ask(answer).evidence
    assert ask(answer, host="shop.example").evidence == f"status {status}, expected 200-399"


def test_a_response_with_status_101_fails_the_check() -> None:
    done = ask(b"HTTP/1.1 101 X\r\nUpgrade: x\r\nConnection: upgrade\r\n\r\n", hold=True)
    assert (done.passed, done.evidence) == (False, "status 101, expected 200-399")


def test_redirects_are_not_followed() -> None:
    asked = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 302 Found\r\nLocation: /elsewhere\r\nContent-Length: 0\r\n\r\n")

    assert against(serve, HealthCheck(timeout=LONG)).evidence.startswith("302 in ")
    assert len(asked) == 1


def test_interim_responses_in_any_pieces_are_skipped() -> None:
    answer = b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + OK
    assert ask(answer).passed
    assert ask(*(bytes([octet]) for octet in answer), expect_text="ok").passed


def test_a_response_to_a_head_request_has_no_content_despite_its_length() -> None:
    answer = b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n"
    assert ask(answer, hold=True, method="HEAD").passed
    done = ask(answer, hold=True, method="HEAD", expect_text="ok")
    assert (done.passed, done.evidence) == (False, "text 'ok' not in the 0 bytes of content")


@pytest.mark.parametrize("answer", [
    b"HTTP/1.1 200 OK\r\nContent-Length: 11\r\n\r\nall is well",
    UNTIL_CLOSE + b"all is well",
    CHUNKED + chunked(b"all is well"),
    CHUNKED + chunked(b"all ", b"i", b"s wel", b"l"),
    CHUNKED + chunked(*(bytes([octet]) for octet in b"all is well")),
])  # fmt: skip
def test_the_expected_text_is_found_however_chunks_and_reads_split_it(answer: bytes) -> None:
    for pieces in ((answer,), tuple(bytes([octet]) for octet in answer)):
        assert ask(*pieces, expect_text="is well").evidence.startswith("text found in ")
        done = ask(*pieces, expect_text="is bad")
        assert (done.passed, done.evidence) == (False, "text 'is bad' not in the 11 bytes of content")


def test_the_expected_text_is_searched_as_utf_8() -> None:
    content = "grün".encode()
    assert ask(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(content), content), expect_text="ü").passed


@pytest.mark.parametrize("framing", ["length", "chunked", "close"])
@pytest.mark.parametrize(("beyond", "passes"), [(0, True), (1, False)])
def test_the_expected_text_must_be_in_the_first_64_kib(framing: str, beyond: int, passes: bool) -> None:
    content = b"x" * (CONTENT_BYTES - 4 + beyond) + b"text" + b"y" * 1000
    answer = {
        "length": b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(content), content),
        "chunked": CHUNKED + chunked(content[:7], content[7:65_530], content[65_530:]),
        "close": UNTIL_CLOSE + content,
    }[framing]
    done = ask(answer, hold=True, expect_text="text")
    assert done.passed == passes
    if not passes:
        assert done.evidence == "text 'text' not in the first 64 KiB"


def test_bytes_after_the_expected_text_are_ignored() -> None:
    assert ask(b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\nok", expect_text="ok").passed
    assert ask(CHUNKED + b"2\r\nok\r\nnonsense", expect_text="ok").passed


@pytest.mark.parametrize(("answer", "words"), [
    (b"", "the connection ended, no answer"),
    (b"HTTP/1.1 200 OK\r\nConte", "the connection ended, no complete answer"),
    (b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab", "the connection ended, no complete answer"),
    (CHUNKED + b"5\r\nab", "the connection ended, no complete answer"),
    (UNTIL_CLOSE + b"ab", "text 'ok' not in the 2 bytes of content"),
    (CHUNKED + b"zz\r\n", "not valid HTTP: byte 0x7a where a chunk size begins"),
    (b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", "not valid HTTP: "),
    (b"HTTP/1.1 200 OK\r\nbad field\r\n\r\n", "not valid HTTP: "),
    (b"\x00\xff\r\n\r\n", "not HTTP: it begins with '\\x00\\xff\\r\\n\\r\\n'"),
])  # fmt: skip
def test_the_evidence_describes_an_invalid_or_incomplete_response(answer: bytes, words: str) -> None:
    done = ask(answer, expect_text="ok")
    assert not done.passed
    assert done.evidence.startswith(words)


def test_the_evidence_has_the_first_bytes_of_another_protocol() -> None:
    done = ask(b"SSH-2.0-OpenSSH_9.6 and more\r\n", hold=True)
    assert done.evidence == "not HTTP: it begins with 'SSH-2.0-OpenSSH_9.6 '"


def endless(start: bytes, more: bytes) -> Serve:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(start)
        while True:
            writer.write(more)
            await writer.drain()

    return serve


@pytest.mark.parametrize(("start", "more", "words"), [
    (b"HTTP/1.1 200 OK\r\n", b"A: b\r\n" * 1000, "no end of the head within 80 KiB"),
    (b"HTTP/1.1 200 OK\r\nA: ", b"b" * 4096, "no end of the head within 80 KiB"),
    (b"", b"HTTP/1.1 100 Continue\r\n\r\n" * 10 + b"H", "no"),
    (b"HTTP/1.1 100 Continue\r\n\r\n", b"HTTP/1.1 100 Continue\r\n\r\n" * 10, "no end of the head within 80 KiB"),
    (UNTIL_CLOSE, b"x" * 4096, "text 'ok' not in the first 64 KiB"),
    (CHUNKED, b"1\r\nx\r\n" * 4096, "text 'ok' not in the first 64 KiB"),
    (CHUNKED, b"1;a=b\r\nx\r\n" * 4096, "not valid HTTP: "),
])  # fmt: skip
def test_a_backend_with_an_endless_answer_fails_the_check(start: bytes, more: bytes, words: str) -> None:
    done = against(endless(start, more), HealthCheck(timeout=LONG, expect_text="ok"))
    assert not done.passed
    assert done.evidence.startswith(words)


@pytest.mark.parametrize(("pieces", "words"), [
    ((), "no answer within 50 ms"),
    ((b"HTT",), "no complete answer within 50 ms"),
    ((b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab",), "no complete answer within 50 ms"),
    ((CHUNKED, b"1\r\na\r\n"), "no complete answer within 50 ms"),
])  # fmt: skip
def test_a_backend_that_stops_answering_fails_the_check_after_the_timeout(
    pieces: tuple[bytes, ...], words: str
) -> None:
    done = ask(*pieces, hold=True, timeout=SHORT, expect_text="ok")
    assert (done.passed, done.evidence) == (False, words)
    assert done.seconds >= SHORT - 0.01


def test_a_check_counts_as_unanswered_only_without_a_response_and_a_refusal(listening: socket.socket) -> None:
    assert ask(hold=True, timeout=SHORT).unanswered
    assert not ask(b"HTTP/1.1 503 Busy\r\n\r\n").unanswered
    port = listening.getsockname()[1]
    listening.close()
    assert not run_probe(target_of(port), HealthCheck()).unanswered


def test_a_timeout_is_shown_in_seconds() -> None:
    assert probing._shown(2.0) == "2 s"
    assert probing._shown(2.5) == "2.5 s"


def reset(writer: asyncio.StreamWriter) -> None:
    sock = writer.get_extra_info("socket")
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


@pytest.mark.parametrize(("piece", "words"), [
    (b"", "connection reset by peer, no answer"),
    (b"HTTP/1.1 2", "connection reset by peer, no complete answer"),
])  # fmt: skip
def test_the_evidence_of_a_reset_names_the_missing_part_of_the_response(piece: bytes, words: str) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(piece)
        await asyncio.sleep(0.02 if piece else 0)  # otherwise, the reset would arrive before the bytes
        reset(writer)

    assert against(serve, HealthCheck(timeout=LONG)).evidence == words


# Connecting: plain sockets, without a server in the event loop.


def run_probe(target: Target, check: HealthCheck, tls: Tls | None = None) -> ProbeResult:
    before = descriptors()

    async def main() -> tuple[ProbeResult, int]:
        inside = descriptors()
        return await probe(target, check, tls), descriptors() - inside

    done, left_open = (run_without_stalls if check.timeout == SHORT else uvloop.run)(main())
    assert left_open == 0
    assert descriptors() <= before
    return done


@pytest.fixture
def listening() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as sock:
        yield sock


def test_a_refused_connection_fails_the_check(listening: socket.socket) -> None:
    port = listening.getsockname()[1]
    listening.close()
    done = run_probe(target_of(port), HealthCheck(timeout=LONG))
    assert (done.passed, done.evidence, done.ours) == (False, "connection refused", False)


def test_a_tcp_check_passes_with_a_connection(listening: socket.socket) -> None:
    done = run_probe(target_of(listening.getsockname()[1]), HealthCheck(type="tcp", timeout=LONG))
    assert done.passed
    assert done.evidence.startswith("connected in ")


def test_a_plain_tcp_check_does_not_reach_the_application() -> None:
    def is_unseen() -> bool:
        with socket.create_server(("127.0.0.1", 0)) as server:
            assert run_probe(target_of(server.getsockname()[1]), HealthCheck(type="tcp", timeout=LONG)).passed
            return not is_readable(server, 0)

    assert any(is_unseen() for _ in range(20))  # if this process stalls for 0.2 s, the kernel ends the handshake


@pytest.mark.parametrize("kind", ["tcp", "http"])
def test_the_port_of_the_check_replaces_the_port_of_the_backend(listening: socket.socket, kind: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as unused:
        closed = unused.getsockname()[1]
    check = HealthCheck(type=kind, port=listening.getsockname()[1], timeout=SHORT)  # type: ignore[arg-type]
    done = run_probe(target_of(closed), check)
    assert done.passed == (kind == "tcp")
    assert done.evidence.startswith("connected in " if kind == "tcp" else "no answer within")


def test_a_backend_with_an_ipv6_address_can_be_checked() -> None:
    with socket.create_server(("::1", 0), family=socket.AF_INET6) as sock:
        target = Target(("::1", sock.getsockname()[1], ""), "[::1]")
        assert run_probe(target, HealthCheck(type="tcp", timeout=LONG)).passed


def test_a_full_accept_queue_fails_the_check_while_connecting() -> None:
    with contextlib.ExitStack() as stack:
        sock = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        for _ in range(3):
            waiting = stack.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(sock.getsockname())
        done = run_probe(target_of(sock.getsockname()[1]), HealthCheck(type="tcp", timeout=SHORT))
    assert (done.passed, done.evidence) == (False, "no connection within 50 ms")


def test_the_check_port_is_ignored_for_a_unix_socket(tmp_path: Path) -> None:
    path = str(tmp_path / "backend")
    target, check = Target(("", 0, path), "localhost"), HealthCheck(type="tcp", port=1, timeout=LONG)
    assert run_probe(target, check).evidence == "no such file or directory"
    with contextlib.ExitStack() as stack:
        sock = stack.enter_context(socket.socket(socket.AF_UNIX))
        sock.bind(path)
        assert run_probe(target, check).evidence == "connection refused"
        sock.listen(0)
        assert run_probe(target, check).passed
        number = 0
        while number != errno.EAGAIN:
            waiting = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
            number = waiting.connect_ex(path)
        assert run_probe(target, check).evidence == "its queue of connections is full"


def test_a_backend_at_a_unix_socket_can_be_checked(tmp_path: Path) -> None:
    async def main() -> ProbeResult:
        server = await asyncio.start_unix_server(answer, tmp_path / "backend")
        async with server:
            return await probe(Target(("", 0, str(tmp_path / "backend")), "localhost"), HealthCheck(timeout=LONG), None)

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(OK)
        await writer.drain()
        writer.close()

    assert uvloop.run(main()).evidence.startswith("200 in ")


def test_a_lack_of_descriptors_does_not_count_against_the_backend(monkeypatch: pytest.MonkeyPatch) -> None:
    def none_left(*_: object) -> None:
        raise OSError(errno.EMFILE, "x")

    async def main() -> ProbeResult:
        monkeypatch.setattr(probing.socket, "socket", none_left)
        try:
            return await probe(target_of(1), HealthCheck(timeout=LONG), None)
        finally:
            monkeypatch.undo()

    done = asyncio.run(main())
    assert (done.passed, done.ours) == (False, True)
    assert done.evidence == "this machine cannot make the check: too many open files"


# TLS.


def test_a_valid_certificate_passes_the_check() -> None:
    secure = server_tls("backend.test")
    done = against(answering(OK), HealthCheck(timeout=LONG, expect_text="ok"), pool_tls("backend.test"), secure)
    assert done.evidence.startswith("text found in ")


def test_a_tcp_check_with_tls_includes_the_handshake() -> None:
    check = HealthCheck(type="tcp", timeout=LONG)
    done = against(answering(), check, pool_tls("backend.test"), server_tls("backend.test"))
    assert done.evidence.startswith("connected with TLS in ")
    done = against(answering(), check, pool_tls("other.test"), server_tls("backend.test"))
    assert not done.passed


@pytest.mark.parametrize(("tls", "options", "words"), [
    (("other.test", "test authority"), {}, "TLS: certificate verify failed: Hostname mismatch, certificate is not"),
    (("backend.test", "another authority"), {}, "TLS: certificate verify failed: unable to get local issuer"),
    (("backend.test", "test authority"), {"expired": True}, "TLS: certificate verify failed: certificate has expired"),
    ((None, "test authority"), {}, "TLS: "),
])  # fmt: skip
def test_an_invalid_certificate_fails_the_check(tls: tuple[str, str], options: dict[str, object], words: str) -> None:
    secure = server_tls("backend.test", **options)
    done = against(answering(OK), HealthCheck(timeout=LONG), pool_tls(*tls), secure)
    assert not done.passed
    assert done.evidence.startswith(words)


def test_content_in_many_tls_records_is_read() -> None:
    content = b"x" * (CONTENT_BYTES - 2) + b"ok"
    answer = answering(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(content), content, hold=True)
    check = HealthCheck(timeout=LONG, expect_text="ok")
    assert against(answer, check, pool_tls("backend.test"), server_tls("backend.test")).passed


def test_a_backend_without_tls_fails_a_check_with_tls() -> None:
    async def plain(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        await reader.read()

    done = against(plain, HealthCheck(timeout=LONG), pool_tls("backend.test"))
    assert (done.passed, done.evidence) == (False, "TLS: wrong version number")


def test_a_handshake_that_ends_early_or_hangs_fails_the_check() -> None:
    async def close(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1000)

    async def hang(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()

    tls = pool_tls("backend.test")
    assert against(close, HealthCheck(timeout=LONG), tls).evidence == "the connection ended, no TLS handshake"
    assert against(hang, HealthCheck(timeout=SHORT), tls).evidence == "no TLS handshake within 50 ms"


# The state of the connection after a check, and the time that checks take from the event loop.


HTTP_ENDINGS = [
    (OK, {}),
    (b"HTTP/1.1 500 Oh\r\nContent-Length: 100002\r\n\r\nok", {}),
    (b"HTTP/1.1 200 OK\r\n\r\nok", {"expect_text": "ok"}),
]


@pytest.mark.parametrize(
    ("answer", "check", "secure"),
    [*((*ending, secure) for ending in HTTP_ENDINGS for secure in (False, True)), (b"", {"type": "tcp"}, True)],
    ids=lambda value: len(value) if isinstance(value, bytes) else None,
)
def test_the_checked_backend_sees_a_normal_end_of_the_connection(
    answer: bytes, check: dict[str, str], secure: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The application may still write the rest of its page. It then sees a normal end, and no error."""
    monkeypatch.setattr(farewell, "monotonic", loop_time)
    ends: list[BaseException | bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            if answer:
                await reader.readuntil(b"\r\n\r\n")
                writer.write(answer)
                await writer.drain()
                await decided.wait()
                for _ in range(10):
                    writer.write(bytes(10_000))
                    await writer.drain()
                writer.write_eof() if writer.can_write_eof() else writer.close()
            ends.append(await reader.read())
        except (ConnectionError, ssl.SSLError) as error:
            ends.append(error)

    async def main() -> None:
        server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=server_tls("backend.test") if secure else None)
        target = target_of(server.sockets[0].getsockname()[1])
        await probe(target, HealthCheck(timeout=LONG, **check), pool_tls("backend.test") if secure else None)  # type: ignore[arg-type]
        decided.set()
        await until(lambda: ends)
        server.close()

    decided = asyncio.Event()
    run_without_stalls(asyncio.wait_for(main(), LONG))
    assert ends == [b""]


def never_closing(answer: bytes) -> Serve:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(answer)
        await reader.read()

    return serve


@pytest.mark.parametrize(
    ("serve", "quiet"),
    [
        (endless(OK, bytes(100_000)), LONG),
        (never_closing(OK), LONG),
        (never_closing(CHUNKED + b"2\r\nok\r\n0\r\n\r\n"), LONG),
        (never_closing(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nok"), SHORT),
    ],
    ids=["endless", "whole", "whole in chunks", "in part"],
)
def test_the_connection_is_soon_closed_whatever_the_backend_does(
    serve: Serve, quiet: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(farewell, "QUIET", quiet)

    async def main() -> None:
        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        await probe(target_of(server.sockets[0].getsockname()[1]), HealthCheck(timeout=LONG), None)
        await until(lambda: not farewell.farewells(asyncio.get_running_loop()))
        server.close()

    uvloop.run(asyncio.wait_for(main(), LONG / 2))


def test_a_cancelled_probe_leaves_nothing(listening: socket.socket) -> None:
    async def main() -> None:
        before = descriptors()
        running = asyncio.ensure_future(probe(target_of(listening.getsockname()[1]), HealthCheck(timeout=LONG), None))
        await until(lambda: descriptors() != before, pause=0)
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        assert descriptors() == before

    uvloop.run(main())


def test_a_pause_of_the_balancer_does_not_count_against_the_backend(monkeypatch: pytest.MonkeyPatch) -> None:
    async def answer_after_a_pause(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asyncio.get_running_loop().selector.now += SHORT + probing.LATE + 0.1
        await asyncio.sleep(0.01)
        await answering(OK)(reader, writer)

    monkeypatch.setattr(probing, "monotonic", loop_time)
    done = against(answer_after_a_pause, HealthCheck(timeout=SHORT))
    assert done.passed, done.evidence


def test_a_late_backend_fails_even_if_the_event_loop_paused(listening: socket.socket) -> None:
    async def main() -> ProbeResult:
        running = asyncio.ensure_future(probe(target_of(listening.getsockname()[1]), HealthCheck(timeout=SHORT), None))
        await asyncio.sleep(0)
        time.sleep(SHORT + probing.LATE + 0.1)
        return await asyncio.wait_for(running, LONG)

    assert uvloop.run(main()).evidence == "no answer within 50 ms"


@pytest.mark.parametrize("run", [uvloop.run, asyncio.run])
def test_one_iteration_of_the_event_loop_handles_a_limited_number_of_probes(
    run: Callable[..., list[ProbeResult]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(probing, "TURN", 0.0)  # one step of one probe per turn

    async def main() -> list[ProbeResult]:
        server = await asyncio.start_server(serve, "127.0.0.1", 0, backlog=1000)
        target = target_of(server.sockets[0].getsockname()[1])
        async with server:
            return await asyncio.gather(*(probe(target, HealthCheck(timeout=LONG), None) for _ in range(200)))

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(OK)
            await writer.drain()
        writer.close()

    assert all(done.passed for done in run(main()))


@settings(max_examples=60, deadline=None)
@given(
    st.lists(
        st.one_of(
            st.binary(max_size=30),
            st.sampled_from(
                [OK, CHUNKED, UNTIL_CLOSE, b"\r\n", b"\r\n\r\n", b"HTTP/1.1 100 \r\n\r\n", b"5\r\n", b"ok"]
            ),
        ),
        max_size=6,
    ),
    st.sampled_from([None, "ok"]),
)
def test_any_response_gives_a_check_result_with_evidence(pieces: list[bytes], text: str | None) -> None:
    assert ask(*pieces, expect_text=text).evidence
