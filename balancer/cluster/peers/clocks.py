"""Translates moments between the monotonic clocks of the members. No I/O; the caller gives the time."""

from typing import Final, NamedTuple

from balancer.cluster.peers.frames import Number

CLOCKS_MAX: Final = 256  # each start of a member adds one


class Moment(NamedTuple):
    """`clock` identifies a member's process. It is 0 if the member's release does not tell its time."""

    clock: Number = 0
    seconds: float = 0.0


class PeerClocks:
    """`own` is the id of this process's clock. The others become known in the handshakes."""

    def __init__(self, own: int = 0) -> None:
        self.own = own
        self._offsets: dict[int, float] = {}  # the oldest handshake comes first

    def learn(self, theirs: Moment, now: float) -> None:
        self._offsets.pop(theirs.clock, None)
        if len(self._offsets) >= CLOCKS_MAX:
            del self._offsets[next(iter(self._offsets))]
        if theirs.clock:
            self._offsets[theirs.clock] = now - theirs.seconds

    def age_of(self, moment: Moment, now: float) -> float | None:
        """Return None for an unknown clock."""
        offset = 0.0 if moment.clock and moment.clock == self.own else self._offsets.get(moment.clock)
        return None if offset is None else now - offset - moment.seconds
