"""Our members answer like ZooKeeper, apart from ids and times.

`python -m tests.integration.coordination.test_zookeeper_answers` records ZooKeeper's answers to the scripts again.
"""

import difflib
import tempfile
from pathlib import Path

import pytest

from tests.integration.coordination.zookeeper_random import random_transcript
from tests.integration.coordination.zookeeper_scripts import scripted_transcript
from tests.integration.coordination.zookeeper_transcript import SUPERUSER
from tests.support.cluster.coordination_own import Own
from tests.support.cluster.zookeeper import RealZooKeeper, digest

RECORDED = Path(__file__).with_name("zookeeper_answers.txt")
SEQUENCES = 500
AT_ONCE = 50  # sequences of one test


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


@pytest.mark.full
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("first", range(0, SEQUENCES, AT_ONCE))
def test_three_members_answer_random_sequences_like_zookeeper(tmp_path: Path, first: int) -> None:
    with real(tmp_path / "zookeeper") as server, ours(tmp_path, 3) as own:
        for seed in range(first, first + AT_ONCE):
            expected = random_transcript([server.address], seed)
            found = random_transcript(own.zookeeper_addresses, seed)
            assert not (shown := difference(expected, found)), f"seed {seed}:\n{shown}"


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch, real(Path(scratch)) as recorded:
        RECORDED.write_text("".join(f"{line}\n" for line in scripted_transcript([recorded.address])))
