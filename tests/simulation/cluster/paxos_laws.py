"""Checks the laws of Paxos after each step of a member. paxos_ledger.py lists them."""

from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING

from balancer.cluster.engine.log_entry import Entry, EntryKind
from balancer.cluster.engine.ready import Envelope, Ready
from balancer.cluster.paxos.message import Prepare, Promise
from balancer.cluster.paxos.state import State
from tests.simulation.cluster.laws import Laws
from tests.simulation.cluster.paxos_ledger import Ledger

if TYPE_CHECKING:
    from tests.simulation.cluster.member import Member


def state_of(member: Member) -> State:
    assert member.replica is not None
    return member.replica.node._state  # type: ignore[attr-defined, no-any-return]


class PaxosLaws(Laws):
    def __init__(self, now: Callable[[], float], counts: Counter[str]) -> None:
        super().__init__(now, counts)
        self._ledger: Ledger | None = None

    def _checked(self, member: Member) -> Ledger:
        """Check the member, and return the ledger. An engine can learn a value and use it within one step."""
        if self._ledger is None:
            world = member.world
            self._ledger = Ledger(range(1, world.dials.size + 1), lambda id: world.members[id].durable, self._counts)
            self.leaders = self._ledger.leaders
        self._ledger.look(state_of(member))
        return self._ledger

    def look(self, member: Member) -> None:
        self._checked(member)

    def writes(self, member: Member, ready: Ready) -> None:
        self._checked(member).accepts(member.id, ready.slots)

    def sends(self, member: Member, message: Envelope) -> None:
        self._checked(member).sends(message, member.durable.term)
        if isinstance(message, Prepare | Promise):
            self._votes_for(member, message.term, message.to if isinstance(message, Promise) else member.id)

    def is_committed(self, member: Member, index: int, term: int) -> bool:
        chosen = self._checked(member).committed
        return index in chosen and chosen[index].term == term

    def changes_in_log(self, member: Member, after: int) -> list[Entry]:
        state = state_of(member)
        entries = [*map(state.log.entry, state.log.membership_indexes), *(s.entry for s in state.accepted.values())]
        return [entry for entry in entries if entry.kind is EntryKind.MEMBERSHIP and entry.index > after]
