"""The state of one member. The other modules of this package have the rules that read and change this state.

`promised`, `promised_to` and `accepted` must be on disk before a message reveals them ("Paxos Made Simple", 2.5).
"""

from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from balancer.cluster.engine.batching import Batching
from balancer.cluster.engine.in_flight import InFlight
from balancer.cluster.engine.limits import Limits
from balancer.cluster.engine.log import Log
from balancer.cluster.engine.log_entry import Membership, NodeId, Slot, SnapshotMark
from balancer.cluster.engine.ready import ReadState, Receiving, SnapshotStore
from balancer.cluster.engine.status import Role
from balancer.cluster.paxos.message import Fetched, Heartbeat, Message

if TYPE_CHECKING:
    from random import Random


@dataclass(slots=True, eq=False)
class Peer:
    """What the leader knows about another member."""

    next: int = 0  # the next slot to send
    in_flight: InFlight = field(default_factory=InFlight)
    batching: Batching = field(default_factory=Batching)
    notified: int = -1  # the newest `chosen` that the leader has sent in an Accept or a batch
    through: int = 0  # `through`, `last`, `chosen` and `beat` are the highest values in the peer's answers
    last: int = 0
    chosen: int = 0
    beat: int = 0
    resent: int = 0  # the value of the leader's `beat` when it last sent proposals again
    active: bool = True  # whether the peer has answered in this election timeout


@dataclass(slots=True, eq=False)
class Proposer:
    """The state of a proposer in one ballot."""

    # Phase 1:
    supporters: set[NodeId] = field(default_factory=set)  # members that support the Canvass, or sent a whole Promise
    reported: dict[int, Slot] = field(default_factory=dict)  # for each slot, the value with the highest ballot
    must_learn: int = 0  # the highest `chosen` in a Promise
    # Phase 2:
    peers: dict[NodeId, Peer] = field(default_factory=dict)  # the voters first
    proposed: int = 0  # the last slot with a proposal of this ballot
    start: int = 0  # the slot of this leader's first own entry; 0 until it has proposed all reported values
    change: int = 0  # the slot of the newest membership that this leader has proposed
    sending_due: bool = False
    beat: int = 0  # the number of the newest round of heartbeats
    beat_at: int = 0  # the tick of the newest round that went to all peers
    reads: deque[tuple[int, NodeId, int]] = field(default_factory=deque)  # each: needed beat, reader, id
    transfer_to: NodeId = 0
    transfer_until: int = 0
    take_over_sent: bool = False


@dataclass(slots=True, eq=False, kw_only=True)
class State:
    """The state of one member. Invariant: applied <= handed <= chosen < each key of `accepted`."""

    id: NodeId
    rng: Random
    limits: Limits
    snapshots: SnapshotStore
    election_ticks: int
    heartbeat_ticks: int
    now: int = 0  # in ticks

    # Acceptor:
    promised: int  # the member accepts no proposal with a lower ballot
    promised_to: NodeId  # the proposer that got a Promise for this ballot, or 0
    accepted: dict[int, Slot] = field(default_factory=dict)  # the slots after `chosen`; there may be gaps
    accepted_bytes: int = 0
    last: int = 0  # the highest slot that ever had a value here
    # `last` at the start, until a heartbeat or a promise. Slots that arrive meanwhile must not hide a loss of data.
    last_at_start: int | None = None
    through: int = 0  # see Accepted
    confirmed: int = 0  # the value of `through` in the newest Accepted that this member has sent
    ballot_on_disk: int
    through_on_disk: int = 0  # the value of `through` that is on disk, for the ballot `ballot_on_disk`

    # Learner:
    log: Log  # the chosen values, without gaps
    mark: SnapshotMark  # the newest snapshot
    membership: Membership  # the newest membership among the applied entries
    handed: int  # the last chosen slot that the driver has received
    applied: int
    fetch_again: int = 0  # until this tick, the member waits for the answer to a Fetch
    fetches: int = 0  # the requests since the last useful answer
    receiving: Receiving | None = None

    # Proposer:
    role: Role = Role.FOLLOWER
    leader: NodeId = 0
    waiting_since: int = 0  # the tick at which the election timeout began
    timeout: int = 0
    ballots: int = 0  # how many ballots began since this member last learned a value
    proposer: Proposer = field(default_factory=Proposer)

    last_read: int
    open_reads: deque[tuple[int, int]] = field(default_factory=deque)  # this member's reads; each: id, deadline

    # Output for the next Ready:
    unwritten: dict[int, Slot] = field(default_factory=dict)
    must_sync: bool = False
    snapshot_received: SnapshotMark | None = None
    messages: list[Message] = field(default_factory=list)
    messages_after_sync: list[Message] = field(default_factory=list)
    reads_done: list[ReadState] = field(default_factory=list)
    reads_refused: list[int] = field(default_factory=list)

    @property
    def chosen(self) -> int:
        """This member knows the values of all slots up to this one."""
        return self.log.last_index

    @property
    def change_waits(self) -> bool:
        """Whether a membership is chosen but not applied. The voters for the next slot are not known until then."""
        changes = self.log.membership_indexes
        return bool(changes) and changes[-1] > self.applied

    @property
    def waited(self) -> int:
        """The ticks since `waiting_since`, halved for each failed ballot. So large entries get more time to arrive."""
        return (self.now - self.waiting_since) >> min(max(self.ballots - 1, 0), 5)

    def send(self, kind: type[Message], to: NodeId, *fields: Any, after_sync: bool = False) -> None:
        """Send a message. It waits for the disk if `after_sync` is set, or if its ballot is not on disk yet."""
        log = self.log
        known = fields[0][0].index - 1 if kind is Fetched else log.last_index
        message = kind(
            *fields,
            sender=self.id,
            to=to,
            term=self.promised,
            chosen=log.last_index,
            known_term=log.term_at(known),
            known_checksum=log.checksum_at(known) if kind is Fetched or kind is Heartbeat else 0,
        )
        waits = after_sync or self.ballot_on_disk != self.promised
        (self.messages_after_sync if waits else self.messages).append(message)

    def become(self, role: Role, leader: NodeId = 0) -> None:
        """Change the role, and forget the work of the previous role. With random timeouts, proposers seldom compete."""
        self.role, self.leader = role, leader
        self.proposer = Proposer()
        self.waiting_since = self.now
        self.fetch_again = 0  # the previous request may have gone to a dead leader
        self.timeout = self.rng.randrange(self.election_ticks, 2 * self.election_ticks)
        self.reads_refused.extend(read_id for read_id, _ in self.open_reads)
        self.open_reads.clear()
