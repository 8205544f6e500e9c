"""The choice of a content coding by Accept-Encoding."""

import pytest

from balancer.protocols.compression.accepted import REMEMBERED, REMEMBERED_BYTES, Offer, choose
from balancer.protocols.http1.message import RequestHead

ALL = (b"zstd", b"br", b"gzip")


@pytest.mark.parametrize(
    ("accepted", "chosen"),
    [
        (b"", None),
        (b"gzip", b"gzip"),
        (b"gzip, deflate, br, zstd", b"zstd"),
        (b"gzip, deflate, br", b"br"),
        (b"gzip;q=1.0", b"gzip"),
        (b"x-gzip", b"gzip"),
        (b"br;q=0.5, gzip;q=0.8", b"gzip"),
        (b"br ; q=0.5 ,gzip ; q = 0.5", b"br"),
        (b"gzip;q=0", None),
        (b"gzip;q=0.000, br;q=0.001", b"br"),
        (b"identity", None),
        (b"identity, gzip", b"gzip"),
        (b"identity, gzip;q=0.5", None),
        (b"identity;q=0.5, gzip", b"gzip"),
        (b"identity;q=0, br;q=0.1", b"br"),
        (b"*", b"gzip"),
        (b"*;q=0", None),
        (b"*;q=0.1, br;q=0", b"gzip"),
        (b"*, gzip;q=0", b"zstd"),
        (b"gzip;q=0.2, *;q=0.9", b"gzip"),
        (b"deflate, compress", None),
        (b"gzip;q=2, br;q=-1, zstd;level=1", None),
        (b", ,gzip,", b"gzip"),
        (b"\xff, gzip", b"gzip"),
    ],
)
def test_client_gets_the_best_coding_that_it_accepts(accepted: bytes, chosen: bytes | None) -> None:
    assert choose(accepted, ALL) == chosen


def test_only_configured_codings_are_chosen() -> None:
    assert choose(b"gzip, br, zstd", (b"br",)) == b"br"
    assert choose(b"gzip", (b"br",)) is None
    assert choose(b"*", (b"br",)) == b"br"
    assert choose(b"gzip", ()) is None


def test_the_order_of_the_configuration_decides_between_equal_weights() -> None:
    assert choose(b"br, gzip", (b"gzip", b"br")) == b"gzip"


def test_many_or_long_values_take_bounded_memory() -> None:
    offer = Offer([b"gzip"])
    for length in range(2 * REMEMBERED_BYTES):
        for name, choice in ((b"GZIP", b"gzip"), (b"br", b"")) * 2:
            raw = b"GET / HTTP/1.1\r\nAccept-Encoding: %b, %b\r\n\r\n" % (name, b"a" * length)
            assert offer.choice_of(RequestHead(raw, 14, b"GET", b"/", 1)) == choice
        assert len(offer._choices) <= REMEMBERED
    assert all(len(value) <= REMEMBERED_BYTES for value in offer._choices)
