"""The client's connections are used again, but never after an error. An error shows whether the request was sent."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from balancer.client import http as client_http
from balancer.client.http import Server
from balancer.transport.api.http_client import ExchangeError, HttpClientError
from tests.support.cluster.coordination_fake import CUT, SILENCE, FakeGateway, Reply, ok, stream
from tests.support.running.polling import until
from tests.support.running.virtual_loop import run_without_stalls

type Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def with_gateway(scenario: Callable[[FakeGateway, Server], Awaitable[None]]) -> None:
    async def run() -> None:
        async with FakeGateway() as gateway:
            server = Server(gateway.url)
            try:
                await scenario(gateway, server)
            finally:
                server.close()

    run_without_stalls(run())


def with_bytes(*answers: bytes) -> Callable[[Callable[[Server], Awaitable[None]]], None]:
    """Run a scenario against a server that sends one of `answers` per request, and then closes the connection."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            for answer in answers:
                await reader.readuntil(b"{}")
                writer.write(answer)
                await writer.drain()
        except ConnectionError, asyncio.IncompleteReadError:
            pass
        finally:
            writer.close()

    def run(scenario: Callable[[Server], Awaitable[None]]) -> None:
        async def running() -> None:
            listening = await asyncio.start_server(serve, "127.0.0.1", 0)
            server = Server(f"http://127.0.0.1:{listening.sockets[0].getsockname()[1]}")
            try:
                await scenario(server)
            finally:
                server.close()
                listening.close()

        asyncio.run(running())

    return run


def test_sequential_requests_share_a_connection_but_concurrent_requests_do_not() -> None:
    async def scenario(gateway: FakeGateway, server: Server) -> None:
        gateway.on("/a", ok(x="1"))
        for _ in range(3):
            answer = await server.exchange("/a", b"{}", timeout=5)
            assert (answer.status, answer.body) == (200, b'{"x": "1"}')
        assert gateway.connections == 1
        await asyncio.gather(*(server.exchange("/a", b"{}", timeout=5) for _ in range(3)))
        assert gateway.connections == server.connections == 3

    with_gateway(scenario)


def test_a_connection_that_the_server_ended_is_not_used_again() -> None:
    async def scenario(gateway: FakeGateway, server: Server) -> None:
        gateway.on("/a", ok())
        await server.exchange("/a", b"{}", timeout=5)
        await gateway.__aexit__(None, None, None)
        await until(lambda: not server._pool.get().idle[0].usable, 5, pause=0)
        with pytest.raises(ExchangeError, match="refused") as caught:
            await server.exchange("/a", b"{}", timeout=5)
        assert not caught.value.sent

    with_gateway(scenario)


def test_an_idle_connection_is_not_kept_for_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_http, "_IDLE_SECONDS", 0.0)

    async def scenario(gateway: FakeGateway, server: Server) -> None:
        gateway.on("/a", ok())
        for _ in range(2):
            await server.exchange("/a", b"{}", timeout=5)
        assert gateway.connections == 2

    with_gateway(scenario)


@pytest.mark.parametrize(("reply", "words"), [(CUT, "without an answer"), (SILENCE, "within 0.1 s")])
def test_an_error_after_sending_is_marked_as_sent(reply: Reply, words: str) -> None:
    async def scenario(gateway: FakeGateway, server: Server) -> None:
        gateway.on("/a", reply)
        with pytest.raises(ExchangeError, match=words) as caught:
            await server.exchange("/a", b"{}", timeout=0.1)
        assert caught.value.sent
        assert server.connections == 0

    with_gateway(scenario)


def test_an_error_of_a_refused_connection_is_marked_as_not_sent() -> None:
    async def scenario() -> None:
        with socket.socket() as sock:
            sock.bind(("127.0.0.1", 0))  # the socket does not listen
            server = Server(f"http://127.0.0.1:{sock.getsockname()[1]}")
            with pytest.raises(ExchangeError, match="Connection refused") as caught:
                await server.exchange("/", b"{}", timeout=5)
        assert not caught.value.sent

    asyncio.run(scenario())


def test_a_unix_socket_can_be_the_address_and_a_missing_socket_is_an_error(tmp_path: Path) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"{}")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi")
        writer.close()

    async def scenario() -> None:
        listening = await asyncio.start_unix_server(serve, tmp_path / "s")
        server = Server(f"unix:{tmp_path / 's'}")
        assert (await server.exchange("/", b"{}", timeout=5)).body == b"hi"
        server.close()
        listening.close()
        with pytest.raises(ExchangeError, match="No such file"):
            await Server(f"unix:{tmp_path / 'missing'}").exchange("/", b"{}", timeout=5)

    asyncio.run(scenario())


def test_a_request_has_the_given_method_fields_and_length() -> None:
    seen = bytearray()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        seen.extend(await reader.readuntil(b"\r\n\r\n"))
        seen.extend(await reader.readexactly(4))
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    async def scenario() -> None:
        listening = await asyncio.start_server(serve, "127.0.0.1", 0)
        server = Server(f"http://127.0.0.1:{listening.sockets[0].getsockname()[1]}")
        await server.exchange("/p?q", b"data", timeout=5, method="PUT", headers=(("x-token", "t"),))
        server.close()
        listening.close()

    asyncio.run(scenario())
    head, _, body = bytes(seen).partition(b"\r\n\r\n")
    lines = head.split(b"\r\n")
    assert lines[0] == b"PUT /p?q HTTP/1.1"
    assert lines[1].startswith(b"host: 127.0.0.1:")
    assert lines[-2:] == [b"x-token: t", b"content-length: 4"]
    assert body == b"data"


@pytest.mark.parametrize(
    ("answer", "status", "body"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc", 200, b"abc"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", 200, b""),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n1\r\nd\r\n0\r\n\r\n", 200, b"abcd"),
        (b"HTTP/1.1 200 OK\r\n\r\nuntil the end", 200, b"until the end"),
        (b"HTTP/1.0 200 OK\r\n\r\n", 200, b""),
        (b"HTTP/1.1 204 No Content\r\nContent-Length: 5\r\n\r\n", 204, b""),
        (b"HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n", 304, b""),
    ],
)
def test_answers_with_every_kind_of_framing_are_read(answer: bytes, status: int, body: bytes) -> None:
    async def scenario(server: Server) -> None:
        found = await server.exchange("/", b"{}", timeout=5)
        assert (found.status, found.body) == (status, body)

    with_bytes(answer)(scenario)


def test_a_cancelled_exchange_ends_its_connection() -> None:
    async def scenario(gateway: FakeGateway, server: Server) -> None:
        gateway.on("/a", SILENCE)
        gateway.on("/b", ok())
        task = asyncio.create_task(server.exchange("/a", b"{}", timeout=60))
        await until(lambda: gateway.asked, pause=0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert server.connections == 0
        assert (await server.exchange("/b", b"{}", timeout=5)).status == 200
        assert gateway.connections == 2

    with_gateway(scenario)


def test_running_and_later_requests_fail_when_the_server_object_is_closed() -> None:
    async def scenario(gateway: FakeGateway, server: Server) -> None:
        gateway.on("/a", SILENCE)
        task = asyncio.create_task(server.exchange("/a", b"{}", timeout=60))
        await until(lambda: gateway.asked, pause=0)
        server.close()
        with pytest.raises(ExchangeError):
            await task
        with pytest.raises(ExchangeError, match="closed"):
            await server.exchange("/a", b"{}", timeout=5)

    with_gateway(scenario)


def test_a_stream_returns_each_line_immediately_and_then_signals_its_end() -> None:
    async def scenario(gateway: FakeGateway, server: Server) -> None:
        gateway.on("/a", stream({"n": 1}, {"n": 2}, then="end"))
        async with server.stream("/a", b"{}", timeout=5) as (status, lines):
            assert status == 200
            assert [await lines.next() for _ in range(3)] == [b'{"n": 1}', b'{"n": 2}', None]
        gateway.on("/a", ok())
        await server.exchange("/a", b"{}", timeout=5)
        assert gateway.connections == 1  # the client had read the whole answer

    with_gateway(scenario)


def test_a_stream_leaves_the_last_idle_connection_to_other_requests() -> None:
    async def scenario(gateway: FakeGateway, server: Server) -> None:
        gateway.on("/renew", ok())
        gateway.on("/watch", stream({"n": 1}, then="stay"))
        await server.exchange("/renew", b"{}", timeout=5)
        async with server.stream("/watch", b"{}", timeout=5):
            assert server.connections == 2

    with_gateway(scenario)


def test_lines_do_not_depend_on_how_the_bytes_arrive() -> None:
    text = b'{"a":1}\n{"b":2}\n\n{"c":3}'
    chunks = b"".join(b"1\r\n" + bytes([byte]) + b"\r\n" for byte in text)

    async def scenario(server: Server) -> None:
        async with server.stream("/", b"{}", timeout=5) as (_, lines):
            assert [await lines.next() for _ in range(4)] == [b'{"a":1}', b'{"b":2}', b'{"c":3}', None]

    with_bytes(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + chunks + b"0\r\n\r\n")(scenario)


def test_a_stream_that_breaks_off_raises_an_error_and_can_be_closed_early() -> None:
    async def scenario(gateway: FakeGateway, server: Server) -> None:
        gateway.on("/a", stream({"n": 1}, then="cut"))
        async with server.stream("/a", b"{}", timeout=5) as (_, lines):
            assert await lines.next() == b'{"n": 1}'
            with pytest.raises(ExchangeError, match="inside its answer"):
                await lines.next()
        gateway.on("/a", stream({"n": 1}, then="stay"))
        async with server.stream("/a", b"{}", timeout=5):
            assert server.connections == 1
        assert server.connections == 0

    with_gateway(scenario)


def test_a_cancelled_read_of_a_stream_loses_nothing() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"{}")
        writer.write(b'HTTP/1.1 200 OK\r\n\r\n{"a":')
        await reader.read()
        writer.close()

    async def scenario() -> None:
        writers: list[asyncio.StreamWriter] = []

        async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writers.append(writer)
            await serve(reader, writer)

        listening = await asyncio.start_server(connected, "127.0.0.1", 0)
        server = Server(f"http://127.0.0.1:{listening.sockets[0].getsockname()[1]}")
        async with server.stream("/", b"{}", timeout=5) as (_, lines):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.02):
                    await lines.next()
            writers[0].write(b"1}\n")
            assert await lines.next() == b'{"a":1}'
        server.close()
        listening.close()

    asyncio.run(scenario())


def test_an_unread_stream_makes_the_server_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_http, "_BUFFER_MAX", 1000)
    size = 8_000_000

    async def scenario() -> None:
        sent = asyncio.Event()

        async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.readuntil(b"{}")
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n" + b"x" * size + b"\n")
            await writer.drain()
            sent.set()
            writer.close()

        listening = await asyncio.start_server(connected, "127.0.0.1", 0)
        server = Server(f"http://127.0.0.1:{listening.sockets[0].getsockname()[1]}")
        async with server.stream("/", b"{}", timeout=5) as (_, lines):
            connection = next(iter(server._pool.get().in_use))
            await until(lambda: connection._paused, 5, pause=0)
            assert connection._size < size / 2
            assert len(await lines.next() or b"") == size
            await sent.wait()
        server.close()
        listening.close()

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        (b"", "without an answer"),
        (b"HTTP/1.1 200 OK\r\nConte", "without an answer"),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nab", "inside its answer"),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", "not valid HTTP"),
        (b"SSH-2.0-OpenSSH\r\n\r\n", "not valid HTTP"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab", "inside its answer"),
        (b"HTTP/1.1 200 OK\r\nA: " + b"b" * 600_000 + b"\r\n\r\n", "head has more than"),
    ],
)
def test_an_incomplete_answer_is_an_error_with_its_reason(answer: bytes, words: str) -> None:
    async def scenario(server: Server) -> None:
        with pytest.raises(ExchangeError, match=words):
            await server.exchange("/", b"{}", timeout=5)

    with_bytes(answer)(scenario)


def test_an_answer_above_the_size_limit_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_http, "BODY_MAX", 10)

    async def scenario(server: Server) -> None:
        with pytest.raises(ExchangeError, match="more than 10 bytes"):
            await server.exchange("/", b"{}", timeout=5)

    with_bytes(b"HTTP/1.1 200 OK\r\n\r\n" + b"x" * 11)(scenario)


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nxHTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\ny",
        b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 1\r\n\r\nx",
    ],
    ids=["two answers to one request", "the server ends it"],
)
def test_a_connection_is_not_reused_after_extra_bytes_or_a_close(answer: bytes) -> None:
    async def scenario(server: Server) -> None:
        assert (await server.exchange("/", b"{}", timeout=5)).body == b"x"
        assert server.connections == 0

    with_bytes(answer, answer)(scenario)


def test_interim_answers_and_trailers_are_skipped() -> None:
    answer = (
        b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 400 Bad Request\r\nTransfer-Encoding: chunked\r\nTrailer: A\r\n\r\n"
        b"2\r\nhi\r\n0\r\nA: b\r\n\r\n"
    )

    async def scenario(server: Server) -> None:
        found = await server.exchange("/", b"{}", timeout=5)
        assert (found.status, found.body) == (400, b"hi")
        assert server.connections == 1

    with_bytes(answer, answer)(scenario)


@pytest.mark.parametrize("url", ["127.0.0.1:2379", "https://", "http://", "ftp://a", ""])
def test_the_error_for_a_wrong_address_shows_a_correct_address(url: str) -> None:
    with pytest.raises(HttpClientError, match="http://HOST:PORT"):
        Server(url)
