"""Which traffic counts as a flood of one client."""

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from balancer.config import model
from balancer.protocols.http1.client_fields import Forwarder
from balancer.protocols.http1.host_fields import HostFields
from balancer.protocols.http1.loop_mark import LoopMark
from balancer.protocols.http1.request import parse_request_head
from balancer.protocols.http1.trusted_proxies import TrustedProxies
from balancer.proxy.downstream import busiest_clients
from balancer.proxy.downstream.busiest_clients import CONNECTIONS_MAX, BusiestClients
from balancer.proxy.downstream.downstream import Downstream

LOUD, QUIET, PROXY = "192.0.2.1", "192.0.2.2", "10.0.0.1"


class Worker:
    """The connections of one listener, and the floods that were logged."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.busiest = BusiestClients(self.now)
        self.connections: list[Downstream] = []
        self.floods: list[dict[str, object]] = []

    def connect(self, peer: str, *, trusted: bool = False) -> Downstream:
        nothing: Any = SimpleNamespace(name="web", outdated=False)
        connection = Downstream(nothing, nothing)
        proxies = TrustedProxies((f"{peer}/32",) if trusted else ())
        connection.forwarder = Forwarder(peer=peer, hosts=HostFields(b"http", LoopMark()), proxies=proxies)
        self.connections.append(connection)
        return connection

    def seconds(self, count: int) -> Iterator[None]:
        for _ in range(count):
            yield
            self.now += 1.0
            self.busiest.each_second(self.connections, self.now)


@pytest.fixture
def worker(monkeypatch: pytest.MonkeyPatch) -> Worker:
    made = Worker()
    monkeypatch.setattr(busiest_clients, "log", SimpleNamespace(warning=lambda _, **fields: made.floods.append(fields)))
    return made


def send(connection: Downstream, count: int, behind: str = "") -> None:
    field = f"X-Forwarded-For: {behind}\r\n" if behind else ""
    head = parse_request_head(f"GET / HTTP/1.1\r\nHost: a\r\n{field}\r\n".encode(), model.ListenerLimits())
    connection.forwarder.block(head)
    connection.requests += count


def test_a_flood_is_logged_after_six_seconds_and_then_every_twenty_seconds(worker: Worker) -> None:
    loud, quiet = worker.connect(LOUD), worker.connect(QUIET)
    logged = []
    for _ in worker.seconds(30):
        logged.append(len(worker.floods))
        send(loud, 450)
        send(quiet, 50)
    assert (logged.index(1), logged.index(2), logged[-1]) == (6, 27, 2)
    assert worker.floods[0] == {"listener": "web", "client": LOUD, "per_second": 450, "share": 0.9}


@pytest.mark.parametrize(("most", "others"), [(5000, 0), (99, 1), (700, 300)], ids=["alone", "slow", "small share"])
def test_usual_traffic_is_not_a_flood(worker: Worker, most: int, others: int) -> None:
    loud, quiet = worker.connect(LOUD), worker.connect(QUIET)
    for _ in worker.seconds(30):
        send(loud, most)
        send(quiet, others)
    assert worker.floods == []


def test_one_burst_is_not_a_flood(worker: Worker) -> None:
    loud, quiet = worker.connect(LOUD), worker.connect(QUIET)
    send(loud, 5000)
    for _ in worker.seconds(30):
        send(quiet, 1)
    assert worker.floods == []


def test_a_flood_is_logged_only_while_another_client_was_active_in_the_last_minute(worker: Worker) -> None:
    loud = worker.connect(LOUD)
    send(worker.connect(QUIET), 1)
    for _ in worker.seconds(200):
        send(loud, 500)
    assert len(worker.floods) == 3


def test_short_connections_without_requests_are_a_flood(worker: Worker) -> None:
    quiet = worker.connect(QUIET)
    for _ in worker.seconds(6):
        send(quiet, 1)
        worker.busiest.closed.extend([("web", LOUD, 0)] * 300)
    assert [(each["client"], each["per_second"]) for each in worker.floods] == [(LOUD, 300)]


@pytest.mark.parametrize(("trusted", "found"), [(True, [LOUD]), (False, [])])
def test_a_proxy_is_never_the_flooding_client(worker: Worker, trusted: bool, found: list[str]) -> None:
    proxy, quiet = worker.connect(PROXY, trusted=trusted), worker.connect(QUIET)
    for _ in worker.seconds(9):
        send(proxy, 500, behind=LOUD)
        send(quiet, 1)
    assert [each["client"] for each in worker.floods] == found


def test_a_proxy_is_no_flooding_client_if_its_requests_are_refused_before_a_backend(worker: Worker) -> None:
    proxy, quiet = worker.connect(PROXY), worker.connect(QUIET)
    text = f"GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: {LOUD}\r\n\r\n"
    proxy.forwarder.notice_proxy(parse_request_head(text.encode(), model.ListenerLimits()))
    for _ in worker.seconds(9):
        proxy.requests += 500
        send(quiet, 1)
    assert worker.floods == []


def test_all_requests_are_counted_even_if_connections_are_sampled_in_batches(worker: Worker) -> None:
    loud = worker.connect(LOUD)
    others = [worker.connect(QUIET) for _ in range(2 * CONNECTIONS_MAX)]
    for _ in worker.seconds(9):
        send(loud, 500)
        send(others[0], 1)
    assert [(each["client"], each["per_second"]) for each in worker.floods] == [(LOUD, 500)]
