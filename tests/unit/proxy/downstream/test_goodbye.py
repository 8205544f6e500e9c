"""At a stop, idle clients get a FIN, and clients that have just sent a request get an answer."""

import socket
from types import SimpleNamespace
from typing import Any

import pytest

from balancer.clock import monotonic
from balancer.errors import SHUTDOWN
from balancer.proxy.downstream.downstream import AWAITING_HEAD, BUSY, LAST_CHANCE, LINGERING
from balancer.telemetry import metrics
from tests.unit.proxy.exchange.test_back_pressure import REQUEST, make_downstream, patience

pytestmark = pytest.mark.usefixtures("frozen_clock")


@pytest.mark.parametrize(("sent", "state"), [(b"", LINGERING), (REQUEST, AWAITING_HEAD)])
def test_a_request_that_has_already_arrived_is_answered_before_the_close(sent: bytes, state: int) -> None:
    downstream, transport = make_downstream()
    downstream.requests = 1
    ours, clients = socket.socketpair()
    with ours, clients:
        transport.get_extra_info = lambda _: ours  # type: ignore[method-assign, assignment, return-value]
        clients.sendall(sent)
        downstream.close_for_shutdown(0.5)
        assert downstream.state == state
        assert ("write_eof" in transport.calls) == (not sent)
        assert downstream.must_close


@pytest.mark.parametrize(("status", "left", "reset"), [(200, 0, True), (0, 0, False), (0, 1, True)])
def test_a_response_cut_off_at_the_end_of_the_grace_period_looks_incomplete(
    status: int, left: int, reset: bool
) -> None:
    """`status` is that of the response, or 0 if the response has not begun. `left` is the number of unsent bytes."""
    downstream, transport = make_downstream(left)
    options: list[Any] = []
    sock = SimpleNamespace(setsockopt=lambda *option: options.append(option))
    transport.get_extra_info = lambda _: sock  # type: ignore[method-assign, assignment, return-value]
    downstream.state = BUSY
    downstream.exchange = SimpleNamespace(status=status, cancel=lambda _: None)  # type: ignore[assignment]
    downstream.end_now(SHUTDOWN)
    assert bool(options) == reset
    assert transport.calls == ["abort"]


@pytest.mark.parametrize("seen_off", [True, False])
def test_the_send_timeout_applies_while_a_client_still_reads_its_last_response(seen_off: bool) -> None:
    downstream, transport = make_downstream(left=100_000)
    downstream.requests = int(seen_off)  # a connection without a request stays open for its first one
    downstream.state = BUSY
    downstream.pause_writing()
    downstream.exchange_ended(False, monotonic())
    downstream.close_for_shutdown(0.5)
    assert (downstream.state == LINGERING) == seen_off
    assert patience(downstream, transport) == pytest.approx(30.0, abs=1.0)


def test_a_stop_closes_a_connection_soon_if_its_last_response_had_no_close_field() -> None:
    """The head of this response was sent before the worker began to stop. After the response, the client counts as
    idle.
    """
    downstream, _ = make_downstream()
    downstream.requests = 1
    downstream.state = BUSY
    downstream.close_for_shutdown(0.5)
    downstream.exchange_ended(False, monotonic())
    assert downstream.state == AWAITING_HEAD, "its next request may be on its way"
    assert downstream.deadline - monotonic() == pytest.approx(LAST_CHANCE)


def test_a_request_over_tls_that_arrives_before_the_close_is_not_lost() -> None:
    """With TLS, the worker cannot send a FIN that leaves the other direction open."""
    downstream, transport = make_downstream()
    transport.can_write_eof = lambda: False  # type: ignore[method-assign]
    downstream.requests = 1
    downstream.close_for_shutdown(0.5)
    assert downstream.state == AWAITING_HEAD
    assert downstream.deadline - monotonic() == pytest.approx(0.5)
    downstream.on_deadline(downstream.deadline)
    assert transport.calls == ["close"]


@pytest.mark.parametrize("sent", [b"", REQUEST])
def test_an_idle_connection_stays_open_if_a_request_has_just_arrived(sent: bytes) -> None:
    downstream, transport = make_downstream()
    downstream.requests = 1
    ours, clients = socket.socketpair()
    with ours, clients:
        transport.get_extra_info = lambda _: ours  # type: ignore[method-assign, assignment, return-value]
        clients.sendall(sent)
        downstream.on_deadline(monotonic())
        assert ("close" in transport.calls) == (not sent)
        downstream.on_deadline(downstream.deadline)  # the event loop had time to read
        assert "close" in transport.calls


def test_new_clients_of_a_busy_worker_have_twice_the_time_for_a_request() -> None:
    downstream, transport = make_downstream()
    downstream.server.is_busy = lambda: True  # type: ignore[method-assign]
    now = monotonic()
    downstream.on_deadline(now)
    assert downstream.deadline == now + downstream.listener.timeouts.head
    assert "close" not in transport.calls
    downstream.on_deadline(downstream.deadline)
    assert "close" in transport.calls
    assert downstream.server.registry.cells(metrics.TERMINATIONS, "web", "downstream", "connection", "no_request")[0]


@pytest.mark.parametrize(("one_sided", "call"), [(True, "write_eof"), (False, "close")])
def test_the_connection_ends_directly_after_the_last_response(one_sided: bool, call: str) -> None:
    """A body without a length is complete only when the connection ends, and TLS ends both directions together."""
    downstream, transport = make_downstream()
    transport.can_write_eof = lambda: one_sided  # type: ignore[method-assign]
    downstream.server.closing = True
    downstream.state = BUSY
    downstream.closes = True
    downstream.exchange_ended(False, monotonic())
    assert transport.calls == [call]


@pytest.mark.parametrize("busy_with", ["an answer", "a head", "nothing"])
def test_only_idle_clients_of_a_removed_listener_get_a_short_timeout(busy_with: str) -> None:
    downstream, _ = make_downstream(left=100_000)
    downstream.deadline = monotonic() + 10.0
    if busy_with == "an answer":
        downstream.state = BUSY
        downstream.pause_writing()
        downstream.exchange_ended(False, monotonic())
    elif busy_with == "a head":
        downstream.data_received(REQUEST[:10])
    downstream.close_in_order(2.0)
    assert (downstream.deadline - monotonic() < 3.0) == (busy_with == "nothing")
