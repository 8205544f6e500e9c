"""Lets the next entries carry the commit index, while writes follow each other closely.

After each commit, both engines send their followers a message without entries: a commit notice. It costs nearly as much
as a message with entries. So a busy leader holds it for up to DELAY seconds, and drops it if entries follow.

Invariant: the frames to one member keep their order. To the engine, a notice is only late or lost, as in any network.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from balancer.cluster.engine.log_entry import NodeId
from balancer.cluster.paxos.message import Accept
from balancer.cluster.peers.frames import Frame
from balancer.cluster.raft.message import Append

DELAY = 0.002
"""Seconds in which a nearby client gets its answer and sends its next write."""
AFTER_FORWARD = 0.1
"""A follower gets all notices at once for this many seconds after it forwarded a command, because its client waits."""


@dataclass(slots=True)
class _Follower:
    noticed_at: float = -inf
    forwarded_at: float = -inf
    busy: bool = False  # whether entries followed the last notice within DELAY


class CommitNotices:
    """Passes all frames of a member on to `send`. `now` is in seconds."""

    def __init__(self, loop: asyncio.AbstractEventLoop, send: Callable[[NodeId, Frame], None]) -> None:
        self._loop = loop
        self._send = send
        self._followers: defaultdict[NodeId, _Follower] = defaultdict(_Follower)
        self._held: dict[NodeId, Frame] = {}
        self._timer: asyncio.TimerHandle | None = None

    def send(self, to: NodeId, frame: Frame, now: float) -> None:
        held = self._held.pop(to, None)
        if type(frame) is Append or type(frame) is Accept:  # its commit index replaces that of `held`
            follower = self._followers[to]
            if frame.entries:
                follower.busy = follower.busy or now < follower.noticed_at + DELAY
            else:
                busy, follower.busy, follower.noticed_at = follower.busy, False, now
                if (busy or held is not None) and now > follower.forwarded_at + AFTER_FORWARD:
                    self._held[to] = frame
                    self._timer = self._timer or self._loop.call_later(DELAY, self.release)
                    return
        elif held is not None:
            self._send(to, held)
        self._send(to, frame)
        if held is not None and not self._held:
            self._stop_timer()

    def forwarded(self, sender: NodeId, now: float) -> None:
        self._followers[sender].forwarded_at = now

    def release(self) -> None:
        """Send the held notices now."""
        self._stop_timer()
        while self._held:
            self._send(*self._held.popitem())

    def reset(self) -> None:
        """Send the held notices, and forget all followers. Call this before a link is closed."""
        self.release()
        self._followers.clear()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
