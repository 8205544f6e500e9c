"""Checks that the compiled and the interpreted data path give the same answers. This needs a compiled copy."""

import os
from pathlib import Path

import pytest

from tests.fuzz.twin_backends import request_end
from tests.fuzz.twin_worlds import Seen
from tests.fuzz.twins import difference, run
from tests.support.running.tiers import scaled

COMPILED = os.environ.get("BALANCER_COMPILED", "")
SEED = 20261221


@pytest.mark.ci
@pytest.mark.skipif(not COMPILED, reason="BALANCER_COMPILED names no folder with a compiled package")
@pytest.mark.parametrize(
    "count", [2_000, pytest.param(scaled(20_000), marks=[pytest.mark.full, pytest.mark.timeout(0)])]
)
def test_the_compiled_and_the_interpreted_form_give_the_same_answers(count: int) -> None:
    counts = run(Path(COMPILED), SEED, count, jobs=1 if count < 10_000 else 2)
    assert counts["requests"] >= count


@pytest.mark.parametrize(
    "request_bytes",
    [
        b"GET / HTTP/1.1\r\nHost: a\r\n\r\n",
        b"POST / HTTP/1.1\r\ncontent-length: 5\r\n\r\nhello",
        b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
        b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nX-Sum: 1\r\n\r\n",
    ],
)
def test_the_backends_find_the_end_of_each_request(request_bytes: bytes) -> None:
    assert request_end(request_bytes + b"GET /next") == len(request_bytes)
    assert all(request_end(request_bytes[:size]) == -1 for size in range(len(request_bytes)))


def test_a_difference_is_reported_with_its_byte_offset() -> None:
    text = difference(Seen(b"HTTP/1.1 200 OK", "closed", b""), Seen(b"HTTP/1.1 500 OK", "closed", b""))
    assert text.startswith("client at 9:\n  interpreted b'HTTP/1.1 200 OK'\n  compiled    b'HTTP/1.1 500 OK'")
