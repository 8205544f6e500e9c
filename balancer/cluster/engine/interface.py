"""The inputs of a consensus engine. An engine is a state machine without I/O, and `ready()` returns what to do.

    node.tick()                      # at regular intervals; timeouts are counted in ticks
    node.step(message)               # for a message from another member
    node.propose(data)               # returns Proposed(index, term) or raises RefusedError
    node.read_index()                # returns an id that comes back in Ready.reads or Ready.refused_reads
    while (ready := node.ready()) is not None:
        ...                          # write, send and apply in the order that ready.py defines
        node.persisted(ready.number)
        node.applied(ready.committed[-1].index)

Each input is handled at once and costs little. A leader creates its messages in `ready()`, so that one message can
cover all inputs since the previous call.

A new cluster begins with the same snapshot mark on all members: index 0, term 0 and the first membership. A member that
joins later begins with an empty membership and waits for the leader.

Every engine guarantees:

- All members commit the same entries in the same order, without gaps. The terms of these entries never decrease.
- A term has at most one leader. An empty entry of this term comes before the leader's first command.
- A committed entry stays committed as long as a majority of the voters keeps its disks.
"""

from typing import Any, Literal, Protocol

import msgspec

from balancer.cluster.engine.log_entry import EntryKind, Membership, NodeId, SnapshotMark
from balancer.cluster.engine.ready import Ready
from balancer.cluster.engine.status import Status

EngineName = Literal["raft", "paxos"]

OVERDUE_TICKS = 2
"""A heartbeat is overdue after this many further ticks: one because members do not tick in step, and one for jitter."""


class Proposed(msgspec.Struct, frozen=True, gc=False):
    """The position of a proposal in the leader's log.

    A later leader may commit another entry there. If that entry is empty, it may even have the same term.
    """

    index: int
    term: int


class Engine(Protocol):
    """The consensus algorithm of one member. `raft.node.Node` and `paxos.node.Node` implement it."""

    # Inputs

    def tick(self) -> None: ...

    def step(self, message: Any) -> None:
        """Handle a message of the same engine from another member. A late or wrong message has no effect.

        Raises SafetyBrokenError if the message proves that a member lost or invented data.
        """

    def propose(self, data: bytes, kind: EntryKind = EntryKind.COMMAND) -> Proposed:
        """Add a command to the log. Raises RefusedError, for example if this member does not lead."""

    def propose_membership(self, new: Membership) -> Proposed:
        """Add a membership change to the log. It takes effect when it is applied. Raises RefusedError."""

    def read_index(self) -> int:
        """Start a linearizable read. Its id comes back in a Ready, in `reads` or in `refused_reads`."""

    def hurry(self, to: NodeId = 0) -> None:
        """Send the present entries and their commit to the learner `to`, or to all, without batching (batching.py).

        Call this if a client may wait there. A member that does not lead ignores the call.
        """

    def transfer_leadership(self, to: NodeId) -> None:
        """Start to transfer the leadership to member `to`. Raises RefusedError.

        `status().transfer_to` is set during the transfer, which takes at most an election timeout.
        """

    def campaign(self) -> None:
        """Start an election without waiting for the timeout. A member that may not campaign ignores this call."""

    def forget_leader(self) -> None:
        """Stop following the leader, so that this member can vote for another member at once.

        Call this if the leader is known to have died, for example because its connection was closed.
        """

    # Reports on the work of earlier Readys

    def persisted(self, number: int) -> None:
        """Report that the disk has everything from the Readys up to `number`."""

    def applied(self, index: int) -> None:
        """Report that the entries up to `index` are applied. Membership changes in these entries now take effect."""

    def applied_mark(self) -> SnapshotMark:
        """Return the mark for a new snapshot. The mark names the last entry that was reported to `applied`.

        Do not call this while a received snapshot waits to be installed. The engine already counts that snapshot as
        applied.
        """

    def compact(self, mark: SnapshotMark) -> None:
        """Drop the entries that are now in a snapshot on disk. `mark` is the snapshot's mark, from `applied_mark`.

        Some of the entries stay in the log for peers that are slightly behind.
        """

    # Output

    @property
    def log_bytes(self) -> int:
        """The size in bytes of the applied entries that no snapshot covers yet."""

    def quiet_ticks(self) -> int:
        """Return how many of the next ticks only count time, unless an input arrives. The driver may delay these.

        On a follower, they end when a heartbeat is overdue, long before the election timeout. A member that sleeps
        cannot tell for how long it was paused, and such time must not count against the leader.
        """

    def ready(self) -> Ready | None:
        """Return what the driver has to do, or None. Each call returns only the work that is new."""

    def status(self) -> Status:
        """Return this member's role and log positions and, on a leader, the progress of its peers. O(members)."""
