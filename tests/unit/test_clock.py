"""The Date field in the form of RFC 9110, and texts for the time that is left."""

from email.utils import formatdate

import pytest

from balancer import clock
from tests.support.running.rows import failing


def test_the_date_field_equals_the_text_of_the_standard_library(monkeypatch: pytest.MonkeyPatch) -> None:
    def check(second: int) -> None:
        monkeypatch.setattr(clock, "wall", lambda: second + 0.9)
        assert clock.DateField().value == formatdate(second, usegmt=True).encode("ascii")

    assert failing(check, [1, *range(2_500_000, 4_000_000_000, 76_543_210)]) == []


def test_the_remaining_time_is_shown_in_a_suitable_unit() -> None:
    texts = [clock.time_left(hours * 3600) for hours in (24 * 60, 48, 47.9, 2, 1.5, -1)]
    assert texts == ["60 days", "2 days", "47 hours", "2 hours", "90 minutes", "0 minutes"]
