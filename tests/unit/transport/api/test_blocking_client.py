"""The client of commands answers and fails exactly as the asynchronous client does."""

import asyncio
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from balancer.client.http import Server
from balancer.transport.api.blocking_client import Connection
from balancer.transport.api.http_client import HEAD_MAX, ExchangeError, Response

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nRetry-After: 3\r\n\r\nok"


def exchange(url: str, path: str, body: bytes, *, timeout: float, method: str, headers=()) -> Response:
    with closing(Connection(url, timeout)) as connection:
        return connection.ask(method, path, body, headers)


@contextmanager
def answering(listener: socket.socket, answer: bytes, times: int = 2) -> Iterator[list[bytes]]:
    requests: list[bytes] = []

    def serve() -> None:
        for _ in range(times):
            with listener.accept()[0] as connection, suppress(ConnectionError):
                requests.append(connection.recv(65536))
                connection.sendall(answer)

    listener.settimeout(10)
    server = threading.Thread(target=serve)
    server.start()
    yield requests
    server.join()


def outcome(exchange: Callable[[], Response]) -> object:
    try:
        return exchange()
    except ExchangeError as error:
        return str(error), error.sent


def of_both_clients(url: str, timeout: float = 10) -> object:
    options = {"timeout": timeout, "method": "PATCH", "headers": (("authorization", "Bearer x"),)}

    async def with_loop() -> Response:
        server = Server(url)
        try:
            return await server.exchange("/a", b"{}", **options)
        finally:
            server.close()

    result = outcome(lambda: exchange(url, "/a", b"{}", **options))
    assert result == outcome(lambda: asyncio.run(with_loop()))
    return result


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (OK, "body=b'ok', retry_after=b'3'"),
        (b"HTTP/1.1 100 Continue\r\n\r\n" + OK, "status=200"),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n", "body=b'ok'"),
        (b"HTTP/1.0 404 No\r\n\r\nuntil the end", "body=b'until the end'"),
        (OK[:-1], "ended inside its answer"),
        (b"", "ended without an answer"),
        (b"SSH-2.0-OpenSSH\r\n", "not valid HTTP"),
        (b"HTTP/1.1 200 OK\r\nA: " + b"a" * HEAD_MAX, "head has more than"),
    ],
    ids=["length", "interim", "chunked", "unframed", "cut off", "closed", "other protocol", "long head"],
)
def test_answers(answer: bytes, expected: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, answering(listener, answer) as requests:
        assert expected in str(of_both_clients(f"http://localhost:{listener.getsockname()[1]}"))
    assert requests[0] == requests[1]


def test_a_unix_socket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)  # the whole path may be too long for a socket
    assert of_both_clients("unix:admin") == ("cannot talk to unix:admin: No such file or directory", False)
    assert "too long" in str(of_both_clients("unix:" + "a" * 200))
    with socket.create_server("admin", family=socket.AF_UNIX) as listener, answering(listener, OK):
        assert of_both_clients("unix:admin") == Response(200, b"ok", b"3")


def test_a_server_that_refuses_or_hangs() -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        assert of_both_clients(url) == (f"cannot talk to {url}: Connection refused", False)
        server.listen()
        with pytest.raises(ExchangeError, match=r"no complete answer from .* within 0\.5 s") as raised:
            exchange(url, "/", b"", timeout=0.5, method="GET")
        assert raised.value.sent


def test_a_silent_address_of_a_name_does_not_hide_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as full,
        socket.create_connection(full.getsockname()),
        socket.create_server(("127.0.0.1", 0)) as working,
        answering(working, OK, times=1),
    ):
        records = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", each.getsockname()) for each in (full, working)]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: records)
        assert exchange("http://admin.test", "/", b"", timeout=10, method="GET").body == b"ok"
        records.pop()
        with pytest.raises(ExchangeError, match=r"no connection to http://admin\.test within 0\.1 s"):
            exchange("http://admin.test", "/", b"", timeout=0.1, method="GET")
