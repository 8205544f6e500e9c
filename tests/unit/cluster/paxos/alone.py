"""Member 1 of a cluster with Paxos. The test plays the other members, mostly member 2."""

from collections.abc import Iterable, Sequence
from random import Random
from typing import Any

from balancer.cluster.engine.log_entry import Entry, EntryKind, HardState, Membership, NodeId, Slot
from balancer.cluster.engine.membership import encode
from balancer.cluster.engine.status import Role
from balancer.cluster.paxos.message import Accepted, CanvassReply, Message, Promise
from tests.unit.cluster.engine.network import taken
from tests.unit.cluster.paxos.network import Member


class Alone(Member):
    """The disk begins with `slots`, the ballot `promised`, and the knowledge that slots up to `chosen` are chosen."""

    def __init__(
        self,
        voters: Iterable[NodeId] = (1, 2, 3),
        learners: Iterable[NodeId] = (),
        *,
        slots: Sequence[Slot] = (),
        promised: int = 0,
        chosen: int = 0,
        **options: object,
    ) -> None:
        self.sent: list[Message] = []
        super().__init__(1, Membership(tuple(voters), tuple(learners)), self.sent.append, Random(1))
        self.options = options
        self.disk.slots = {slot.entry.index: slot for slot in slots}
        self.disk.hard_state = HardState(max([promised, *(slot.ballot for slot in slots)]), 0, chosen)
        self.start()
        self.work()

    @property
    def ballot(self) -> int:
        return self.node.status().term

    def step(self, kind: type[Message], *fields: Any, sender: NodeId = 2, term: int = -1, chosen: int = 0) -> None:
        """Pass a message to the engine. Without `term`, the message has the ballot that this member has promised."""
        self.node.step(kind(*fields, sender=sender, to=1, term=self.ballot if term < 0 else term, chosen=chosen))

    def gets(self, kind: type[Message], *fields: Any, **envelope: int) -> list[Message]:
        """Like `step`, and then like `output`."""
        self.step(kind, *fields, **envelope)
        return self.output()

    def output(self) -> list[Message]:
        """Do all work, and return the messages since the last call."""
        self.work()
        return taken(self.sent)

    def ticks(self, count: int) -> list[Message]:
        """Let time pass, and return the messages since the last call."""
        for _ in range(count):
            self.node.tick()
            self.work()
        return taken(self.sent)

    def run_for_leader(self) -> list[Message]:
        """Let all voters support a campaign. Return the Prepares."""
        self.node.campaign()
        self.output()
        for voter in self.node.status().membership.voters[1:]:
            self.step(CanvassReply, True, sender=voter, term=self.disk.hard_state.term)
        return self.output()

    def win(self, *reported: Slot) -> list[Message]:
        """Win phase 1 with the promise of member 2, which reports these slots. Return the first messages."""
        self.run_for_leader()
        sent = self.gets(Promise, reported)
        assert self.role is Role.LEADER
        return sent

    def confirm(self, through: int, sender: NodeId = 2) -> list[Message]:
        """Let a member confirm the slots up to `through`."""
        return self.gets(Accepted, through, through, sender=sender, chosen=self.node.status().commit)


def leader(voters: Iterable[NodeId] = (1, 2, 3), learners: Iterable[NodeId] = (), **options: Any) -> Alone:
    """Return the leader of ballot 1. Its first entry is chosen in slot 1."""
    member = Alone(voters, learners, **options)
    member.win()
    member.confirm(1)
    return member


def value(index: int, term: int = 1) -> Entry:
    """Return a command whose data contain the index and the term."""
    return Entry(index, term, EntryKind.COMMAND, b"%d.%d" % (index, term))


def values(first: int, last: int, term: int = 1) -> tuple[Entry, ...]:
    return tuple(value(index, term) for index in range(first, last + 1))


def accepted(ballot: int, *entries: Entry) -> tuple[Slot, ...]:
    return tuple(Slot(ballot, entry) for entry in entries)


def change(index: int, term: int, *voters: NodeId) -> Entry:
    """Return an entry with a membership."""
    return Entry(index, term, EntryKind.MEMBERSHIP, encode(Membership(voters)))


def only[T](kind: type[T], messages: Iterable[Message], to: NodeId = 0) -> list[T]:
    """Return the messages of this kind. With `to`, return only those for this member."""
    return [message for message in messages if to in (0, message.to) and isinstance(message, kind)]
