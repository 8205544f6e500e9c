"""Ranges of a file. The comparison with nginx is in tests/integration/sites/test_files_like_nginx.py."""

import pytest

from balancer.protocols.http1.ranges import RANGES_MAX, Span, UnsatisfiableError, requested
from tests.unit.protocols.http1.test_conditions import head


@pytest.mark.parametrize(
    ("text", "spans"),
    [
        ("bytes=0-9", [(0, 10)]),
        ("bytes=90-", [(90, 100)]),
        ("bytes=90-1000", [(90, 100)]),
        ("bytes=-10", [(90, 100)]),
        ("bytes=-1000", [(0, 100)]),
        ("bytes=0-0, 5-6 ,-1", [(0, 1), (5, 7), (99, 100)]),
        ("bytes=500-, 3-4", [(3, 5)]),
        ("bytes=0-, 0-", []),  # more than the whole file
        ("seconds=1-2", []),
        ("bytes", []),
        ("bytes=" + ",".join(["0-0"] * (RANGES_MAX + 1)), []),
    ],
)
def test_valid_ranges_are_read(text: str, spans: list[Span]) -> None:
    assert list(requested(head(f"Range: {text}"), 100)) == spans


@pytest.mark.parametrize("text", ["100-", "-0", "5-4", "x", "1", "1-2,", "1-2 3", "-", "0-99999999999999999999"])
def test_ranges_outside_of_the_file_are_refused(text: str) -> None:
    with pytest.raises(UnsatisfiableError):
        requested(head(f"Range: bytes={text}"), 100)


def test_an_empty_file_has_no_ranges() -> None:
    assert requested(head("Range: bytes=0-"), 0) == ()
