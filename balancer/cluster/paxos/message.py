"""Messages between the members of a Paxos cluster. They may be lost, repeated or reordered.

In every message, `term` is the highest ballot that the sender has promised. The sender knows the values of all slots
up to `chosen`.

`known_term` lets the receiver notice that their chosen values differ. It is the term of the value in slot `chosen`, or
in `Fetched` of the value before the first entry. 0 means that the sender does not say. `known_checksum` belongs
to the same value, because a majority with old disks may use a ballot again. These are the last fields, and releases
that do not know them ignore them.
"""

from balancer.cluster.engine.log_entry import Entry, Slot, SnapshotMark
from balancer.cluster.engine.ready import Envelope


class _Base(Envelope, frozen=True, kw_only=True):
    chosen: int
    known_term: int = 0
    known_checksum: int = 0


class Canvass(_Base, frozen=True, tag="canvass"):
    """Asks whether the receiver has lost its leader, too. The answer does not count as a promise."""


class CanvassReply(_Base, frozen=True, tag="canvassed"):
    supported: bool


class Prepare(_Base, frozen=True, tag="prepare"):
    """Phase 1a: asks for a promise, and for the values that the receiver has accepted in the slots from `first` on."""

    first: int


class Promise(_Base, frozen=True, tag="promise"):
    """Phase 1b. If `more` is set, further slots did not fit into this message, and the proposer must ask for them."""

    slots: tuple[Slot, ...]
    more: bool = False


class Accept(_Base, frozen=True, tag="accept"):
    """Phase 2a: proposes each entry for the slot with its index. Without entries, it only reports `chosen`."""

    entries: tuple[Entry, ...] = ()


class Accepted(_Base, frozen=True, tag="accepted"):
    """Phase 2b: each slot up to `through` is chosen already, or the sender has accepted it in this ballot.

    `last` is the highest slot on the sender's disk, or `State.last_at_start`.
    """

    through: int
    last: int


class Outranked(_Base, frozen=True, tag="outranked"):
    """The answer to a proposer whose ballot is too low."""


class Heartbeat(_Base, frozen=True, tag="pulse"):
    """The leader has sent the slots up to `sent`. `through` and `last` come from the receiver's newest Accepted."""

    beat: int
    sent: int
    through: int
    last: int


class HeartbeatReply(_Base, frozen=True, tag="pulsed"):
    """The sender still follows this leader. `missing` is the first sent slot that it has not accepted, or 0."""

    beat: int
    missing: int


class TakeOver(_Base, frozen=True, tag="take_over"):
    """The leader asks the receiver to start phase 1 at once."""


class Fetch(_Base, frozen=True, tag="fetch"):
    """Asks for the values after slot `chosen`. If `mark` is set, the sender has `offset` bytes of this snapshot."""

    mark: SnapshotMark | None = None
    offset: int = 0


class Fetched(_Base, frozen=True, tag="fetched"):
    """Chosen values of consecutive slots."""

    entries: tuple[Entry, ...]


class FetchedChunk(_Base, frozen=True, tag="fetched_chunk"):
    """A part of a snapshot of `size` bytes. `crc` is the CRC-32C of `data`."""

    mark: SnapshotMark
    offset: int
    size: int
    data: bytes
    crc: int


class Read(_Base, frozen=True, tag="read_slot"):
    """Asks the leader up to which slot the sender must apply the log before a read. `read_id` is never reused."""

    read_id: int


class ReadReply(_Base, frozen=True, tag="read_at_slot"):
    """The read may begin when the slot `chosen` is applied."""

    read_id: int


_Election = Canvass | CanvassReply | Prepare | Promise | Outranked | TakeOver
Message = _Election | Accept | Accepted | Heartbeat | HeartbeatReply | Fetch | Fetched | FetchedChunk | Read | ReadReply
