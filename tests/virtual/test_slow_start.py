"""With `slow_start`, the share of a new or recovered backend grows from a tenth, unless the others need it."""

import pytest

from tests.support.running.tiers import others_in_ci
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site

SLOW = "slow_start: 30s"
EXACT = f"{SLOW}, strategy: weighted"  # round robin skips a starting backend at random


def test_by_default_an_added_backend_gets_its_whole_share_at_once(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 1)
    site.reload(2)
    assert site.answers(4) == {"a": 2, "b": 2}


def test_the_share_of_an_added_backend_grows_in_proportion_to_time(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 1, EXACT)
    site.reload(2, EXACT)
    for pause, share in ((0.5, 2), (15, 10), (15, 20)):
        virtual.advance(pause)
        assert site.answers(20 + share) == {"a": 20, "b": share}


@pytest.mark.parametrize(("keys", "workers"), others_in_ci([("", 1), ("health_check: /healthz", 2)], unpack=True))
def test_a_rolling_restart_does_not_move_the_traffic_to_the_last_backend(
    virtual: VirtualDaemon, keys: str, workers: int
) -> None:
    site = Site(virtual, 4, f"{SLOW}, {keys}", workers=workers)
    virtual.advance(1)
    for name, backend in zip("abc", site.backends, strict=False):
        backend.crash()
        site.ask_until(lambda name=name: virtual.events("backend.ejected", backend=name), rate=50)
        site.repair(backend)
        virtual.advance(1.5)
        site.answers(4)
        assert site.up() == "abcd"
    # Together, the slow starts withhold a third of the pool.
    assert site.answers(48) == pytest.approx({"a": 10, "b": 10, "c": 10, "d": 18}, abs=4)
    assert {line["status"] for line in virtual.log()} == {200}
