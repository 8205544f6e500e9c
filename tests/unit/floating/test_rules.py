"""Who holds the floating address, on a simulated network."""

import pytest

from balancer.floating.rules import LONG_LIFETIME, LOST_MAX, Fitness, Reach
from tests.support.network.floating_network import Network
from tests.support.running.tiers import scaled

READY, NOT_READY = Fitness(ready=True), Fitness()


def settled(names: str = "abc") -> Network:
    network = Network(names)
    network.run(4)
    assert (network.holders(), network.takeovers) == ("a", 1)
    return network


def reaching(lost: set[int], reached: set[int], pools: int = 0) -> Fitness:
    return Fitness(ready=True, reach=Reach(pools, frozenset(lost), frozenset(reached)))


@pytest.mark.parametrize("names", ["ab", "abc"])
@pytest.mark.parametrize(
    ("event", "value", "seconds"),
    [("fitness", NOT_READY, 0.2), ("is_killed", True, 0.4), ("side", 1, 1.1), ("is_frozen", True, 1.4)],
)
def test_a_successor_takes_over_and_keeps_the_address(names: str, event: str, value: object, seconds: float) -> None:
    network = settled(names)
    before = getattr(network["a"], event)
    setattr(network["a"], event, value)
    network.run(seconds)
    assert network.routed_to == "b"
    network.run(2)
    assert network.with_address() == ("ab" if event == "side" else "b")
    setattr(network["a"], event, before)
    network.run(0.8)
    assert (network.holders(), network.with_address(), network.routed_to) == ("b", "b", "b")
    network.run(15)
    assert network.takeovers == 2


def test_a_holder_that_is_not_ready_stays_until_another_is() -> None:
    network = settled("ab")
    network["a"].fitness = network["b"].fitness = NOT_READY
    network.run(30)
    assert network.holders() == "a"
    network["b"].fitness = READY
    network.run(0.4)
    assert network.holders() == "b"


@pytest.mark.parametrize(
    ("standby", "holder"),
    [(READY, "b"), (Fitness(ready=True, lacks=1), "a"), (reaching({1}, set()), "a")],
    ids=["complete", "the same slip", "cut off from a pool"],
)
def test_a_holder_that_lacks_a_further_address_leaves_only_for_a_better_machine(standby: Fitness, holder: str) -> None:
    network = settled("ab")
    network["a"].fitness, network["b"].fitness = Fitness(ready=True, lacks=1), standby
    network.run(35)
    assert (network.holders(), network.takeovers) == (holder, 1 if holder == "a" else 2)


def test_without_a_ready_peer_a_stall_does_not_end_the_address() -> None:
    network = settled("a")
    network["a"].is_frozen = True
    network.run(LONG_LIFETIME - 1)
    assert network.with_address() == "a"


def test_a_pause_of_all_machines_moves_nothing() -> None:
    network = settled()
    network.now += 5
    network.run(5)
    assert (network.holders(), network.takeovers) == ("a", 1)


def test_a_standby_that_was_cut_off_does_not_take_the_address_with_it() -> None:
    network = settled("ab")
    network["b"].side = 1
    network.run(5)
    assert network.holders() == "ab"
    network["b"].side = 0
    network.run(0.4)
    assert (network.holders(), network.routed_to) == ("a", "a")


def test_a_firewall_moves_nothing_and_is_noticed() -> None:
    network = settled("ab")
    network["a"].firewall = True
    network.run(30)
    assert (network.holders(), network.takeovers) == ("a", 1)
    assert network["b"].rules.has_unheard_holder(network.now)


def test_two_holders_behind_a_firewall_become_one() -> None:
    network = Network("ab")
    network["b"].firewall, network["b"].side = True, 1
    network.run(3)
    network["b"].side = 0
    network.run(6)
    assert (network.holders(), network.routed_to) == ("b", "b")


def test_a_stranger_keeps_its_address_although_it_refuses_connections() -> None:
    network = Network("ab")
    network["b"].is_killed, network["b"].address_until = True, network.now + 100
    network.run(30)
    assert network.holders() == ""


@pytest.mark.parametrize("asker", "abc")
def test_each_machine_can_ask_for_a_move(asker: str) -> None:
    network = settled()
    for takeovers, target in enumerate("cbabc", start=2):
        network[asker].fitness = Fitness(ready=True, ask=target)
        network.run(0.5)
        network[asker].fitness = READY
        network.run(5)
        assert (network.holders(), network.takeovers) == (target, takeovers)


def test_the_address_moves_to_a_machine_that_reaches_more_pools_for_ten_seconds() -> None:
    network = settled()
    network["a"].fitness = network["b"].fitness = reaching({1, 2}, set())
    network["c"].fitness = reaching({2}, {1})
    network.run(9)
    network["c"].fitness = reaching({1, 2}, set())
    network.run(0.3)
    network["c"].fitness = reaching({2}, {1})
    network.run(9)
    assert network.holders() == "a"
    network.run(2)
    assert network.holders() == "c"


@pytest.mark.parametrize(
    "peer",
    [reaching({1}, set()), reaching({2}, {1}), reaching(set(), set()), reaching(set(), {1}, pools=7)],
    ids=["equally bad", "lacks another pool", "has not tried", "has other pools"],
)
def test_the_address_does_not_move_to_a_machine_that_is_no_better(peer: Fitness) -> None:
    network = settled("ab")
    network["a"].fitness, network["b"].fitness = reaching({1}, set()), peer
    network.run(30)
    assert network.takeovers == 1


def test_a_holder_without_all_of_many_pools_gives_way_despite_one_dead_pool() -> None:
    listed = frozenset(range(LOST_MAX))
    assert Reach(0, frozenset({5000}), listed).exceeds(Reach(0, listed))


def disturb(network: Network) -> None:
    rng = network.rng
    machine = rng.choice(list(network.machines.values()))
    match rng.randrange(8):
        case 0:
            machine.fitness = Fitness(ready=not machine.fitness.ready)
        case 1:
            machine.is_killed = True
        case 2:
            network.boot(machine.name)
        case 3:
            machine.is_frozen = not machine.is_frozen
        case 4:
            machine.side = rng.randrange(3)
        case 5:
            machine.firewall = not machine.firewall
        case 6:
            machine.fitness = Fitness(ready=True, ask=rng.choice(list(network.machines)))
        case _:
            network.loss, network.delay = rng.random(), rng.random()


def check_history(seed: int) -> None:
    network = Network("abcd"[: 2 + seed % 3], seed)
    rng = network.rng
    network.replays = 2
    for _ in range(12):
        disturb(network)
        network.run(rng.uniform(0.1, 1.6))
    survivor = rng.choice(list(network.machines))
    if network[survivor].is_killed:
        network.boot(survivor)
    for machine in network.machines.values():
        machine.is_frozen, machine.firewall, machine.side = False, False, 0
        machine.fitness = Fitness(ready=machine.fitness.ready or machine.name == survivor)
    network.loss, network.delay = 0.1, 0.1
    network.run(4)
    if any(each.is_killed and each.name in network.with_address() for each in network.machines.values()):
        network.run(LONG_LIFETIME)  # it was alone when it died
    holder, takeovers = network.holders(), network.takeovers
    network.run(2)
    assert len(holder) == 1, seed
    assert (network.holders(), network.with_address(), network.routed_to) == (holder, holder, holder), seed
    assert network[holder].fitness.ready, seed
    assert network.takeovers == takeovers, seed


def test_random_histories_end_with_one_holder() -> None:
    for seed in range(30):
        check_history(seed)


@pytest.mark.full(small="test_random_histories_end_with_one_holder")
@pytest.mark.parametrize("part", range(10))
def test_many_random_histories_end_with_one_holder(part: int) -> None:
    for seed in range(part, scaled(10_000), 10):
        check_history(seed)
