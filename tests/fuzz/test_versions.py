"""Checks that clients and backends get the same from the working tree as from an earlier version."""

import subprocess

import pytest

from tests.fuzz.versions.comparison import WORKING_TREE, running

EARLIER = "f92b21f5"  # move it on when clients or backends are meant to get something else
SEED = 20261226


@pytest.mark.full
@pytest.mark.timeout(0)
def test_clients_and_backends_get_the_same_as_from_an_earlier_version() -> None:
    if subprocess.run(["git", "cat-file", "-e", EARLIER], cwd=WORKING_TREE, capture_output=True).returncode:
        pytest.skip(f"this clone lacks {EARLIER}")
    with running(EARLIER) as pair:
        result = pair.compare(SEED, 100_000)
    assert not result.differences, "\n\n".join(result.differences)
