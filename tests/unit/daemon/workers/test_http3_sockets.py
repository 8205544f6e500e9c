"""Banks of real UDP sockets. Locks only show between processes, so `read` stands for the workers."""

import select
import socket
from collections.abc import Iterator

import pytest

from balancer.config.model import Bind
from balancer.daemon.workers import http3_sockets
from balancer.daemon.workers.http3_sockets import BANK_MAX, Bank, Http3Sockets
from balancer.transport.quic.steering import id_prefix
from balancer.transport.sockets.listening import BindError
from balancer.transport.sockets.socket_group import extend, index_of


class Site:
    def __init__(self) -> None:
        group: list[socket.socket] = []
        extend(group, Bind(host="127.0.0.1", udp=True), 1, exclusive=True)
        self.bind = Bind(host="127.0.0.1", port=group[0].getsockname()[1], udp=True)
        self.sockets = Http3Sockets()
        self.sockets.inherit(self.bind, reversed(group), b"", ())  # as from systemd
        self.group = self.sockets.groups[self.bind]
        self.read: set[int] = set()

    def take(self, workers: int) -> Bank:
        self.sockets.prepare([("web", self.bind)], range(workers))
        self.sockets.apply()
        return self.sockets.banks[0]

    def receiver_of(self, packet: bytes) -> int:
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.sendto(packet, (self.bind.host, self.bind.port))
        poll = select.poll()
        for sock in self.group.sockets:
            poll.register(sock, select.POLLIN)
        ((descriptor, _),) = poll.poll(30_000)
        (sock,) = (each for each in self.group.sockets if each.fileno() == descriptor)
        sock.recv(100)
        return index_of(sock)

    def receivers_of_new_clients(self) -> set[int]:
        return {self.receiver_of(b"\xc0\0\0\0\1\x08" + number.to_bytes(4) * 2) for number in range(8)}


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    site = Site()
    monkeypatch.setattr(http3_sockets, "has_reader", lambda sock: index_of(sock) in site.read)
    yield site
    site.sockets.close()


def test_a_reload_keeps_the_bank(site: Site) -> None:
    assert site.take(2) is site.take(2)


def test_new_clients_go_to_the_new_bank_and_old_ones_stay(site: Site) -> None:
    site.take(2)
    bank = site.take(3)
    bank.steer(bank.indexes)
    assert site.receivers_of_new_clients() == {2, 3, 4}
    assert [site.receiver_of(b"\x40" + id_prefix(index)) for index in range(5)] == list(range(5))


def test_new_clients_avoid_the_socket_of_a_dead_worker(site: Site) -> None:
    site.take(4).steer({0, 2, 3})
    assert site.receivers_of_new_clients() == {2, 3}


def test_a_socket_is_used_again_only_without_a_reader(site: Site) -> None:
    site.read = {1}
    assert site.take(2).indexes == range(2, 4)
    assert site.take(1).indexes == range(1)


def test_the_bank_of_a_predecessor_is_reserved_until_it_has_left(site: Site) -> None:
    site.group.reserved = (0, 1)
    assert site.take(1).indexes == range(2, 3)
    site.sockets.own()
    assert site.take(2).indexes == range(2)


def test_the_sockets_of_a_failed_successor_keep_their_indexes(site: Site) -> None:
    site.take(2)
    heir = Http3Sockets()
    heir.inherit(site.bind, [sock.dup() for sock in site.group.sockets], b"", (0, 1))
    heir.prepare([("web", site.bind)], range(3))
    site.sockets.adopt(site.bind, [sock.fileno() for sock in heir.groups[site.bind].sockets])
    site.take(5).steer(range(7))
    heir.close()
    assert [site.receiver_of(b"\x40" + id_prefix(index)) for index in range(7)] == list(range(7))


def test_a_group_closes_after_its_last_reader(site: Site) -> None:
    site.take(2)
    site.read = {1}
    site.sockets.retire()
    assert site.sockets.close_unused()
    assert site.sockets.groups
    site.read = set()
    assert not site.sockets.close_unused()
    assert {sock.fileno() for sock in site.group.sockets} == {-1}


def test_a_group_has_a_bound(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http3_sockets, "GROUP_MAX", BANK_MAX + 1)
    site.read = set(site.take(256).indexes)
    assert site.take(2).indexes == range(BANK_MAX, BANK_MAX + 1)
    with pytest.raises(BindError, match="wait until some have ended"):
        site.take(3)


def test_an_incomplete_group_is_not_inherited(site: Site) -> None:
    heir = Http3Sockets()
    heir.inherit(site.bind, [site.group.sockets[1].dup()], b"", ())
    assert not heir.groups


def test_the_port_of_another_daemon_is_refused(site: Site) -> None:
    other = Http3Sockets()
    with pytest.raises(BindError, match="already in use"):
        other.prepare([("web", site.bind)], [0])
    other.undo()
    assert not other.groups
