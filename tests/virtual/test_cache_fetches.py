"""Requests that fill the cache: how long other clients wait for them, and what happens when their clients leave."""

from random import Random

import pytest

from tests.support.daemons.scripted import ok, request
from tests.support.origins.cached_site import FRESH, cache_status, chunk, chunked
from tests.support.virtual.backends import HOLD, Backend, Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site

WAIT = 5
ONE_PLACE = "max_connections: 1"


def holding(virtual: VirtualDaemon, each: str = "", workers: int = 1) -> Backend:
    [backend] = Site(virtual, 1, route="cache: on", each=each, workers=workers).backends
    backend.reply = HOLD
    return backend


def about(seconds: float) -> object:
    """Clients learn of the fetches of other workers by polling."""
    return pytest.approx(seconds, abs=0.1)


def test_a_waiting_request_fetches_the_page_if_the_first_request_is_slow(virtual: VirtualDaemon) -> None:
    backend = holding(virtual, workers=2)
    first, *others = (virtual.begin() for _ in range(6))
    backend.reply = Reply(body=b"second", fields=(FRESH,))
    assert [(call.wait().body, call.seconds) for call in others] == [(b"second", about(0.8 * WAIT))] * 5
    backend.take().answer(Reply(body=b"first", fields=(FRESH,)))
    assert (first.wait().body, virtual.ask().body, len(backend.requests)) == (b"first", b"second", 2)


def test_no_client_waits_longer_than_wait_for_hanging_requests_of_other_clients(virtual: VirtualDaemon) -> None:
    backend = holding(virtual, workers=2)
    calls = [virtual.begin() for _ in range(8)]
    assert virtual.until(lambda: len(backend.held) == 8) == about(WAIT)
    for _ in calls:
        backend.take().answer(Reply(body=b"own", fields=(FRESH,)))
    assert {call.wait().body for call in calls} == {b"own"}


@pytest.mark.parametrize("worker", [0, 1])
@pytest.mark.parametrize("breaks", [False, True])
def test_a_client_continues_a_stalled_or_broken_download_with_its_own_request(
    virtual: VirtualDaemon, breaks: bool, worker: int
) -> None:
    backend, body = holding(virtual, workers=2), Random(1).randbytes(900_000)
    virtual.begin(worker=0)
    served = backend.take().send(ok(body, FRESH)[:-500_000])
    backend.reply = Reply(body=body, fields=(FRESH,))
    follower = virtual.begin(worker=worker)
    virtual.advance(1)
    if breaks:
        served.close()
    assert (cache_status(follower.wait()), follower.wait().body == body) == ("fwd=miss; collapsed", True)
    assert follower.seconds == about(1 if breaks else WAIT)


# ---- clients that leave


@pytest.mark.parametrize("is_awaited", [False, True])
def test_a_queued_fetch_ends_with_its_client_unless_other_clients_wait_for_it(
    virtual: VirtualDaemon, is_awaited: bool
) -> None:
    backend = holding(virtual, ONE_PLACE)
    virtual.begin("/first")
    leaving = virtual.connect().send(request("/page"))
    if is_awaited:
        virtual.begin("/page")
    leaving.reset()
    line = virtual.logged(target="/page", ended_by="downstream")
    backend.take().answer()
    virtual.advance(1)
    assert [each.field("x-request-id") for each in backend.requests[1:]] == ([line["id"]] if is_awaited else [])


@pytest.mark.parametrize(("gave_up", "served"), [(3, "/old"), (4, "/new")])
def test_the_queue_serves_new_requests_first_after_four_clients_gave_up_on_fetches(
    virtual: VirtualDaemon, gave_up: int, served: str
) -> None:
    backend = holding(virtual, ONE_PLACE)
    virtual.begin("/first")
    for number in range(gave_up):
        client = virtual.connect().send(request(f"/{number}"))
        virtual.advance(3)
        backend.take().answer(Reply(404))  # an error does not count as a usual duration
        client.reset()
    virtual.begin("/old")
    virtual.advance(2)
    virtual.begin("/new")
    backend.take().answer(Reply(404))
    assert backend.take().asked.target == served


def test_an_endless_response_is_cancelled_after_its_client_has_disconnected(virtual: VirtualDaemon) -> None:
    backend, client = holding(virtual), virtual.connect().send(request())
    served = backend.take().send(chunked(FRESH) + chunk(b"line"))
    client.head()
    client.reset()
    began = virtual.now
    while served.send(chunk(b"line")).is_quiet() and virtual.now < began + 60:
        virtual.advance(0.5)
    assert (virtual.now - began, virtual.metric("balancer_backend_in_flight")) == (about(10 * WAIT), 0)
