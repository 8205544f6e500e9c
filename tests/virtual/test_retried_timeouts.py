"""If a backend does not answer in time, another one gets the request."""

import errno
import socket

import pytest

from tests.support.virtual.backends import RESET, SILENT, Reply
from tests.support.virtual.clock import on_time
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.http2_peers import Http2Backend
from tests.support.virtual.site import Site


@pytest.mark.parametrize(
    ("keys", "reason", "seconds"), [("", "first_byte_timeout", 60), ("timeouts: {attempt: 5s}", "attempt_timeout", 5)]
)
def test_the_retry_begins_at_the_timeout(virtual: VirtualDaemon, keys: str, reason: str, seconds: int) -> None:
    Site(virtual, 2, keys).backends[0].reply = SILENT
    [late] = (call for call in (virtual.begin(), virtual.begin()) if not call.done)
    assert (late.wait().body, late.seconds) == (b"b", on_time(seconds))
    assert virtual.metric("balancer_retries_total", reason=reason) == 1


@pytest.mark.parametrize("method", ["PUT", "DELETE", "POST"])
@pytest.mark.parametrize(
    "keys", ["", "timeouts: {attempt: 5s}", "hedge: 1s", "health_check: /", "retry: {attempts: 3}"]
)
def test_a_write_that_timed_out_is_not_repeated(virtual: VirtualDaemon, method: str, keys: str) -> None:
    site = Site(virtual, 2, keys, route="fallback: sorry")
    site.backends[0].reply = site.backends[0].check_reply = SILENT
    calls = [virtual.begin("/", method=method, body=b"v1") for _ in site.backends]
    assert sorted(call.wait().status for call in calls) == [200, 504]
    assert [len(each.requests) for each in (*site.backends, site.sorry)] == [1, 1, 0]


@pytest.mark.parametrize(
    ("method", "reply", "route", "status"),
    [
        ("PUT", Reply(504), "", 504),
        ("GET", Reply(504), "", 200),
        ("PUT", Reply(503), "", 200),
        ("DELETE", RESET, "", 200),
        ("PUT", SILENT, "retry_non_idempotent: true", 200),
        ("PUT", Reply(504), "retry_non_idempotent: true", 200),
    ],
)
def test_a_write_is_repeated_if_it_has_ended_or_the_route_asks_for_it(
    virtual: VirtualDaemon, method: str, reply: Reply, route: str, status: int
) -> None:
    Site(virtual, 2, route=route, backup=True).backends[0].reply = reply
    assert virtual.ask("/", method=method).status == status


def test_a_write_that_found_no_connection_is_repeated(virtual: VirtualDaemon) -> None:
    Site(virtual, 2, "timeouts: {attempt: 2s}", backup=True).backends[0].connects = "drop"
    assert virtual.ask("/", method="PUT", body=b"v1").body == b"b"


@pytest.mark.parametrize("protocol", ["http1", "http2"])
def test_a_write_is_not_repeated_when_the_kernel_gives_up(virtual: VirtualDaemon, protocol: str) -> None:
    site = Site(virtual, 2, f"protocol: {protocol}", backup=True)
    first = site.backends[0] if protocol == "http1" else Http2Backend(virtual).port
    first.reply, accept, ends = SILENT, first.accept, []
    first.accept = lambda far, is_check: (ends.append(far), accept(far, is_check))
    call = virtual.begin("/", method="PUT")
    virtual.advance(2)

    def time_out(*_: object) -> bytes:
        raise OSError(errno.ETIMEDOUT, "Connection timed out")

    ends[0].other.recv = time_out
    ends[0].shutdown(socket.SHUT_WR)  # makes the balancer read
    assert (call.wait().status, site.backends[1].connections) == (504, [])
    assert call.seconds == on_time(2)
