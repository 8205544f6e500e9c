"""Which idle connections make room for new clients, and the cost of the search for them."""

import asyncio
import math
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from balancer.proxy.downstream import idle_connections
from balancer.proxy.downstream.idle_connections import AT_ONCE, SAMPLE, IdleConnections
from balancer.telemetry import metrics
from balancer.telemetry.registry import Registry
from tests.fuzz.in_memory import InMemoryLoop, Proxy


class Server:
    """A server whose connections are idle since these times."""

    def __init__(self, times: list[float]) -> None:
        self.registry = Registry()
        self.rng = Random(1)
        self.examined = 0
        self.dismissed: list[float] = []
        self.downstreams = {self.connection(since) for since in times}

    def connection(self, since: float) -> Any:
        class Connection:
            has_unread = since == 0.0

            def idle_since(_) -> float:  # noqa: N805
                self.examined += 1
                return since

        return Connection()

    def dismiss(self, connection: Any) -> None:
        self.dismissed.append(connection.idle_since())


PLAN: Any = SimpleNamespace(name="web", column=1)


@pytest.mark.parametrize(("count", "closed"), [(1, 1), (7, 1), (80, 10), (900, AT_ONCE)])
def test_some_of_the_longest_idle_connections_are_closed_to_make_room(count: int, closed: int) -> None:
    server: Any = Server([float(since) for since in range(count + 1)])  # the first client has just sent a request
    assert IdleConnections(server).make_room("descriptors", PLAN)
    assert server.dismissed == [float(since) for since in range(1, closed + 1)]
    assert server.registry.cells(metrics.IDLE_CLOSED, "descriptors")[0] == closed


def test_a_failed_search_for_idle_connections_is_not_repeated_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 10.0
    monkeypatch.setattr(idle_connections, "monotonic", lambda: now)
    server: Any = Server([math.inf] * 3 * SAMPLE)
    idle = IdleConnections(server)
    assert not idle.make_room("descriptors", PLAN)
    assert not idle.make_room("descriptors", PLAN)
    assert server.examined == SAMPLE
    now += idle_connections.PAUSE
    assert not idle.make_room("descriptors", PLAN)
    assert server.examined == 2 * SAMPLE


def test_new_clients_are_refused_while_some_descriptors_are_still_free() -> None:
    """Requests over HTTP/2 can use many descriptors for backends, so the number of clients alone is not enough."""

    async def story() -> None:
        proxy = Proxy()
        client, server = proxy.connect("plain"), proxy.server
        server._last_descriptor = 100.0
        assert not server.lacks_descriptors(client.listener, 99)
        assert server.lacks_descriptors(client.listener, 100)
        client.requests = 1
        server.idle = IdleConnections(server)
        assert not server.lacks_descriptors(client.listener, 100), "an idle client makes room"
        proxy.gone(client)
        assert not proxy.leaks()

    with asyncio.Runner(loop_factory=InMemoryLoop) as runner:
        runner.run(story())
