"""The text of an address, the state of a new backend, and claims for places at a backend."""

from collections import Counter
from random import Random

import pytest

from balancer.balancing.backend import LOOKS_MAX, Address, BackendState, LoadTable
from balancer.health.standing import HealthState, Standing
from tests.support.samples.backends import make_backends


@pytest.mark.parametrize(
    ("address", "text"),
    [
        (Address("10.0.0.1", 80), "10.0.0.1:80"),
        (Address("2001:db8::1", 80), "[2001:db8::1]:80"),
        (Address("", 0, "/run/app.sock"), "unix:/run/app.sock"),
    ],
)
def test_an_address_is_written_as_in_a_url(address: Address, text: str) -> None:
    assert str(address) == text


def test_a_new_backend_has_its_full_share_and_no_answers() -> None:
    (backend,) = make_backends([1])
    assert (backend.eligible, backend.silent, backend.share, backend.answering) == (True, False, 1.0, 0)


# ---- places at a backend with a limit


def test_a_connection_can_be_claimed_only_below_the_limit_of_the_backend() -> None:
    loads = LoadTable([0, 0], [[0, 2]])
    assert [loads.claim(1, 4, Random(1)) for _ in range(4)] == [True, True, False, False]
    assert loads.own == [0, 2]


def test_a_worker_withdraws_its_connection_claim_if_another_worker_was_quicker() -> None:
    other = [0]
    loads = LoadTable([0], [other], publish=lambda: other.__setitem__(0, 1))
    assert not loads.claim(0, 1, Random(1))
    assert loads.own == [0]


class Rival(list[int]):
    """The row of another worker, which claims a place at the same moment as we do. Then it looks at our row as often as
    we look at its row, but at most `looks` times.
    """

    def __init__(self, looks: int) -> None:
        super().__init__([0])
        self.looks = looks

    def claim(self) -> None:
        self[0] = 1

    def __getitem__(self, slot):  # type: ignore[no-untyped-def, override]
        value = super().__getitem__(slot)
        if value:
            self.looks -= 1
            self[0] = int(self.looks > 0)
        return value


def test_one_of_two_competing_workers_nearly_always_gets_the_last_connection() -> None:
    rng = Random(1)
    winners: Counter[str] = Counter()
    for _ in range(1000):
        rival = Rival(1 + int(rng.random() * LOOKS_MAX))
        loads = LoadTable([0], [rival], publish=rival.claim)
        claimed = loads.claim(0, 1, rng)
        assert loads.own == [claimed]
        winners["we" if claimed else "rival" if rival[0] else "none"] += 1
    assert min(winners["we"], winners["rival"]) > 300
    assert winners["none"] < 50


def test_a_pool_is_rebuilt_only_if_a_new_standing_affects_its_picks() -> None:
    def needs_rebuild(standing: Standing) -> bool:
        return BackendState(pool="p", name="a", address=Address("10.0.0.1", 80), slot=0).apply(standing)

    assert not needs_rebuild(Standing(0, HealthState.UP, 1))
    assert not needs_rebuild(Standing(0, HealthState.UP, 1, trial=True, trial_patience=None))
    assert needs_rebuild(Standing(0, HealthState.UP, 1, keeps_sessions=True)), (
        "an ejected backend may keep its client addresses"
    )
    assert needs_rebuild(Standing(0, HealthState.EJECTED, 1))
    assert needs_rebuild(Standing(0, HealthState.UP, 1, starting=True))
    assert needs_rebuild(Standing(0, HealthState.STANDBY, 1)), "backups are picked while all other backends rest"
    assert needs_rebuild(Standing(0, HealthState.UP, 1, drained=True))
    assert needs_rebuild(Standing(0, HealthState.UP, 2))
    assert needs_rebuild(Standing(0, HealthState.UP, 1, share=0.5))
    assert needs_rebuild(Standing(0, HealthState.LAST_RESORT, 1))


class Impatient(Random):
    """Random numbers with which a worker never waits for another claim to be withdrawn."""

    def random(self) -> float:
        return 0.0


def test_a_worker_without_a_competitor_gets_the_last_free_connection_at_once() -> None:
    loads = LoadTable([1], [[1]])
    assert loads.claim(0, 3, Impatient())
    assert not loads.claim(0, 3, Impatient())
    assert loads.own == [2]


class Patient(Random):
    """Random numbers with which a worker waits as long as possible for another claim to be withdrawn."""

    def random(self) -> float:
        return 0.999


def test_a_worker_waits_only_briefly_for_another_worker_to_withdraw_its_claim() -> None:
    """The event loop is blocked meanwhile, and the other worker may have been paused."""
    rival = Rival(1000)
    loads = LoadTable([0], [rival], publish=rival.claim)
    assert not loads.claim(0, 1, Patient())
    assert 1000 - rival.looks <= 32 + 1  # the second try sees at its first look that the place is taken
