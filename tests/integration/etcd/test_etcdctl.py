"""`etcdctl` prints the same with the cluster as with an etcd."""

import asyncio

import pytest

from tests.integration.etcd.etcdctl_comparison import first_difference
from tests.support.running.tiers import scaled

FAULTS_MAX = 5
AT_ONCE = 2


async def check(seeds: range, *, two_etcds: bool = False) -> None:
    faults: list[str] = []
    left = iter(seeds)

    async def compare() -> None:
        while len(faults) < FAULTS_MAX and (seed := next(left, None)) is not None:
            if difference := await first_difference(seed, two_etcds=two_etcds):
                faults.append(difference)

    await asyncio.gather(*(compare() for _ in range(AT_ONCE)))
    assert not faults, "\n".join(faults)


@pytest.mark.ci
async def test_random_commands_print_the_same_as_with_etcd() -> None:
    await check(range(1, 3))


@pytest.mark.full(small="test_random_commands_print_the_same_as_with_etcd")
@pytest.mark.timeout(3600)
async def test_many_random_sequences_print_the_same_as_with_etcd() -> None:
    await check(range(scaled(15)))


@pytest.mark.full
@pytest.mark.timeout(3600)
async def test_two_etcds_print_the_same() -> None:
    """So a difference between the cluster and an etcd is not caused by timing or chance."""
    await check(range(scaled(3)), two_etcds=True)
