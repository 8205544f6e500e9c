"""A client tries all addresses of a server's name. An address that does not answer delays only one connection."""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

import pytest

from balancer.client import Coordination
from balancer.client.errors import NotReachedError
from balancer.client.http import Server
from balancer.client.tls import Tls
from balancer.transport.api.http_client import ExchangeError
from tests.support.cluster.coordination_fake import SILENCE, FakeGateway, ok
from tests.support.network.certificates import authority, issued
from tests.unit.client.unhurried import run_unhurried

PATH = "/v3/kv/range"
NAMED = "http://etcd.test:2379"


@pytest.fixture
def resolve(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Return `to(*ports)`: after this call, every name has the address 127.0.0.1 with these ports, in this order."""

    def to(*ports: int) -> None:
        async def addresses(*_: Any) -> dict[Any, int]:
            return {("127.0.0.1", port): socket.AF_INET for port in ports}

        monkeypatch.setattr("balancer.client.connect.resolve", addresses)

    return to


@contextmanager
def machine_that_is_off() -> Iterator[int]:
    """A port that neither accepts nor refuses connections."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full:
        with closing(socket.create_connection(full.getsockname())):  # takes the only place in the queue
            yield full.getsockname()[1]


def run(scenario: Callable[[], Awaitable[None]]) -> None:
    async def running() -> None:
        async with asyncio.timeout(30):
            await scenario()

    run_unhurried(running())


def test_silent_addresses_leave_time_for_an_address_that_answers(resolve: Callable[..., None]) -> None:
    async def scenario() -> None:
        async with FakeGateway() as gateway:
            gateway.on(PATH, ok())
            with machine_that_is_off() as one, machine_that_is_off() as two:
                resolve(one, 1, two, int(gateway.url.rpartition(":")[2]))
                async with Coordination([NAMED], timeout=3.0) as client:
                    for _ in range(2):
                        await client.get("a")
            assert len(gateway.asked) == 2

    run(scenario)


def test_an_address_that_did_not_answer_is_tried_last_next_time(resolve: Callable[..., None]) -> None:
    async def scenario() -> None:
        async with FakeGateway() as one, FakeGateway() as two:
            one.on(PATH, SILENCE)
            two.on(PATH, ok())
            resolve(*(int(gateway.url.rpartition(":")[2]) for gateway in (one, two)))
            async with Coordination([NAMED], timeout=0.5) as client:
                with pytest.raises(NotReachedError):
                    await client.get("a")
                for _ in range(3):
                    await client.get("a")
            assert (len(one.asked), len(two.asked)) == (1, 3)

    run(scenario)


def test_the_error_contains_the_reason_if_all_addresses_of_a_name_refuse(resolve: Callable[..., None]) -> None:
    async def scenario() -> None:
        resolve(1, 2)
        server = Server(NAMED)
        with pytest.raises(ExchangeError, match=r"cannot talk to http://etcd.test:2379: Connection refused") as caught:
            await server.exchange(PATH, b"{}", timeout=5)
        assert not caught.value.sent

    run(scenario)


def test_the_certificate_must_match_the_address_or_the_configured_name(
    resolve: Callable[..., None],
) -> None:
    served, trusted = issued("etcd.internal"), str(authority().cert_path)

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"{}")
        writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}")

    async def scenario() -> None:
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(served.cert_path, served.key_path)
        async with await asyncio.start_server(answer, "127.0.0.1", 0, ssl=context) as listening:
            resolve(listening.sockets[0].getsockname()[1])
            for tls, refusal in (
                (Tls(ca=trusted), "its certificate is refused: Hostname mismatch"),
                (Tls(server_name="etcd.internal"), "its certificate is refused: unable to get local issuer"),
            ):
                with pytest.raises(ExchangeError, match=refusal):
                    await Server("https://etcd.test:2379", tls).exchange(PATH, b"{}", timeout=5)
            server = Server("https://etcd.test:2379", Tls(ca=trusted, server_name="etcd.internal"))
            assert (await server.exchange(PATH, b"{}", timeout=5)).status == 200
            server.close()

    run(scenario)
