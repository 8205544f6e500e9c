"""Our members answer like ZooKeeper, apart from ids and times.

`python -m tests.integration.zookeeper.test_answers` records ZooKeeper's answers to the scripts again.
"""

import difflib
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.integration.zookeeper.random_steps import random_transcript
from tests.integration.zookeeper.scripts import scripted_transcript
from tests.integration.zookeeper.transcript import SUPERUSER
from tests.support.cluster.coordination_own import Own
from tests.support.cluster.zookeeper import RealZooKeeper, digest
from tests.support.running.tiers import scaled

RECORDED = Path(__file__).with_name("recorded_answers.txt")
SEEDS = range(scaled(100))
AT_ONCE = 10  # sequences, each below its own node


def real(folder: Path) -> RealZooKeeper:
    containers = {"znode.container.checkIntervalMs": 20, "znode.container.maxPerMinute": 60_000}
    return RealZooKeeper(folder, superuser=digest(SUPERUSER), properties=containers)


def ours(folder: Path, members: int) -> Own:
    # An election during a write would close its connection.
    return Own(folder, members, election=3.0 if members > 1 else 0.5, zookeeper_superuser=digest(SUPERUSER))


def difference(expected: list[str], found: list[str]) -> str:
    return "\n".join(list(difflib.unified_diff(expected, found, "ZooKeeper", "ours", lineterm=""))[:60])


@pytest.mark.ci
def test_a_member_gives_the_answers_that_were_recorded_from_zookeeper(tmp_path: Path) -> None:
    with ours(tmp_path, 1) as own:
        found = scripted_transcript(own.zookeeper_addresses)
    assert not (shown := difference(RECORDED.read_text().splitlines(), found)), shown


@pytest.mark.full
def test_zookeeper_gives_the_recorded_answers(tmp_path: Path) -> None:
    with real(tmp_path) as server:
        assert scripted_transcript([server.address]) == RECORDED.read_text().splitlines()


@pytest.mark.full(small="test_a_member_gives_the_answers_that_were_recorded_from_zookeeper")
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seeds", [SEEDS[first : first + 100] for first in SEEDS[::100]], ids=str)
def test_three_members_answer_random_sequences_like_zookeeper(tmp_path: Path, seeds: range) -> None:
    with real(tmp_path / "zookeeper") as server, ours(tmp_path, 3) as own, ThreadPoolExecutor(AT_ONCE) as threads:

        def compare(seed: int) -> str:
            expected = random_transcript([server.address], seed)
            return difference(expected, random_transcript(own.zookeeper_addresses, seed))

        futures = {seed: threads.submit(compare, seed) for seed in seeds}
        faults = {seed: repr(each.exception()) if each.exception() else each.result() for seed, each in futures.items()}
    assert not (shown := "\n".join(f"seed {seed}:\n{fault}" for seed, fault in faults.items() if fault)), shown


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch, real(Path(scratch)) as recorded:
        RECORDED.write_text("".join(f"{line}\n" for line in scripted_transcript([recorded.address])))
