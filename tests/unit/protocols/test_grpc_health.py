"""The messages of grpc.health.v1."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from balancer.protocols.grpc_health import request_body, serving_status


def framed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4, "big") + message


def test_the_request_has_the_service_in_field_1() -> None:
    assert request_body("") == framed(b"")
    assert request_body("ä.B") == framed(b"\x0a\x04\xc3\xa4.B")
    assert request_body("x" * 300) == framed(b"\x0a\xac\x02" + b"x" * 300)


@pytest.mark.parametrize(
    ("message", "state"),
    [
        ("0801", 1),
        ("", 0),
        ("0801 0802", 2),  # the last value wins
        ("8800 8100", 1),  # numbers with needless bytes
        ("1005 190102030405060708 2501020304 0801", 1),  # unknown numbers
        ("0802 12020801", 2),  # an unknown message with a field 1 of its own
        ("0802 13 0801 1b1c 14", 2),  # the same in a group
        ("0a0101", 0),  # field 1 with another type is unknown
        ("08 8180808010", 1),  # an enum has 32 bits
    ],
)
def test_the_state_is_read_as_protobuf_allows(message: str, state: int) -> None:
    assert serving_status(framed(bytes.fromhex(message))) == state


@pytest.mark.parametrize(
    "message", ["08", "0881", "0001", "0e", "120501", "1901", "13", "14", "131c", "08" + "80" * 11]
)
def test_a_broken_message_is_refused(message: str) -> None:
    with pytest.raises(ValueError, match="not protobuf"):
        serving_status(framed(b"\x08\x01" + bytes.fromhex(message)))


@given(st.binary(max_size=30))
def test_any_bytes_give_a_state_or_a_value_error(data: bytes) -> None:
    for body in (data, framed(data)):
        with contextlib.suppress(ValueError):
            assert serving_status(body) >= 0
