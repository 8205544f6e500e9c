"""The learner: it moves chosen values from their slots into the log ("Paxos Made Simple", 2.3).

The leader is the paper's distinguished learner. It counts the answers of the acceptors, and its messages report the
result. Invariant: the log has no gaps. A value after a gap stays in its slot, and is not applied.
"""

from collections.abc import Sequence

from balancer.cluster.engine.limits import ENTRY_OVERHEAD
from balancer.cluster.engine.log_entry import Entry, EntryKind
from balancer.cluster.engine.refusals import DivergedError
from balancer.cluster.paxos.message import Accept, Fetch, Fetched, Heartbeat, Message
from balancer.cluster.paxos.state import State


def is_foreign(state: State, message: Message) -> bool:
    """Whether the sender has other chosen values than this member. Raises DivergedError if the sender is the leader.

    Paxos excludes this as long as a majority keeps its disks. Nothing may be learned from such a member.
    """
    if type(message) is Fetch:
        return False  # the answer shows the difference to the sender
    index = message.chosen
    if type(message) is Fetched and message.entries:
        index = message.entries[0].index - 1
    checksum = message.known_checksum
    has_other_data = checksum and state.log.checksum_at(index) not in (0, checksum)
    has_other_term = message.known_term and state.log.contradicts(state.chosen, index, message.known_term)
    if not has_other_data and not has_other_term:
        return False
    leads = type(message) in (Accept, Heartbeat) or message.sender == state.leader
    if leads and message.term >= state.promised:
        raise DivergedError(index, state.chosen)
    return True


def learn(state: State, chosen: int, ballot: int) -> None:
    """Handle another member's report that all slots up to the index `chosen` are chosen. `ballot` is its ballot.

    These slots were chosen in `ballot` or earlier, and later proposals have the same values (P2b). So a local value is
    right if it was accepted in `ballot` or later. Learning stops at an empty slot, or at a value from a lower ballot.
    """
    entries = []
    for index in range(state.chosen + 1, chosen + 1):
        slot = state.accepted.get(index)
        if slot is None or slot.ballot < ballot:
            break
        entries.append(slot.entry)
    choose(state, entries)


def choose(state: State, entries: Sequence[Entry]) -> None:
    """Move the accepted values of the next slots into the log."""
    for entry in entries:
        del state.accepted[entry.index]
        state.accepted_bytes -= ENTRY_OVERHEAD + len(entry.data)
        if entry.kind is EntryKind.MEMBERSHIP:
            state.must_sync = True  # membership.py explains why
    if entries:
        state.log.append(entries)
        state.fetch_again = state.fetches = 0
        if state.ballots:  # the election has succeeded, so the normal timeout begins
            state.ballots, state.waiting_since = 0, state.now
        state.proposer.sending_due = True
