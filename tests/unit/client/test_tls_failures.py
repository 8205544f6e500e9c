"""The errors of a client that cannot connect because of TLS, or because TLS is missing."""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from balancer.client import Coordination
from balancer.client.errors import NotReachedError
from balancer.client.tls import Tls
from balancer.config.model import ClusterTls
from balancer.transport.api.http_server import HttpServer, Request, Response
from balancer.transport.api.tls_server import ServerTls
from balancer.transport.tls.member_tls import MemberTls
from tests.support.cluster.single_attempt import once
from tests.support.network.certificates import Pair, authority, issued, tls_files


def server() -> Pair:
    return issued("127.0.0.1")


def client() -> Pair:
    return issued(common_name="alice", usage="clientAuth")


async def answer(request: Request) -> Response:
    return Response(200, b'{"header": {}}', "application/json")


@asynccontextmanager
async def serving(pair: Pair | None) -> AsyncIterator[str]:
    """Start a server with this certificate, which requires client certificates. With None, the server has no TLS."""
    server, sock, tls = HttpServer(answer, cancel_when_gone=True), socket.create_server(("127.0.0.1", 0)), None
    address = f"127.0.0.1:{sock.getsockname()[1]}"
    if pair is not None:
        tls = ServerTls(MemberTls(ClusterTls(**tls_files(pair))).for_clients, True, lambda *_: None)
    await server.start(sock, tls)
    try:
        yield address
    finally:
        await server.close()


def trusting(pair: Pair | None = None, *, ca: str = "test authority", server_name: str | None = None) -> Tls:
    """Return the settings of a client with this certificate. The default is a valid one."""
    return Tls(**tls_files(pair or client(), ca=ca), server_name=server_name)


@pytest.mark.parametrize(
    ("pair", "scheme", "tls", "words"),
    [
        (server, "http", None, "answered: this address requires TLS; write https://"),
        (None, "https", trusting, "it does not use TLS; write http://"),
        (
            server,
            "https",
            lambda: Tls(ca=str(authority().cert_path)),
            "it requires a client certificate; set `cert` and `key`",
        ),
        (
            server,
            "https",
            lambda: trusting(issued(common_name="alice", expired=True)),
            "it refuses the client certificate, which has expired",
        ),
        (
            server,
            "https",
            lambda: trusting(issued(common_name="alice", ca="another authority")),
            "it refuses the client certificate, because it does not trust its authority",
        ),
        (
            server,
            "https",
            lambda: trusting(issued("a.test", usage="serverAuth")),
            "it refuses the client certificate, which is not for clients",
        ),
        (server, "https", lambda: trusting(ca="another authority"), "its authority. After a rotation"),
        (
            server,
            "https",
            lambda: trusting(server_name="n1.test"),
            "connect to a name in the certificate, or set `server_name`",
        ),
        (lambda: issued("127.0.0.1", expired=True), "https", trusting, "is refused: certificate has expired"),
    ],
)
def test_a_failure_names_its_reason_and_the_remedy(
    pair: Callable[[], Pair] | None, scheme: str, tls: Callable[[], Tls] | None, words: str
) -> None:
    async def story() -> None:
        async with serving(pair and pair()) as address:
            async with Coordination(f"{scheme}://{address}", tls=tls and tls(), **once()) as connecting:
                with pytest.raises(NotReachedError) as caught:  # because nothing was applied
                    await connecting.put("a", "b")
        assert words in str(caught.value)

    asyncio.run(story())
