"""`balancer cluster lock` accepts the TTL that it advises."""

import click
import pytest

from balancer.cli.cluster.lock import _margin


def test_the_advised_ttl_is_the_least_whole_one_that_is_accepted() -> None:
    for tenths in range(1, 1200):
        grace = tenths / 10
        with pytest.raises(click.UsageError) as refusal:
            _margin(1, grace)
        advised = int(refusal.value.message.split()[-2])
        assert grace < round(_margin(advised, grace), 9) <= advised / 2
        with pytest.raises(click.UsageError):
            _margin(advised - 1, grace)


def test_each_ttl_with_room_for_the_margin_is_accepted() -> None:
    for ttl in range(5, 1000):
        assert _margin(ttl, ttl * 4 / 10) == pytest.approx(ttl / 2)
