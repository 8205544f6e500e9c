"""What a leader knows about the progress of one peer (Raft section 5.3: nextIndex and matchIndex)."""

import enum

from balancer.cluster.engine.batching import Batching
from balancer.cluster.engine.in_flight import InFlight
from balancer.cluster.engine.log_entry import NodeId, SnapshotMark


class Pace(enum.Enum):
    PROBE = enum.auto()  # send one Append at a time, until one matches the peer's log
    REPLICATE = enum.auto()  # send Appends without waiting for answers, as many as the window allows
    SNAPSHOT = enum.auto()  # send chunks of a snapshot instead of entries


class Sending:
    """A snapshot that is being sent to a peer. The chunk at `offset` was sent, but the peer has not answered it yet."""

    __slots__ = ("beats", "mark", "offset", "size")

    def __init__(self, mark: SnapshotMark, size: int) -> None:
        self.mark = mark
        self.size = size
        self.offset = 0
        self.beats = 0  # heartbeats that the peer answered since the chunk at `offset` was sent


class Progress:
    """What the leader knows about one peer, during one term. Invariant: 0 <= match < next, and `match` never decreases.

    `sent_commit` is the highest commit index that an Append carried. If `append_wanted` is set, the leader sends an
    Append even if it has nothing new. `read_position` is the position of the newest read that the peer confirmed.
    """

    __slots__ = (
        "active",
        "append_wanted",
        "batching",
        "id",
        "in_flight",
        "match",
        "next",
        "pace",
        "probe_sent",
        "read_position",
        "sending",
        "sent_commit",
    )

    def __init__(self, peer: NodeId, next_index: int) -> None:
        self.id = peer
        self.match = 0
        self.next = next_index
        self.pace = Pace.PROBE
        self.in_flight = InFlight()
        self.batching = Batching()
        self.probe_sent = False
        self.append_wanted = False
        self.sent_commit = 0
        self.read_position = 0
        self.active = True  # whether the peer answered since the last CheckQuorum; a new peer counts as active
        self.sending: Sending | None = None

    def probe(self) -> None:
        """Send one Append at a time, to find out where the logs match. Start after the last known matching entry."""
        self._pace(Pace.PROBE)
        self.next = self.match + 1
        self.sent_commit = 0  # the Appends that carried this commit index may be lost

    def replicate(self) -> None:
        """Send entries without waiting for answers, because the logs match up to `match`."""
        self._pace(Pace.REPLICATE)
        self.next = self.match + 1

    def send_snapshot(self, sending: Sending) -> None:
        """Send a snapshot, because the peer lacks entries that the leader has compacted."""
        self._pace(Pace.SNAPSHOT)
        self.sending = sending
        self.sent_commit = 0

    def _pace(self, pace: Pace) -> None:
        self.pace = pace
        self.probe_sent = self.append_wanted = False
        self.sending = None
        self.in_flight.clear()

    def matched(self, index: int) -> bool:
        """Record that the peer has all entries up to `index`. Returns whether this is new. Answers may arrive twice."""
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        return True

    def rejected(self, index: int, may_match: int) -> bool:
        """Record that the peer's log differs at `index` but may match at `may_match`. Returns whether this is new."""
        if self.pace is Pace.REPLICATE:
            if index <= self.match:
                return False
            self.probe()
            return True
        if self.pace is Pace.SNAPSHOT or index != self.next - 1:
            return False  # the reply belongs to an earlier probe
        self.next = max(min(index, may_match + 1), self.match + 1)
        self.probe_sent = False
        return True
