"""`least_connections` with clients that leave before their response."""

import pytest

from balancer.balancing.strategies.abandoned import FIRST_HOLD_MAX, HOLD_MAX
from tests.support.daemons.scripted import request
from tests.support.virtual.backends import SILENT
from tests.support.virtual.site import Site

STRATEGY = "strategy: least_connections"


def ask_and_leave(virtual, target, *fields, patience):
    client = virtual.connect().send(request(target, *fields))
    virtual.loop.call_later(patience, client.reset)


@pytest.mark.parametrize(("size", "workers"), [(3, 1), (3, 4), (10, 2)])
def test_a_hung_backend_does_not_look_idle_when_its_clients_leave(virtual, size, workers):
    site = Site(virtual, size, STRATEGY, workers=workers)
    hung = site.backends[0]
    hung.reply = SILENT
    for _ in range(200):
        ask_and_leave(virtual, "/", patience=3)
        virtual.advance(0.1)
    assert len(hung.requests) <= 2
    site.repair(hung)
    virtual.advance(HOLD_MAX)
    assert site.answers(2 * size, worker=0)["a"] == 2


@pytest.mark.parametrize(("accept", "pause"), [("text/event-stream", 0), ("*/*", FIRST_HOLD_MAX)])
def test_a_cancelled_long_poll_does_not_starve_its_backend(virtual, accept, pause):
    site = Site(virtual, 3, STRATEGY)
    site.answer_with(SILENT, "/poll")
    ask_and_leave(virtual, "/poll", f"Accept: {accept}", patience=30)
    virtual.advance(30.1 + pause)
    assert site.answers(6) == dict.fromkeys("abc", 2)


def test_an_abandoned_request_takes_no_place_and_stops_counting_with_the_next_answer(virtual):
    site = Site(virtual, 2, STRATEGY, each="max_connections: 1")
    site.answer_with(SILENT, "/poll")
    ask_and_leave(virtual, "/poll", patience=3)
    virtual.advance(3.1)
    [avoided] = set("ab") - set(site.answers(4))
    ask_and_leave(virtual, "/poll", patience=0.1)
    assert site.ask() == avoided
    virtual.advance(0.6)
    assert site.answers(4) == dict.fromkeys("ab", 2)
