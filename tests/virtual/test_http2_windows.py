"""The windows of responses from HTTP/2 backends grow with the distance, within the worker's budget."""

import pytest

from balancer.proxy.upstream.connections import http2_window
from balancer.proxy.upstream.connections.http2_window import FIRST_WINDOW
from tests.support.daemons.scripted import request
from tests.support.virtual import network
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.http2_peers import Http2Backend
from tests.support.virtual.network import Peer

MIB = 2**20
BUDGET = 8 * MIB
BODY = bytes(range(256)) * (4 * MIB // 256)


@pytest.fixture
def backend(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(http2_window, "BUDGET", BUDGET)
    virtual.start("pools: {app: {protocol: http2, buffer_responses: off, backends: [10.0.0.1:80]}}")
    made = Http2Backend(virtual)
    made.round_trip = 0.04
    made.on_call = lambda call: (call.head(200, [(b"content-length", b"%d" % len(BODY))]), call.end(BODY))
    yield made
    made.close()


def free(virtual: VirtualDaemon) -> int:
    [worker] = virtual.processes.workers.values()
    [backend] = worker.server.snapshot.backends.values()
    return backend.connections.windows.free


def stop_after(virtual: VirtualDaemon, size: int) -> Peer:
    """Return a client that has read `size` bytes at once, and then nothing."""
    client = virtual.connect().send(request("/"))
    while len(client.buffer) < size:
        client.more()
    virtual.advance(1)
    return client


def test_a_distant_response_needs_few_round_trips(virtual, backend) -> None:
    began = virtual.now
    assert virtual.connect().send(request("/")).response().body == BODY
    assert (virtual.now - began) / backend.round_trip < 7  # instead of 16
    assert free(virtual) == BUDGET


def test_the_window_of_a_near_backend_stays(virtual, backend) -> None:
    backend.round_trip = 0.0
    stop_after(virtual, MIB)
    assert free(virtual) == BUDGET


def test_the_window_of_a_client_that_never_reads_stays(virtual, backend, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network, "BUFFER", 4 * MIB)  # the kernel may allow less
    stop_after(virtual, 0)
    assert free(virtual) == BUDGET


def test_clients_that_stop_reading_hold_at_most_the_budget(virtual, backend) -> None:
    clients = [stop_after(virtual, MIB) for _ in range(12)]
    unread = [len(BODY) - len(call.unsent) - len(one.buffer) for call, one in zip(backend.calls, clients, strict=True)]
    assert max(unread) > 3 * FIRST_WINDOW
    assert sum(unread) <= BUDGET + len(clients) * 3 * FIRST_WINDOW  # the first window, the socket, and one write
    assert 0 <= free(virtual) < BUDGET / 2
    for client in clients[:6]:
        client.reset()
    assert all(client.response().body == BODY for client in clients[6:])
    assert free(virtual) == BUDGET


@pytest.mark.parametrize("size", [MIB, 3 * MIB], ids=["incomplete", "complete"])
def test_what_has_arrived_is_delivered_before_the_connection_ends(virtual, backend, size: int) -> None:
    client = stop_after(virtual, size)
    assert free(virtual) < BUDGET
    sent = len(BODY) - len(backend.calls[0].unsent)
    assert (sent == len(BODY)) == (size > MIB)
    backend.links[0].transport.close()
    virtual.advance(1)
    client.head()
    while len(client.buffer) < sent and client.more():
        pass
    assert client.buffer == BODY[:sent]
    virtual.advance(1)
    virtual.logged(reason="ok" if size > MIB else "upstream_truncated")
    assert free(virtual) == BUDGET


def test_the_window_of_a_slow_client_shrinks_again(virtual, backend) -> None:
    backend.on_call = lambda call: call.answer(3 * BODY)
    client = stop_after(virtual, MIB)
    assert free(virtual) < BUDGET
    while free(virtual) < BUDGET:
        client.buffer = b""
        client.more()
        virtual.advance(0.1)
    assert backend.calls[0].unsent
