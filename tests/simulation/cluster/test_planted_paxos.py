"""The simulation finds bugs that are planted in Paxos. Otherwise, histories without errors would prove nothing.

Each test names a seed that finds its bug. After a change of the engine, a later seed may find it instead.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import pytest

from balancer.cluster.engine.log_entry import Entry, EntryKind, HardState, Membership, NodeId, Slot, SnapshotMark
from balancer.cluster.engine.status import Role
from balancer.cluster.paxos import acceptor, catch_up, learner, membership, node, phase_one, phase_two, reads
from balancer.cluster.paxos.message import Accept, Message, Promise
from balancer.cluster.paxos.node import Node
from balancer.cluster.paxos.state import State
from tests.simulation.cluster.laws import BrokenLawError
from tests.simulation.cluster.world import HistoryFailedError, play
from tests.support.running.seeds import first_finding
from tests.unit.cluster.engine.storm import run as storm

pytestmark = pytest.mark.ci

MOST = 150
"""Seeds that are tried."""


def found(first: int, *words: str, history: Callable[..., object] = play) -> None:
    """Check that a history fails. The reason of the first failure from the seed `first` on must contain a word."""

    def failure(seed: int) -> str:
        try:
            history(seed, engine="paxos")
        except (HistoryFailedError, BrokenLawError) as error:
            return str(error)
        return ""

    text = first_finding(range(first, first + MOST), failure)
    assert any(word in text for word in words), text or f"not found in {MOST} histories"


# ---- the rules of "Paxos Made Simple"


def test_the_simulation_finds_a_promise_forgotten_after_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    """A member remembers only the ballots in which it has accepted a value."""
    right = Node.__init__

    def start(own: Node, id: NodeId, *, hard_state: HardState, slots: Sequence[Slot], **others: Any) -> None:
        ballot = max((slot.ballot for slot in slots), default=0)
        kept = hard_state if ballot == hard_state.term or not slots else HardState(ballot, 0, hard_state.commit)
        right(own, id, hard_state=kept, slots=slots, **others)

    monkeypatch.setattr(Node, "__init__", start)
    found(7, "has forgotten its promise", "cannot follow")


def test_the_simulation_finds_a_value_taken_from_a_lower_ballot(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new leader proposes the reported value with the lowest ballot."""

    def keep_lowest(reported: dict[int, Slot], slots: Iterable[Slot]) -> None:
        for slot in slots:
            known = reported.get(slot.entry.index)
            if known is None or slot.ballot < known.ballot:
                reported[slot.entry.index] = slot

    monkeypatch.setattr(phase_one, "keep_highest", keep_lowest)
    found(9, "a higher ballot has another value")


def test_the_simulation_finds_a_gap_that_is_applied(monkeypatch: pytest.MonkeyPatch) -> None:
    """A learner treats an empty slot as a no-op, and goes on with the slots after it."""
    right = learner.learn

    def learn(state: State, chosen: int, ballot: int) -> None:
        right(state, chosen, ballot)
        gap = state.chosen + 1
        if gap < chosen and gap not in state.accepted and gap + 1 in state.accepted:
            acceptor.accept(state, [Entry(gap, state.log.last_term)])
            right(state, chosen, ballot)

    monkeypatch.setattr(learner, "learn", learn)
    found(1, "learns another value")


def test_the_simulation_finds_a_learned_value_of_a_lower_ballot(monkeypatch: pytest.MonkeyPatch) -> None:
    """A member learns that a slot is chosen, and takes its own value without a look at the ballot."""
    right = learner.learn
    monkeypatch.setattr(learner, "learn", lambda state, chosen, ballot: right(state, chosen, 0))
    found(2, "learns another value")


def test_the_simulation_finds_a_leader_that_counts_its_own_unsaved_value(monkeypatch: pytest.MonkeyPatch) -> None:
    right = phase_two.accepted_by_majority

    def hasty(state: State) -> int:
        state.through_on_disk = state.through
        return right(state)

    monkeypatch.setattr(phase_two, "accepted_by_majority", hasty)
    found(0, "no majority has accepted")


# ---- bugs from published reports


def test_the_simulation_finds_an_acceptance_that_is_no_promise(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only a Prepare binds an acceptor. So it replaces an accepted value with a value of a lower ballot.

    "Contradiction in Lamport's Paxos made simple paper", stackoverflow.com/questions/29880949.
    """
    right = Node.step

    def step(own: Node, received: Message) -> None:
        state = own._state
        if isinstance(received, Accept) and received.term < state.promised and not state.promised_to:
            promised, state.promised = state.promised, received.term
            acceptor.accept(state, received.entries)
            state.promised = promised
        right(own, received)

    monkeypatch.setattr(Node, "step", step)
    found(27, "after a higher promise")


def test_the_simulation_finds_a_ghost_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    """An entry of a former leader returns, although the next leader has worked without it.

    Alibaba Cloud: "Our Way of Resolving the 'Phantom Resurgence' Problem in Distributed Systems".
    """
    right = phase_one.value_for
    monkeypatch.setattr(
        phase_one, "value_for", lambda index, slot, term: slot.entry if slot else right(index, None, term)
    )
    found(3, "lower than the term before it")


def test_the_simulation_finds_a_promise_that_counts_for_a_later_ballot(monkeypatch: pytest.MonkeyPatch) -> None:
    """MyPaxos issue 18: a proposer counts a late answer to its previous Prepare."""
    monkeypatch.setitem(node._IN_ANY_BALLOT, Promise, phase_one.on_promise)
    found(31, "without the promises")


def test_the_simulation_finds_a_ballot_that_is_used_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """A proposer uses its last ballot again, for example after a restart.

    PhxPaxos issue 145 describes this mistake. The answer there shows how PhxPaxos avoids it.
    """
    right = phase_one.next_ballot
    monkeypatch.setattr(
        phase_one, "next_ballot", lambda state: state.promised if state.promised_to == state.id else right(state)
    )
    found(1, "has two values")


def test_the_simulation_finds_accepted_values_that_a_restart_loses(monkeypatch: pytest.MonkeyPatch) -> None:
    """AtlasDB issue 1504: members restart without their Paxos logs, and take part as before.

    Here, a member loses only the values that it does not know to be chosen.
    """
    right = Node.__init__

    def start(own: Node, id: NodeId, *, hard_state: HardState, slots: Sequence[Slot], **others: Any) -> None:
        kept = [slot for slot in slots if slot.entry.index <= hard_state.commit]
        right(own, id, hard_state=hard_state, slots=kept, **others)

    monkeypatch.setattr(Node, "__init__", start)
    found(0, "has forgotten that it accepted")


def test_the_simulation_finds_a_stale_read_of_a_follower(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ceph pull request 1478: a monitor that has not accepted the new value yet still serves the old one."""
    right = reads.ask

    def ask(state: State) -> int:
        read_id = right(state)
        if state.role is Role.FOLLOWER:
            reads._finish(state, read_id, state.chosen)
        return read_id

    monkeypatch.setattr(reads, "ask", ask)
    found(0, "was answered before")


# ---- what the paper leaves open


def test_the_simulation_finds_a_leader_that_has_not_learned_the_chosen_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    """A promise leaves out the chosen slots, and the proposer takes them for empty."""
    right = phase_one.finish

    def finish(state: State) -> None:
        state.proposer.must_learn = 0
        right(state)

    monkeypatch.setattr(phase_one, "finish", finish)
    found(1, "a higher ballot has another value")


def test_the_simulation_finds_a_snapshot_that_drops_later_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    right = catch_up.install

    def install(state: State, mark: SnapshotMark) -> None:
        state.accepted.clear()
        right(state, mark)

    monkeypatch.setattr(catch_up, "install", install)
    found(0, "has forgotten that it accepted")


def test_the_simulation_finds_a_read_before_the_first_entry_of_a_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "knows_all_chosen", lambda state: True)
    found(1, "was answered before", "and renewed after")


def test_the_storm_finds_old_voters_that_choose_after_a_membership(monkeypatch: pytest.MonkeyPatch) -> None:
    """This needs a command right after a change of the voters, which is rare in the simulation."""

    def count(state: State) -> None:
        last = min(phase_two.accepted_by_majority(state), state.proposer.proposed)
        learner.choose(state, [state.accepted[index].entry for index in range(state.chosen + 1, last + 1)])

    monkeypatch.setattr(phase_two, "count", count)
    found(0, "no majority has accepted", history=storm)


def test_the_simulation_finds_a_membership_that_is_confirmed_too_early(monkeypatch: pytest.MonkeyPatch) -> None:
    """An acceptor confirms a membership like any other value, although it has not learned the earlier slots."""

    def advance(state: State) -> None:
        state.through = max(state.through, state.chosen)
        while (slot := state.accepted.get(state.through + 1)) is not None and slot.ballot == state.promised:
            state.through += 1

    monkeypatch.setattr(acceptor, "advance", advance)
    found(0, "confirms the membership")


def test_the_simulation_finds_a_leader_that_asks_only_the_old_voters(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new leader finds a membership in the promises. It completes this change, and skips the second phase 1."""
    right = membership.use

    def use(state: State, new: Membership) -> None:
        if state.role is Role.LEADER and not state.proposer.start and state.id in new.voters:
            state.proposer.start = phase_two.add(state, b"", EntryKind.COMMAND)
        right(state, new)

    monkeypatch.setattr(membership, "use", use)
    found(2, "without the promises", "a higher ballot has another value")
