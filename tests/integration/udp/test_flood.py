"""A flood of new clients fills the table of sessions. The worker then stops growing, and goes on serving."""

import os
import resource
import socket
import sys
from collections.abc import Iterator
from ipaddress import IPv4Address

import pytest

from balancer.daemon.privileges.privileges import DESCRIPTORS_RESERVED
from balancer.transport.sockets.datagrams import sent_from
from tests.support.daemons.queries import resident
from tests.support.daemons.scripted import Origin, eventually, request
from tests.support.daemons.udp_site import UdpSite

ci, full = pytest.mark.ci, pytest.mark.full

FLOOD = bytes(100)
FIRST_CLIENT = IPv4Address("127.1.0.0")
BURST = 100  # datagrams; they fit into the smallest usual receive buffer
BURSTS_PER_WAIT = 3
LOG_TAIL = 256 * 1024  # bytes; more than the log lines of a burst
FEW_DESCRIPTORS = 400
SLACK = 2 * 1024 * 1024  # bytes for the allocator and the queue of the access log; 2,000 sessions need more


@pytest.fixture
def web() -> Iterator[Origin]:
    with Origin() as origin:
        yield origin


def sockets_within(descriptors: int) -> int:
    return (descriptors - DESCRIPTORS_RESERVED) // 2


def flooded_site(open_site, web: Origin, mode: str, max_sessions: int) -> UdpSite:
    """Its backends answer all but the flood. No timer ends or repeats anything."""
    patience = {"idle": "1h"} | ({"retry_after": "30m"} if mode == "query" else {})
    site = open_site(
        udp={"mode": mode, "max_sessions": max_sessions, **patience},
        top={
            "workers": 1,
            "listeners": {"http": {"bind": "127.0.0.1:0"}},
            "routes": [{"name": "all", "pool": "web"}],
            "pools": {"web": {"backends": [f"127.0.0.1:{web.port}"]}},
        },
    )
    for origin in site.origins:
        origin.answer = lambda seen: [] if seen.datagram == FLOOD else [seen.datagram]
    return site


def wait_for_log(site: UdpSite, target: str) -> None:
    """Otherwise, a fast machine fills the log's queue with megabytes, which would hide or mimic a leak."""

    def is_logged() -> bool:
        with site.scene.log_path.open("rb") as log:
            size = log.seek(0, os.SEEK_END)
            log.seek(max(0, size - LOG_TAIL))
            return target.encode() in log.read()

    assert eventually(is_logged)


def flood(site: UdpSite, clients: range) -> None:
    """Send a datagram from each client. Each burst surrounds an HTTP request, and is followed by a real UDP client."""
    real = site.client()
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        sender.bind(("127.0.0.1", 0))
        for first in clients[::BURST]:
            target = f"/burst/{first}/"
            with site.scene.connect("http") as http:
                for number in range(first, first + BURST):
                    sender.sendmsg([FLOOD], sent_from((FIRST_CLIENT + number).packed), 0, site.address)
                    if number == first + BURST // 2:
                        http.send(request(target, "Connection: close"))
                assert http.response().status == 200
                assert http.rest() == (b"", "fin")
            assert real.send(b"real").receive() == b"real"  # so the worker has read the whole burst
            if first % (BURSTS_PER_WAIT * BURST) == 0:
                wait_for_log(site, target)


def assert_bounded(site: UdpSite, clients: int, sockets: int) -> None:
    """`clients` fill the table, which has room for `sockets`."""
    (worker,) = site.daemon.workers().values()
    empty = resident(worker)
    flood(site, range(2 * clients))  # Python's dictionaries grow once more when their entries change
    memory, descriptors = resident(worker), site.scene.descriptors()
    flood(site, range(2 * clients, 10 * clients))
    assert resident(worker) <= memory + max(SLACK, (memory - empty) // 2)
    assert eventually(lambda: site.scene.descriptors() <= descriptors)
    assert eventually(lambda: sockets - 1 <= site.sessions() <= sockets)  # the real query has ended
    assert eventually(lambda: site.scene.ended("udp", "session_evicted") >= 10 * clients - sockets)
    assert site.dropped() == 0
    assert site.scene.metric("balancer_worker_restarts_total") == 0


@pytest.mark.parametrize(
    ("mode", "limit"),
    [
        pytest.param("query", 300, marks=ci),
        pytest.param("query", 10_000, marks=full),
        pytest.param("session", 10_000, marks=full),
    ],
)
def test_ten_times_the_limit_of_sessions_does_not_grow_the_worker(open_site, web, mode, limit):
    _, descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert_bounded(flooded_site(open_site, web, mode, limit), limit, min(limit, sockets_within(descriptors)))


@pytest.mark.parametrize("mode", [pytest.param("session", marks=ci), pytest.param("query", marks=full)])
def test_a_flood_leaves_descriptors_for_http(open_site, web, mode, tmp_path, monkeypatch):
    limited = tmp_path / "python"
    limited.write_text(f'#!/bin/sh\nulimit -n {FEW_DESCRIPTORS}\nexec "{sys.executable}" "$@"\n')
    limited.chmod(0o700)
    monkeypatch.setattr("sys.executable", str(limited))
    assert_bounded(flooded_site(open_site, web, mode, 10_000), BURST, sockets_within(FEW_DESCRIPTORS))
