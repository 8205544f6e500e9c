"""Lets a client join the queue of a busy lock in the same commit as the next release.

Such a client cannot get the lock before that release anyway. So the leader holds its command until the next other
command arrives, and proposes both together. A handover then costs one round of messages and syncs instead of two.

Only joins of our own client are held, because it revokes its lease if it gives up before the answer. etcd's clients and
its lock call leave their key behind then, and would get the lock without knowing it.

Invariant: commands enter the log in the order in which they reached the leader, so nobody is overtaken. To its sender,
a held command is only late, or lost with the leader, as in any network.
"""

from math import inf

from balancer.cluster.engine.log_entry import NodeId
from balancer.cluster.store.command import decode
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.key_space import KeySpace
from balancer.cluster.store.locks import releases_needed
from balancer.cluster.store.requests import TxnRequest

BUSY_FOR = 0.03
"""Seconds after a command in which the leader expects the next one. So an idle leader holds no join."""
HELD_MAX = 32
JOIN_BYTES_MAX = 4096
"""Larger commands are not decoded to see whether they are joins."""


class HeldJoins:
    """The joins that a leader has not proposed yet. `now` is in seconds."""

    def __init__(self) -> None:
        self._senders: dict[bytes, NodeId] = {}  # by command, in the order of arrival
        self._busy_until = -inf

    @property
    def due_at(self) -> float:
        """The time at which the held joins must be proposed."""
        return self._busy_until if self._senders else inf

    def hold(self, command: bytes, sender: NodeId, now: float, space: KeySpace, under_way: int) -> bool:
        """Return whether the command waits here. If not, propose the result of `take` before it.

        `under_way` commands are in the log, but not yet in `space`. Each of them may be a release.
        """
        if _releases_needed(command, space) <= under_way:
            self._busy_until = now + BUSY_FOR
            return False
        if now >= self._busy_until or len(self._senders) >= HELD_MAX:
            return False
        self._senders[command] = sender
        return True

    def take(self) -> dict[bytes, NodeId]:
        """Return the held commands with their senders, and forget them."""
        senders = self._senders
        self._senders = {}
        return senders


def _releases_needed(command: bytes, space: KeySpace) -> float:
    if len(command) > JOIN_BYTES_MAX or b"txn" not in command[:64]:  # the tag follows three numbers
        return 0
    try:
        request = decode(command).request
    except CoordinationError:
        return 0
    return releases_needed(space, request) if isinstance(request, TxnRequest) else 0
