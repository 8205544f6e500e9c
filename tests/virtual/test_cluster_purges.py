"""Purges of the cache that a balancer of a cluster has missed."""

import pytest

from balancer.fleet.keys import PURGES
from balancer.fleet.shared.cluster_purges import LIST_MAX
from tests.support.virtual.backends import Reply
from tests.support.virtual.deploying import BLUE, file
from tests.support.virtual.fleet import Fleet, Machine

SITE = "http://a"


@pytest.fixture
def three(tmp_path):
    """Each cache has "old" for /purged and /kept, while the backend now sends "new"."""
    with Fleet(tmp_path).machines(file() + "\nroutes: [{name: all, pool: app, cache: on}]") as machines:
        machines[0].done("cache", "purge", "--all", "--cluster")
        for body in (b"old", b"new"):
            for machine in machines:
                machine.virtual.backend(BLUE).reply = Reply(body=body, fields=("Cache-Control: max-age=3600",))
                assert bodies(machine) == (b"old", b"old")
        yield machines


def bodies(machine: Machine) -> tuple[bytes, bytes]:
    machine.virtual.advance(1)
    return machine.virtual.ask("/purged").body, machine.virtual.ask("/kept").body


def test_a_balancer_that_was_away_carries_out_the_purges_that_it_missed(three):
    first, _, away = three
    away.wire.snap()
    first.virtual.advance(10)
    for path in ("/purged", "/another"):
        assert first.done("cache", "purge", SITE + path, "--cluster").endswith("confirmed by n1, n2\n")
    assert bodies(away) == (b"old", b"old")
    away.wire.mend()
    first.virtual.advance(10)
    assert bodies(away) == (b"new", b"old")


def test_old_purges_are_dropped_and_a_balancer_that_missed_them_purges_everything(three):
    first = three[0]
    for number in range(5):
        first.done("cache", "purge", f"{SITE}/{number}{'x' * (LIST_MAX // 3)}", "--cluster")
    assert len(first.virtual.run(first.client.get(PURGES.prefix)).value) < 1.5 * LIST_MAX
    first.virtual.run(first.client.put(PURGES.prefix, "no list"))
    first.virtual.until(lambda: first.virtual.events("cluster.key_ignored"))
    assert {bodies(each) for each in three} == {(b"old", b"old")}
    first.done("cache", "purge", f"{SITE}/another", "--cluster")
    assert {bodies(each) for each in three} == {(b"new", b"new")}
