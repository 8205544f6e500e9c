"""Dates in header fields."""

import pytest

from balancer.protocols.http1.dates import date_of, seconds_of

SECONDS = 784111777


@pytest.mark.parametrize(
    "date",
    [
        b"Sun, 06 Nov 1994 08:49:37 GMT",
        b"sun, 06 NOV 1994 08:49:37 gmt",
        b"Sunday, 06-Nov-94 08:49:37 GMT",
        b"Sun Nov  6 08:49:37 1994",
    ],
)
def test_the_three_forms_of_the_rfc_are_read(date: bytes) -> None:
    assert seconds_of(date, strict=True) == date_of([date]) == SECONDS


@pytest.mark.parametrize("date", [b"Sun, 06-Nov-1994 08:49:37 GMT", b"Sun, 06 Nov 94 08:49:37 GMT"])
def test_mixed_forms_are_read_unless_the_caller_is_strict(date: bytes) -> None:
    assert (seconds_of(date), seconds_of(date, strict=True)) == (SECONDS, None)


@pytest.mark.parametrize("date", [b"", b"0", b"Sun, 06 Nov 1994 25:61:37 GMT", b"Sun, 06 Nov 0000 08:49:37 GMT"])
def test_an_invalid_date_is_none(date: bytes) -> None:
    assert seconds_of(date) is None
