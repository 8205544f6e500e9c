"""The limit that an overloaded pool finds by itself (`adaptive_concurrency`).

A crowd sends 2.5 times as many requests as the backends can serve. Without a limit, none of them is served in time.
"""

import pytest

from tests.support.daemons.scripted import Message, request
from tests.support.virtual.backends import HOLD, Reply
from tests.support.virtual.daemon import Call, VirtualDaemon

THREADS, WORK = 2, 0.125  # of each backend; seconds for a page
CAPACITY, CROWD = 32, 80  # requests per second
PATIENCE, LINGERS, LONG_POLL = 0.7, 2, 5
SEARCH = 1.5  # seconds in which the first limits are too high
FULL_RATE = pytest.approx(CAPACITY, abs=2)
STREAMS = {
    "/socket": "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
    "/events": "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n",
    "/lines": "HTTP/1.1 200 OK\r\nContent-Type: application/x-ndjson\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n\n\r\n",
}


def file_for(workers: int, *, first: int = 1, each: str = "", limits: bool = True) -> str:
    return f"""
        workers: {workers}
        routes: [{{name: all, pool: app, priority: "{{header.X-Priority}}", access_log: {{fields: [all, queue_ms]}}}}]
        pools:
          app:
            adaptive_concurrency: {limits}
            backends: [{{address: 10.0.0.{first}:80, {each}}}, {{address: 10.0.0.2:80, {each}}}]
    """


def page_or_hold(asked: Message) -> Reply:
    return Reply(after=WORK) if asked.target == "/page" else HOLD


class Shop:
    """A daemon that has seen the usual response time."""

    def __init__(self, virtual: VirtualDaemon, file: str) -> None:
        self.virtual = virtual
        self._calls: list[Call] = []
        for number in (1, 2, 3):
            backend = virtual.backend(f"10.0.0.{number}:80")
            backend.capacity, backend.reply = THREADS, page_or_hold
        virtual.start(file)
        virtual.traffic(20, 1.5, "/page")

    def crowd(self, seconds: float, source: str = "") -> float:
        """Send impatient clients. Return the number of responses per second."""
        virtual, before = self.virtual, self._served()
        for _ in range(round(CROWD * seconds)):
            call = virtual.begin("/page", source=source or f"10.1.0.{len(self._calls) % 31 + 1}")
            self._calls.append(call)
            virtual.loop.call_later(PATIENCE, call.leave)
            virtual.advance(1 / CROWD)
        return (self._served() - before) / seconds

    def _served(self) -> int:
        return sum(call.status == 200 for call in self._calls)

    def overload(self, source: str = "") -> None:
        """Send a crowd until the limit is on, and the backends have finished their backlog."""
        deadline = self.virtual.now + 8
        while self.crowd(0.25, source) < CAPACITY or not self.virtual.events("pool.overload_began"):
            assert self.virtual.now < deadline
        assert [event["one_client"] for event in self.virtual.events("pool.overload_began")] == [bool(source)]

    def held(self) -> int:
        return sum(len(backend.held) for backend in self.virtual.backends())

    def begin_streams(self) -> None:
        for backend in self.virtual.backends():
            for served in [each for each in backend.held if each.asked.target in STREAMS]:
                backend.held.remove(served)
                served.send(STREAMS[served.asked.target])
                self.virtual.loop.call_later(1.5, served.send, "1\r\n\n\r\n")  # a stream must be seen to flow


@pytest.mark.parametrize("workers", [2, pytest.param(1, marks=pytest.mark.ci)])
def test_the_limit_serves_clients_and_ends_after_the_overload(virtual: VirtualDaemon, workers: int) -> None:
    shop = Shop(virtual, file_for(workers))
    shop.overload()
    shop.crowd(SEARCH)
    assert shop.crowd(1) == FULL_RATE
    virtual.advance(PATIENCE)
    assert virtual.metric("balancer_queue_length") == 0
    virtual.advance(LINGERS + 0.1)
    for _ in range(30):
        virtual.begin("/burst")
    assert shop.held() == 30
    virtual.until(lambda: virtual.events("pool.overload_ended"), 4)


def test_streams_and_long_polls_never_wait_and_hold_no_place(virtual: VirtualDaemon) -> None:
    shop = Shop(virtual, file_for(1))
    # Nothing in the request shows that these two pages last long, so the daemon must have seen them once.
    virtual.begin("/lines")
    virtual.begin("/poll")
    shop.begin_streams()
    virtual.traffic(2, LONG_POLL + 0.5, "/page")
    next(each for each in virtual.backends() if each.held).take().answer()
    shop.overload()
    upgrade = ("/socket", "Connection: Upgrade", "Upgrade: websocket")
    kinds = [upgrade, ("/events", "Accept: text/event-stream"), ("/lines",), ("/poll",)]
    clients = [virtual.connect().send(request(*kind)) for kind in kinds for _ in range(10)]
    assert shop.held() == 40
    shop.begin_streams()
    assert shop.crowd(1) == FULL_RATE
    assert [client.head().status for client in clients[:30]] == [101] * 10 + [200] * 20


def test_one_client_that_abandons_its_requests_holds_back_nobody_else(virtual: VirtualDaemon) -> None:
    shop = Shop(virtual, file_for(2))
    shop.overload("10.2.0.1")
    for _ in range(6):
        virtual.begin("/page", source="10.2.0.2")
        shop.crowd(0.1, "10.2.0.1")
    assert virtual.metric("balancer_queue_length") > 0
    virtual.advance(1)
    assert [(line["status"], line["queue_ms"]) for line in virtual.log(client="10.2.0.2")] == [(200, 0)] * 6


@pytest.mark.ci
def test_the_status_says_that_only_one_client_is_held_back(virtual: VirtualDaemon) -> None:
    shop = Shop(virtual, file_for(2))
    shop.overload("10.2.0.1")
    shop.crowd(8, "10.2.0.1")
    problems = virtual.admin("/api/v1/status")["problems"]
    texts = {part["kind"]: part["text"] for each in problems for part in (each, *each["effects"])}
    assert "only this client" in texts["client_overloads"]
    assert "pool_overloaded" not in texts


def test_max_connections_stays_the_limit(virtual: VirtualDaemon) -> None:
    """This limit is too high for the patience of the clients, so all work is wasted."""
    shop = Shop(virtual, file_for(1, each="max_connections: 30"))
    shop.crowd(3)
    assert (shop.crowd(0.5), virtual.events("pool.overload_began")) == (0, [])
    virtual.advance(PATIENCE)
    for _ in range(65):
        virtual.begin("/events", "Accept: text/event-stream")
    assert (shop.held(), virtual.metric("balancer_queue_length")) == (60, 5)


def test_priorities_decide_who_is_served(virtual: VirtualDaemon) -> None:
    shop = Shop(virtual, file_for(1))
    shop.overload()
    calls = [virtual.begin("/page", f"X-Priority: {priority}") for priority in [1, -1] * 10]
    shop.crowd(1)
    assert [call.status for call in calls[::2]] == [200] * 10
    assert sum(call.done for call in calls[1::2]) <= CAPACITY / 10, "only every tenth turn goes to a low priority"


def test_the_limit_follows_reloads(virtual: VirtualDaemon) -> None:
    shop = Shop(virtual, file_for(2))
    shop.overload()
    virtual.reload(file_for(2, first=3))  # the first backend has the memory that the workers share
    shop.crowd(SEARCH)
    assert shop.crowd(1) == FULL_RATE
    assert virtual.metric("balancer_queue_length") > 0
    virtual.reload(file_for(2, first=3, limits=False))
    virtual.advance(0.1)
    queued = virtual.metric("balancer_queued_total")
    shop.crowd(0.25)
    assert (virtual.metric("balancer_queue_length"), virtual.metric("balancer_queued_total")) == (0, queued)
