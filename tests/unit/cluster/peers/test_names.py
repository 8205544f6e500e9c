"""Members reach each other although some addresses of their names are silent or outdated, and after a move."""

import asyncio
import socket
from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from balancer.cluster.peers import names
from balancer.cluster.peers.frames import Place
from tests.unit.cluster.peers.test_peers import Site, meet, part, run

SILENT = "127.0.0.9"

type Dns = Callable[..., None]


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> Dns:
    """Let each name have these addresses. Connections to SILENT never complete."""
    connect = names.connected_socket

    async def filtered(family: int, address: tuple[Any, ...]) -> socket.socket:
        if address[0] == SILENT:
            await asyncio.Future()
        return await connect(family, address)

    def answer_with(*ips: str) -> None:
        async def look_up(_loop: object, _host: str, port: int, **_: object) -> list[tuple[Any, ...]]:
            if not ips:
                raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (ip, port)) for ip in ips]

        monkeypatch.setattr(asyncio.BaseEventLoop, "getaddrinfo", look_up)

    monkeypatch.setattr(names, "connected_socket", filtered)
    return answer_with


def by_name(site: Site) -> Any:
    return replace(site.member, address=site.address.replace("127.0.0.1", "member.test"))


def test_a_silent_address_of_a_name_is_skipped(dns: Dns) -> None:
    async def test() -> None:
        one, two = Site(1), Site(2)
        one.knows(by_name(two))
        await one.until(lambda: one.peers.up(2))
        await part(one, two)

    dns(SILENT, "127.0.0.1")
    run(test, "asyncio")


@pytest.mark.parametrize("cached", [(SILENT,), ()], ids=["old address", "no address"])
def test_a_member_is_dialed_where_it_was_seen_while_dns_is_outdated(dns: Dns, cached: tuple[str, ...]) -> None:
    async def test() -> None:
        one, two = Site(1), Site(2)
        two.peers.become(replace(two.peers.identity, is_pinned=True))
        two.knows(one)
        one.knows(by_name(two))
        await one.until(lambda: one.peers.up(2))
        await part(one, two)

    dns(*cached)
    run(test, "asyncio")


def test_a_copy_that_has_kept_the_host_name_is_not_dialed_while_the_original_is_silent(dns: Dns) -> None:
    async def test() -> None:
        one, copy = Site(1), Site(2)
        one.knows(by_name(copy))
        copy.knows(one)
        await one.until(lambda: one.peers.newest_kind(2) is not None)
        assert not one.peers.seen_at
        await part(one, copy)

    dns(SILENT)
    run(test, "asyncio")


def test_a_member_that_has_moved_is_followed_and_its_copy_is_refused() -> None:
    async def test() -> None:
        one, old, new = (Site(number, tells_address=True) for number in (1, 2, 2))
        await meet(one, old)
        new.peers.become(replace(new.peers.identity, moves=1))
        new.knows(one)
        await one.until(lambda: one.peers.members[2].address == new.address and 2 in one.peers.linked())
        await old.until(lambda: old.peers.counters[1].refused)
        assert one.peers.places == {2: Place(1, "n2", new.address)}
        assert not old.peers.up(1)
        await part(one, old, new)

    run(test)
