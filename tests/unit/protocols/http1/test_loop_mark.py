"""Requests that come back are recognised by the balancer's name in CDN-Loop or Via."""

import pytest

from balancer.config.model import ListenerLimits
from balancer.protocols.http1.loop_mark import LoopMark
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.request import parse_request_head


def request(*lines: str) -> RequestHead:
    return parse_request_head("\r\n".join(["GET /x HTTP/1.1", "Host: h", *lines, "", ""]).encode(), ListenerLimits())


def test_the_balancer_adds_its_name_to_only_one_of_the_two_loop_fields() -> None:
    head = request("Via: 1.0 a", "CDN-Loop: cloudflare; loops=1", "Via: 1.1 b")
    assert LoopMark(b"us").lines(head) == b"\r\nVia: 1.0 a, 1.1 b\r\nCDN-Loop: cloudflare; loops=1, us"
    assert LoopMark(b"us", via=True).lines(head) == b"\r\nVia: 1.0 a, 1.1 b, 1.1 us\r\nCDN-Loop: cloudflare; loops=1"
    assert LoopMark(b"us").lines(request()) == b"\r\nCDN-Loop: us"
    assert LoopMark(b"us", via=True).lines(request()) == b"\r\nVia: 1.1 us"
    assert LoopMark().lines(request()) == b""


@pytest.mark.parametrize(
    ("lines", "loops"),
    [
        *(([], False), (["Via: 1.1 us, 1.1 us2"], False), (["Via: 1.1 us, 1.0 x", "Via: 1.1 us (comment)"], True)),
        *((["Via: 1.1  us , 1.0\tus"], True), (["Via: us us, us"], False)),
        (["CDN-Loop: us, us"], False),
    ],
)
def test_a_request_with_two_via_entries_of_this_balancer_is_a_loop(lines: list[str], loops: bool) -> None:
    assert LoopMark(b"us", via=True).loops(request(*lines)) is loops


@pytest.mark.parametrize(
    ("lines", "loops"),
    [
        *(
            ([], False),
            (["CDN-Loop: us"], False),
            (["CDN-Loop: us, us2"], False),
            (["CDN-Loop: us,x", "cdn-loop: us"], True),
        ),
        *((["CDN-Loop: us;a=b , us ; a"], True), (["Via: 1.1 us, 1.1 us"], False)),
    ],
)
def test_a_request_with_two_cdn_loop_entries_of_this_balancer_is_a_loop(lines: list[str], loops: bool) -> None:
    assert LoopMark(b"us").loops(request(*lines)) is loops
    assert not LoopMark().loops(request(*lines))


@pytest.mark.parametrize(("minor", "version"), [(0, b"1.0"), (1, b"1.1"), (2, b"2.0")])
def test_via_names_the_version_that_the_client_used(minor: int, version: bytes) -> None:
    head = request()
    head.minor = minor
    assert LoopMark(b"us", via=True).lines(head) == b"\r\nVia: " + version + b" us"
