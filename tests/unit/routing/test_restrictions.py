"""Which clients are blocked, which routes are in maintenance, and until when."""

import pytest

from balancer.routing.restrictions import Restrictions

BLOCKS = {"192.0.2.0/24": 100.0, "2001:db8::/64": 200.0}


@pytest.mark.parametrize(
    ("now", "blocked", "next_end"),
    [(99.0, ["192.0.2.7", "2001:db8::1"], 100.0), (100.0, ["2001:db8::1"], 150.0), (200.0, [], 0.0)],
)
def test_each_restriction_lasts_until_its_own_end(now: float, blocked: list[str], next_end: float) -> None:
    restrictions = Restrictions(BLOCKS, {"shop": 150.0}, now)
    clients = ("192.0.2.7", "192.0.3.7", "2001:db8::1", "2001:db8:1::1")
    assert [each for each in clients if restrictions.is_blocked(each)] == blocked
    assert (restrictions.is_in_maintenance("shop"), restrictions.is_in_maintenance("blog")) == (now < 150, False)
    assert restrictions.next_end == next_end


@pytest.mark.parametrize(("left", "seconds"), [(9.2, 10), (-1.0, 1), (86_400.0, 3600)])
def test_retry_after_is_the_time_left_within_a_second_and_an_hour(left: float, seconds: int) -> None:
    fields = Restrictions({}, {"shop": 100_000.0}, 0.0).maintenance_fields("shop", 100_000.0 - left)
    assert fields == b"Retry-After: %d\r\nCache-Control: no-store\r\n" % seconds
