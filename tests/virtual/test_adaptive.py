"""The strategy `adaptive` takes neither idle streams for load, nor quick rejections for speed."""

from collections.abc import Callable

import pytest

from tests.support.daemons.scripted import Message, request
from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import HOLD, Backend, Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.network import Peer

PAGE = Reply(after=0.2)
UPGRADE = ("Connection: Upgrade", "Upgrade: websocket")
HEADS = {
    "/socket": "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
    "/events": "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n",
    "/download": "HTTP/1.1 200 OK\r\nContent-Length: 9999999\r\n\r\n",
}


def file_for(size: int, keys: str = "strategy: adaptive") -> str:
    return f"""
        workers: 2
        listeners: {{web: {{bind: 127.0.0.1:8080}}, tcp: {{bind: 127.0.0.1:8081, tcp: app}}}}
        pools: {{app: {{{keys}, backends: {[f"10.0.0.{number + 1}:80" for number in range(size)]}}}}}
    """


def replies(to_streams: Reply) -> Callable[[Message], Reply]:
    return lambda asked: PAGE if asked.target == "/page" else to_streams


@pytest.fixture
def backends(virtual: VirtualDaemon) -> list[Backend]:
    made = [virtual.backend(f"10.0.0.{number}:80") for number in (1, 2, 3)]
    for backend in made:
        backend.reply = replies(HOLD)
    return made


def open_streams(virtual: VirtualDaemon, target: str, count: int) -> list[Peer]:
    """All use the first worker, so the second knows them only from the shared memory."""
    listener = "tcp" if target == "/tcp" else "web"
    fields = UPGRADE if target == "/socket" else ()
    clients = []
    for _ in range(count):
        clients.append(virtual.connect(listener, worker=0).send(request(target, *fields)))
        for backend in virtual.backends():
            if backend.held:
                backend.take().send(HEADS.get(target, "hello"))
    return clients


def counts(backends: list[Backend], target: str) -> list[int]:
    return [backend.targets.count(target) for backend in backends]


@pytest.mark.parametrize("target", others_in_ci([*HEADS, "/tcp"]))
def test_streams_do_not_move_pages_while_they_last_or_afterwards(virtual, backends, target: str) -> None:
    virtual.start(file_for(2, "strategy: round_robin"))
    clients = open_streams(virtual, target, 12)
    virtual.reload(file_for(3))
    virtual.advance(1.5)
    virtual.traffic(30, 1, "/page")
    assert counts(backends, "/page") == pytest.approx([10] * 3, abs=2)
    for client in clients:
        client.reset()
    virtual.traffic(30, 1, "/page")
    assert counts(backends, "/page") == pytest.approx([20] * 3, abs=2)


@pytest.mark.parametrize("keys", others_in_ci(["strategy: adaptive", "strategy: adaptive, sticky: cookie"]))
@pytest.mark.parametrize("target", others_in_ci(["/socket", "/events", "/tcp"]))
def test_new_streams_go_to_the_backend_that_has_fewest(virtual, backends, target: str, keys: str) -> None:
    virtual.start(file_for(2, keys))
    open_streams(virtual, target, 8)
    virtual.reload(file_for(3, keys))
    open_streams(virtual, target, 7)
    assert counts(backends, target) == [5] * 3


@pytest.mark.parametrize("status", others_in_ci([404, 403, 429]))
def test_a_backend_that_rejects_pages_gets_at_most_its_share(virtual, backends, status: int) -> None:
    virtual.start(file_for(3))
    backends[0].reply = Reply(status)
    virtual.traffic(60, 0.5, "/page")
    calls = virtual.traffic(60, 1, "/page")
    assert sum(call.status == status for call in calls) <= 20


def test_a_backend_that_rejects_only_websockets_gets_at_most_its_share_of_them(virtual, backends) -> None:
    virtual.start(file_for(2))
    backends[0].reply = replies(Reply(403))
    open_streams(virtual, "/socket", 10)
    before = counts(backends, "/socket")[1]
    for _ in range(10):
        virtual.traffic(30, 0.2, "/page", worker=0)
        open_streams(virtual, "/socket", 1)
    assert counts(backends, "/socket")[1] - before >= 5
