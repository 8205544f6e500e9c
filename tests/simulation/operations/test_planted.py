"""The histories find bugs that releases have had. Otherwise, histories without errors would prove nothing.

Each search begins with a seed that finds the bug. A change of the members' code can change that history, so further
seeds follow.
"""

from collections.abc import Callable
from typing import NamedTuple

import pytest

from balancer.cli.cluster import status as cluster_status
from balancer.client import Grant, TxnResponse, transaction
from balancer.client.kv import TXN
from balancer.cluster.engine.interface import EngineName
from balancer.cluster.member import membership_changes
from balancer.cluster.peers.peers import Peers
from balancer.cluster.storage.writer import Writer
from balancer.cluster.store.requests import PutRequest
from tests.simulation.cluster.world import HistoryFailedError
from tests.simulation.operations.world import play
from tests.support.cluster.engines import ENGINES
from tests.support.running.seeds import first_finding

MOST = 200
"""Seeds that are tried."""


def confirm_by_index(patches: pytest.MonkeyPatch) -> None:
    """A change counts as made when its index is applied, whatever entry is there."""
    patches.setattr(membership_changes, "_has_effect", lambda *_: True)


def overlook_hung_disks(patches: pytest.MonkeyPatch) -> None:
    """Only finished syncs are measured, and `status` tries only a read."""

    async def no_failure(_: object) -> str:
        return ""

    patches.setattr(Writer, "waited", 0.0)
    patches.setattr(cluster_status, "_write_failure", no_failure)


def forget_connected_members(patches: pytest.MonkeyPatch) -> None:
    """A new member closes the link to its leader when it applies an old membership that lacks this leader."""
    relink = Peers._relink

    def forgetful(peers: Peers) -> None:
        for node_id in peers.members:
            peers._connected.pop(node_id, None)
        relink(peers)

    patches.setattr(Peers, "_relink", forgetful)


def repeat_guarded_writes(patches: pytest.MonkeyPatch) -> None:
    """A write under a lock is repeated without a session, so a late copy is applied too."""

    async def write(grant: Grant, request: PutRequest) -> None:
        await grant._context.calls.repeat(TXN, transaction([grant.guard], [request]), TxnResponse)

    patches.setattr(Grant, "write", write)


class Bug(NamedTuple):
    plant: Callable[[pytest.MonkeyPatch], None]
    words: str  # in the broken law
    first: dict[EngineName, int]


BUGS = (
    Bug(confirm_by_index, "was confirmed", {"raft": 19, "paxos": 112}),
    Bug(overlook_hung_disks, "status exits with 0, although writes have been impossible", {"raft": 4, "paxos": 29}),
    Bug(forget_connected_members, "catches up", {"raft": 113, "paxos": 86}),
    Bug(repeat_guarded_writes, "the position went back", {"raft": 76, "paxos": 42}),
)


def failure(seed: int, engine: EngineName) -> str:
    """Return the reason why this history fails, or "" if it does not fail."""
    try:
        play(seed, engine)
    except HistoryFailedError as error:
        return str(error)
    return ""


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.plant.__name__)
@pytest.mark.ci
def test_the_histories_find_a_planted_bug(monkeypatch: pytest.MonkeyPatch, bug: Bug, engine: EngineName) -> None:
    bug.plant(monkeypatch)
    first = bug.first[engine]

    def this_failure(seed: int) -> str:
        text = failure(seed, engine)
        return text if bug.words in text else ""

    assert first_finding(range(first, first + MOST), this_failure)
