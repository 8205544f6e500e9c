"""Wrong floating addresses, in a real network without balancers: what is refused, and what goes on."""

import os
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest

from balancer.floating.local_network import LocalNetwork
from balancer.floating.messages import Settings
from balancer.floating.rules import BEAT, Fitness, Rules
from tests.support.daemons.daemon import wait_until
from tests.support.network.floating_site import ADDRESS, ADDRESS_6, PATIENCE, ROUTER, Site, inside, ip

pytestmark = [
    pytest.mark.real_part("ip"),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can give each machine a network of its own"),
]


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with Site(tmp_path, 2, balancer=["true"]) as site:
        yield site


def network_at(site: Site, *addresses: str) -> LocalNetwork:
    with inside(site.machines[0].space) as thread:
        return thread.submit(LocalNetwork, Settings("a", addresses, None, (), 1, ("", 0), 0, 0)).result()


@pytest.mark.parametrize(
    ("address", "words"), [(ROUTER, "the gateway"), ("192.0.2.255", "reserved"), ("198.51.100.1", "no interface")]
)
def test_an_address_that_would_harm_the_subnet_or_lies_outside_is_refused(site: Site, address: str, words: str) -> None:
    with pytest.raises(OSError, match=words):
        network_at(site, address)


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # a mover keeps its sockets until its process ends
def test_a_slip_in_a_further_address_ends_no_other_and_takes_none_from_a_stranger(site: Site) -> None:
    ours, stranger = site.machines
    network = network_at(site, ADDRESS, "2001:db9::100", stranger.name, ADDRESS_6)
    rules, beats = Rules("a", 1, 0, term=1), count()

    def step() -> None:
        now = next(beats) * BEAT
        network.observe(rules, now)
        network.act(rules.step(Fitness(ready=True), now), rules, 0, now)

    with inside(ours.space) as thread:

        def comes_true(address: str, words: str) -> bool:
            return wait_until(
                lambda: thread.submit(step).result() or (ours.has(address) and words in network.failure), PATIENCE
            )

        assert comes_true(ADDRESS_6, f"another machine uses {stranger.name}")
        assert (ours.has(), ours.has(stranger.name), network.lacks) == (True, False, 2)

        ip(stranger.space, f"addr del {stranger.name}/24 dev eth0")
        assert comes_true(stranger.name, "subnet of 2001:db9::100")

        ip(ours.space, "addr add 2001:db9::1/64 dev eth0 nodad")
        with pytest.raises(OSError, match="starts again to add 2001:db9::100"):
            wait_until(lambda: bool(thread.submit(step).result()), PATIENCE)
