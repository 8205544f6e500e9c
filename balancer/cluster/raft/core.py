"""The state of one member. The other modules of this package have the rules that read and change this state.

This module makes no decisions. The names follow figure 2 of the extended Raft paper: `term` and `vote` are persistent.
`commit` and `applied` are volatile on all members. `progress` (nextIndex, matchIndex) is volatile on leaders.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from balancer.cluster.engine.limits import Limits
from balancer.cluster.engine.log import Log
from balancer.cluster.engine.log_entry import Membership, NodeId, SnapshotMark
from balancer.cluster.engine.ready import ReadState, Receiving, SnapshotStore
from balancer.cluster.engine.status import Role
from balancer.cluster.raft.durable import Durable
from balancer.cluster.raft.message import Message
from balancer.cluster.raft.progress import Progress

if TYPE_CHECKING:
    from random import Random


@dataclass(slots=True, eq=False)
class Read:
    """A linearizable read that a leader has to answer.

    `requester` is the follower that forwarded the read, or 0 for a read of the leader itself. `index` is the commit
    index when the leader accepted the read. `position` is a sequence number: the leader numbers its reads in the order
    in which it accepts them.
    """

    requester: NodeId
    read_id: int
    index: int = 0
    position: int = 0


@dataclass(slots=True, eq=False)
class Reads:
    """The linearizable reads in progress (thesis section 6.4). Invariant: `last_id` and `position` only grow."""

    last_id: int
    done: list[ReadState] = field(default_factory=list)
    refused: list[int] = field(default_factory=list)
    # Used by a leader only:
    # Reads that wait until the leader has committed an entry of its own term.
    postponed: list[Read] = field(default_factory=list)
    # Reads that wait until a majority confirms the leader, sorted by position.
    waiting: deque[Read] = field(default_factory=deque)
    position: int = 0
    asked: int = 0  # the highest position that a heartbeat carried
    confirmed: int = 0  # the highest position that a majority confirmed
    # Used by a follower only:
    # ids of this member's reads that the leader has not answered yet
    forwarded: deque[int] = field(default_factory=deque)
    asked_id: int = 0  # the highest id that the leader was asked about
    waited: int = 0  # ticks since the leader was first asked about `asked_id`


@dataclass(slots=True, eq=False, kw_only=True)
class Core:
    """The state of one member. Invariant: applied <= handed <= commit <= log.last_index."""

    id: NodeId
    rng: Random
    limits: Limits
    snapshots: SnapshotStore
    election_ticks: int
    heartbeat_ticks: int

    term: int
    vote: NodeId
    log: Log
    durable: Durable
    mark: SnapshotMark  # the newest snapshot that may be sent to a peer
    membership: Membership  # the newest membership among the applied entries
    commit: int
    handed: int  # index of the last committed entry that the driver received in a Ready
    applied: int
    reads: Reads

    role: Role = Role.FOLLOWER
    leader: NodeId = 0
    # On a leader: ticks since the last CheckQuorum. On other members: ticks since the latest of these events: a message
    # from the leader, a vote of this member, a change of its role or term.
    elapsed: int = 0
    timeout: int = 0  # in ticks; drawn again whenever the role or the term changes
    votes: dict[NodeId, bool] = field(default_factory=dict)

    # Used by a leader only:
    peers: tuple[Progress, ...] = ()  # the voters first
    progress: dict[NodeId, Progress] = field(default_factory=dict)
    beat_elapsed: int = 0
    replication_due: bool = False
    pending_membership_index: int = 0  # no membership change is allowed until this entry is applied
    transfer_to: NodeId = 0
    transfer_elapsed: int = 0
    timeout_now_sent: bool = False

    # Used by a follower only:
    receiving: Receiving | None = None

    # Output for the next Ready:
    messages: list[Message] = field(default_factory=list)
    messages_after_sync: list[Message] = field(default_factory=list)
    snapshot_received: SnapshotMark | None = None

    def send(self, message: Message) -> None:
        """Send a message that does not depend on data on this member's disk.

        The message waits for a sync only if its term is not on disk yet.
        """
        if self.durable.term == self.term:
            self.messages.append(message)
        else:
            self.messages_after_sync.append(message)

    def promise(self, message: Message) -> None:
        """Send a message after the next sync, when everything that it depends on is on disk (thesis section 3.8)."""
        self.messages_after_sync.append(message)

    @property
    def is_voter(self) -> bool:
        return self.id in self.membership.voters
