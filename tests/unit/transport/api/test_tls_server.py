"""The small HTTP server with TLS, in both event loops: the names of clients, and the reasons for refusals."""

import asyncio
import shutil
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Literal

import pytest
import uvloop

from balancer.config.model import ClusterTls
from balancer.transport.api import tls_server
from balancer.transport.api.http_server import HttpServer, Request, Response
from balancer.transport.api.tls_server import ServerTls
from balancer.transport.sockets import last_answer
from balancer.transport.tls.member_tls import MemberTls
from tests.support.network.certificates import Pair, authority, client_hello, issued, tls_files

DEADLINE = 20.0
GET = b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
BIG = 8 * 1024 * 1024
LOOPS = {"uvloop": uvloop.new_event_loop, "asyncio": asyncio.new_event_loop}

type Connected = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def client() -> Pair:
    return issued(common_name="alice", usage="clientAuth")


class Server:
    """A server that answers with the name of the client. `refused` has the reasons why clients were refused."""

    def __init__(self) -> None:
        self.refused: list[str] = []
        self.contexts = 0  # the number of handshakes that began
        self.port = 0

    async def answer(self, request: Request) -> Response:
        """Answer with the name of the client, or with much data."""
        return Response(200, bytes(BIG) if request.path == "/big" else f"<{request.client.common_name}>".encode())

    async def connect(self, pair: Pair | None = None, *, tls: bool = True) -> Connected:
        """Connect as a client that has this certificate."""
        context = None
        if tls:
            context = ssl.create_default_context(cafile=str(authority().cert_path))
            if pair is not None:
                context.load_cert_chain(pair.cert_path, pair.key_path)
        return await asyncio.open_connection("127.0.0.1", self.port, ssl=context)

    async def ask(self, pair: Pair | None = None, data: bytes = GET, *, tls: bool = True) -> bytes:
        """Return everything that the server sends."""
        reader, writer = await self.connect(pair, tls=tls)
        try:
            writer.write(data)
            return await reader.read()
        finally:
            writer.close()


def begin_of_handshake() -> bytes:
    """Return the first message of a client in a handshake."""
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="x").do_handshake()
    return outgoing.read()


def member_tls(client_auth: Literal["required", "optional"] = "required") -> MemberTls:
    return MemberTls(ClusterTls(**tls_files(issued("127.0.0.1")), client_auth=client_auth))


@asynccontextmanager
async def serving(tls: MemberTls | None = None, *, required: bool = True) -> AsyncIterator[Server]:
    tls, found = tls or member_tls(), Server()
    server = HttpServer(found.answer, cancel_when_gone=True)
    sock = socket.create_server(("127.0.0.1", 0))
    found.port = sock.getsockname()[1]

    def context() -> ssl.SSLContext:
        found.contexts += 1
        return tls.for_clients()

    await server.start(sock, ServerTls(context, required, lambda _, why: found.refused.append(why)))
    try:
        async with asyncio.timeout(DEADLINE):
            yield found
    finally:
        await server.close()


@pytest.fixture(params=list(LOOPS))
def run(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Callable[[Awaitable[None]], None]:
    monkeypatch.setattr(last_answer, "LINGER", 0.2)

    def running(story: Awaitable[None]) -> None:
        async def whole() -> None:
            await story

        with asyncio.Runner(loop_factory=LOOPS[request.param]) as runner:
            runner.run(whole())

    return running


def test_a_verified_certificate_names_the_client(run: Callable[[Awaitable[None]], None]) -> None:
    async def story() -> None:
        async with serving() as server:
            assert (await server.ask(client())).endswith(b"<alice>")
            twice = GET.replace(b"close", b"keep-alive") + GET
            assert (await server.ask(client(), twice)).count(b"<alice>") == 2
            assert server.refused == []

    run(story())


def test_a_long_answer_arrives_whole(run: Callable[[Awaitable[None]], None]) -> None:
    async def story() -> None:
        async with serving() as server:
            answer = await server.ask(client(), GET.replace(b"/ ", b"/big ", 1))
            assert len(answer.partition(b"\r\n\r\n")[2]) == BIG

    run(story())


def test_a_refused_client_gets_the_reason(run: Callable[[Awaitable[None]], None]) -> None:
    expired = issued(common_name="alice", expired=True)
    foreign = issued(common_name="alice", ca="another authority")

    async def story() -> None:
        async with serving() as server:
            for pair, alert, reason in (
                (None, "CERTIFICATE_REQUIRED", "it has no certificate"),
                (expired, "CERTIFICATE_EXPIRED", "its certificate is not accepted: certificate has expired"),
                (foreign, "UNKNOWN_CA", "its certificate is not accepted: unable to get local issuer certificate"),
            ):
                with pytest.raises(ssl.SSLError, match=alert):
                    await server.ask(pair)
                assert server.refused.pop() == reason
            assert b"400 Bad Request" in await server.ask(tls=False)
            assert server.refused == ["it does not use TLS"]

    run(story())


def test_a_client_that_left_before_its_handshake_is_not_logged_as_refused(
    run: Callable[[Awaitable[None]], None],
) -> None:
    async def story() -> None:
        async with serving() as server:
            with socket.create_connection(("127.0.0.1", server.port)) as impatient:
                impatient.sendall(client_hello())
            assert (await server.ask(client())).endswith(b"<alice>")
            assert (server.refused, server.contexts) == ([], 1)

    run(story())


def test_clients_without_tls_or_a_certificate_can_be_allowed(run: Callable[[Awaitable[None]], None]) -> None:
    async def story() -> None:
        async with serving(member_tls("optional"), required=False) as server:
            assert (await server.ask(tls=False)).endswith(b"<>")
            assert (await server.ask()).endswith(b"<>")
            assert (await server.ask(client())).endswith(b"<alice>")
            assert server.refused == []

    run(story())


def test_silent_connections_do_not_keep_clients_out(
    run: Callable[[Awaitable[None]], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls_server, "STRANGERS_MAX", 3)

    async def story() -> None:
        async with serving() as server:
            silent = [await asyncio.open_connection("127.0.0.1", server.port) for _ in range(6)]
            assert (await server.ask(client())).endswith(b"<alice>")
            for reader, _ in silent[:3]:
                assert await reader.read() == b""
            for _, writer in silent:
                writer.close()

    run(story())


@pytest.mark.parametrize("size", [1, 5, 100])
def test_connections_with_incomplete_messages_do_not_keep_clients_out(
    size: int, run: Callable[[Awaitable[None]], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls_server, "AT_ONCE", 1)
    monkeypatch.setattr(tls_server, "SLOW", 2 * DEADLINE)

    async def story() -> None:
        async with serving() as server:
            strangers = [await server.connect(tls=False) for _ in range(2)]
            for _, writer in strangers:
                writer.write(begin_of_handshake()[:size])
            assert (await server.ask(client())).endswith(b"<alice>")
            for _, writer in strangers:
                writer.close()

    run(story())


def test_a_silent_connection_is_closed(run: Callable[[Awaitable[None]], None], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls_server, "HANDSHAKE_TIMEOUT", 0.05)

    async def story() -> None:
        async with serving() as server:
            reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
            assert await reader.read() == b""
            writer.close()

    run(story())


def test_a_client_in_its_handshake_is_disconnected_when_the_server_closes(
    run: Callable[[Awaitable[None]], None],
) -> None:
    async def story() -> None:
        async with serving() as server:
            reader, writer = await server.connect(tls=False)
            writer.write(begin_of_handshake())
            while not server.contexts:
                await asyncio.sleep(0)
        async with asyncio.timeout(DEADLINE):
            with suppress(ConnectionResetError):
                await reader.read()  # ends after the answer of the server
        writer.close()

    run(story())


def test_new_connections_use_renewed_files(run: Callable[[Awaitable[None]], None], tmp_path: Path) -> None:
    names = ("ca", "cert", "key")

    def write(pair: Pair) -> None:
        for name, path in zip(names, (authority().cert_path, pair.cert_path, pair.key_path), strict=True):
            shutil.copy(path, tmp_path / name)

    write(issued("127.0.0.1", "old.test"))
    tls = MemberTls(ClusterTls(**{name: str(tmp_path / name) for name in names}))

    async def story() -> None:
        async with serving(tls) as server:
            old = await server.connect(client())
            write(issued("127.0.0.1", "new.test"))
            while "new.test" not in tls._contexts.own.names:
                assert tls.renew() == ""
            new = await server.connect(client())
            for name, (reader, writer) in (("old.test", old), ("new.test", new)):
                assert ("DNS", name) in writer.get_extra_info("peercert")["subjectAltName"]
                writer.write(GET)
                assert (await reader.read()).endswith(b"<alice>")
                writer.close()

    run(story())
