"""The simulation finds planted bugs within a few seeds. Otherwise, histories without errors would prove nothing."""

from collections.abc import Callable, Sequence

import pytest

from balancer.cluster.engine.quorum import agreed
from balancer.cluster.engine.ready import Ready, SoftState
from balancer.cluster.member import read_rounds
from balancer.cluster.member.replica import Replica
from balancer.cluster.raft import commit, election, read_index, snapshots
from balancer.cluster.raft.core import Core
from balancer.cluster.storage.storage import Storage
from balancer.cluster.storage.wal import Wal
from balancer.cluster.store import locks, sessions, waiters
from balancer.cluster.store.command import Command, encode
from balancer.cluster.store.leases import Leases
from balancer.cluster.store.lessor import Lessor
from balancer.cluster.store.requests import LeaseRevokeRequest
from balancer.cluster.store.snapshot import Reader
from balancer.cluster.store.state_machine import StateMachine
from tests.simulation.cluster.world import HistoryFailedError, play
from tests.support.running.seeds import first_finding

pytestmark = pytest.mark.ci

MOST = 40
"""Seeds that are tried."""


def found(*words: str, first: int = 0) -> None:
    """Check that a history fails. The reason of the first failure must contain one of these words.

    The search begins with `first`, a seed that finds the bug. A change of the code can change that, so others follow.
    """
    text = first_finding((first, *range(MOST)), failure)
    assert any(word in text for word in words), text or f"not found in {MOST} histories"


def failure(seed: int) -> str:
    """Return the reason why this history fails, or "" if it does not fail."""
    try:
        play(seed)
    except HistoryFailedError as error:
        return str(error)
    return ""


def test_the_simulation_finds_a_stale_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every member answers reads at once from its own state."""
    monkeypatch.setattr(read_rounds.ReadRounds, "join", lambda rounds, turn, *_: turn(None))
    found("was answered before")


def test_the_simulation_finds_a_stale_read_of_an_unconfirmed_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    right = read_index.flush

    def trust(core: Core) -> bool:
        right(core)
        read_index._release(core, core.reads.position)
        return False

    monkeypatch.setattr(read_index, "flush", trust)
    found("was answered before", "and renewed after", first=7)


def test_the_simulation_finds_a_lock_with_several_holders(monkeypatch: pytest.MonkeyPatch) -> None:
    right = locks.claimed
    monkeypatch.setattr(locks, "claimed", lambda *given: (right(*given)[0], True))
    found("is held with token")


def test_the_simulation_finds_a_lock_for_a_client_that_lost_its_place(monkeypatch: pytest.MonkeyPatch) -> None:
    """As in etcd before PR 11408: when the client before it has left the queue, a client gets the lock without a check
    of its own key.
    """
    right = waiters.Waiters._judge

    def blind(own: waiters.Waiters, space: object, prefix: bytes) -> list[waiters.Verdict]:
        return [each._replace(state=locks.ClaimState.HELD) for each in right(own, space, prefix)]  # type: ignore[arg-type]

    monkeypatch.setattr(waiters.Waiters, "_judge", blind)
    found("is given the lock, which is that of", first=2)


def test_the_simulation_finds_an_acknowledgement_before_the_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Wal, "sync", lambda log: log.flush())
    found("was durable", first=1)


def test_the_simulation_finds_a_vote_without_a_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    def write(storage: Storage, readys: Sequence[Ready]) -> None:
        for ready in readys:
            storage.append(ready.hard_state, ready.entries, ready.snapshot, ready.slots)
        if any(ready.entries or ready.slots or ready.snapshot for ready in readys):
            storage.sync()

    monkeypatch.setattr(Storage, "write", write)
    found("was durable", first=1)


def test_the_simulation_finds_a_leader_that_counts_its_own_unsaved_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    """etcd issue 14370."""

    def hasty(core: Core) -> int:
        last, progress = core.log.last_index, core.progress
        return agreed([last if voter == core.id else progress[voter].match for voter in core.membership.voters])

    monkeypatch.setattr(commit, "quorum_match", hasty)
    found("the disks of")


def test_the_simulation_finds_two_votes_in_one_term(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(election, "may_vote", lambda core, message: core.leader == 0)
    found("votes twice", "both lead", "votes for", "cannot follow HardState")


def test_the_simulation_finds_a_leader_without_all_committed_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("balancer.cluster.engine.log.Log.up_to_date", lambda *_: True)
    found("lacks the committed entry", "SafetyBrokenError", first=1)


def test_the_simulation_finds_a_command_that_is_applied_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions.Sessions, "recall", lambda *_: None)
    monkeypatch.setattr(sessions.Sessions, "keep", lambda *_: None)
    found("was written twice", "KeyError", first=7)


def test_the_simulation_finds_a_state_that_differs_between_members(monkeypatch: pytest.MonkeyPatch) -> None:
    """Members that have read a snapshot add a second to the time of new leases."""
    restored = Reader.finish

    def finish(reader: Reader) -> StateMachine:
        machine = restored(reader)
        machine.leases.grant = lambda lease, ttl: Leases.grant(machine.leases, lease, ttl + 1)  # type: ignore[method-assign]
        return machine

    monkeypatch.setattr(Reader, "finish", finish)
    found("came to something else")


def test_the_simulation_finds_a_lease_that_ends_early(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new leader counts the time of a lease from its grant, as etcd did before it extended leases."""
    right: Callable[..., None] = Lessor.promote
    monkeypatch.setattr(Lessor, "promote", lambda own, leases, now, extend: right(own, leases, now - 2.0, 0.0))
    found("is due")


def test_the_simulation_finds_a_lease_revoked_by_a_former_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    """etcd issue 15247: a former leader continues to revoke leases, and sends these decisions to the new leader."""
    right = Replica._another_leader

    def another_leader(replica: Replica, soft: SoftState) -> None:
        term = replica._lessor_term
        right(replica, soft)
        replica._lessor_term = term

    def expire(replica: Replica, lease: int) -> None:
        replica._carry(encode(Command(0, 0, 0, LeaseRevokeRequest(lease), decided_term=replica._lessor_term)), 0)

    monkeypatch.setattr(Lessor, "demote", lambda lessor: None)
    monkeypatch.setattr(Replica, "_another_leader", another_leader)
    monkeypatch.setattr(Replica, "_expire", expire)
    right_do = StateMachine._do  # it checks `decided_term`, so the bug would have no effect

    def obey(machine: StateMachine, command: Command) -> object:
        return right_do(machine, Command(0, 0, 0, command.request))

    monkeypatch.setattr(StateMachine, "_do", obey)
    found("is due")


def test_the_simulation_finds_a_leader_that_commits_old_entries_by_counting_copies(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Figure 8 of the Raft paper."""
    monkeypatch.setattr(commit, "may_commit", lambda core, index: index > core.commit)
    found("of an earlier term", first=2)


def test_the_simulation_finds_a_read_before_the_first_commit_of_a_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    """etcd issue 7331: a new leader answers reads before an entry of its own term is committed."""
    monkeypatch.setattr(commit, "in_own_term", lambda core: True)
    found("was answered before", "and renewed after", first=5)


def test_the_simulation_finds_a_snapshot_that_reverts_the_state(monkeypatch: pytest.MonkeyPatch) -> None:
    """Members install snapshots of a state that they already have."""
    monkeypatch.setattr(snapshots, "is_known", lambda core, mark: False)
    found("back to", "Safety", "ValueError", "OutOfOrder", "CorruptError", "healed for", first=3)
