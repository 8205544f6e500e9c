"""How long connections to backends are kept."""

import pytest

from tests.support.virtual.backends import Reply
from tests.support.virtual.clock import on_time
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site

IDLE, MAX_AGE = 4, 3600


@pytest.mark.parametrize(("fields", "seconds"), [((), IDLE), (("Keep-Alive: timeout=3, max=100",), 2)])
def test_an_idle_connection_is_closed_after_its_timeout_or_before_that_of_the_backend(
    virtual: VirtualDaemon, fields: tuple[str, ...], seconds: float
) -> None:
    [backend] = Site(virtual, 1).backends
    backend.reply = Reply(fields=fields)
    virtual.traffic(1, 3)
    virtual.ask()
    [connection] = backend.connections
    assert virtual.until(lambda: connection.closed) == on_time(seconds)
    assert virtual.metric("balancer_upstream_connections") == 0


def test_a_connection_is_replaced_within_a_tenth_of_max_age(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 1, "keepalive: {idle: 2h}")
    for pause, connections in ((0, 1), (0.89 * MAX_AGE, 1), (0.22 * MAX_AGE, 2)):
        virtual.loop.jump(pause)
        assert (site.answers(2), len(site.backends[0].connections)) == ({"a": 2}, connections)


def test_a_post_avoids_a_connection_that_the_backend_may_close_soon(virtual: VirtualDaemon) -> None:
    [backend] = Site(virtual, 1).backends
    virtual.ask()
    virtual.advance(2)
    backend.connections[0].close()
    for pause, method in ((0, "GET"), (0.5, "POST"), (2, "GET"), (2, "POST")):
        virtual.advance(pause)
        assert virtual.ask(method=method).status == 200
    assert [each.connection for each in backend.requests] == [1, 2, 2, 2, 3]
