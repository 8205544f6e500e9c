"""Distinguishes a stale connection from a failure, when a backend ends a reused connection without a response.

A good backend closes idle connections, and a request can arrive just after that. This must never count against the
backend. But if the backend already had the request, it has failed, for example because its process crashed.

The kernel knows the difference. If the backend closed the connection while it was idle, its FIN does not acknowledge
the bytes of the request. If the backend had read the request, its FIN acknowledges these bytes, or the connection is
reset.

A reset has a second possible cause: the request arrived while the backend was closing the connection. So a reset is not
a failure if the backend has recently closed other connections after the same or a shorter idle time.

Some servers close all their connections at once when they replace a process. So if many connections are lost together,
only a few count as failures: too few to cause an ejection.

A request that cannot be repeated fails on a stale connection. Any other counts as a failure if a relay such as Docker's
has acknowledged it. So all requests avoid connections that the backend may close soon.
"""

import math
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic

if TYPE_CHECKING:
    from balancer.proxy.upstream.connections.upstream import Upstream

# After this number of idle seconds, a reset may come from a firewall that has forgotten the connection. Most firewalls
# wait for a minute or longer.
FORGOTTEN_AFTER: Final = 30.0
REMEMBERED: Final = 60.0  # seconds for which `IdleClosings` remembers the shortest idle time
TOGETHER: Final = 0.02  # connections that are lost within this many seconds always count as lost together
COUNTED_MAX: Final = 3
AT_ONCE: Final = 1.0  # a backend that was closing the connection ends it within this number of seconds
# Seconds for the way of the last response and of the next request. Node.js uses the same margin as a client.
MARGIN: Final = 1.0


def with_margin(timeout: float) -> float:
    """Return the longest idle time after which a request still arrives before the backend's idle `timeout`."""
    return max(timeout - MARGIN, timeout / 2)


class IdleClosings:
    """Remembers how one backend closes its connections.

    It stores two values: the shortest idle time after which the backend closed a connection in the last minute, and the
    number of connections that were lost together.

    `safe_idle` is the longest idle time after which a connection is still used for a request. It does not expire with
    time, because the requests after a pause need it most. It ends when the backend keeps a connection open for longer.
    """

    __slots__ = ("_answers", "_at", "_count", "_idle", "_since", "safe_idle")

    def __init__(self) -> None:
        self._idle = FORGOTTEN_AFTER
        self._at = self._since = 0.0
        self._answers = self._count = 0
        self.safe_idle = math.inf

    def add(self, idle: float, now: float) -> None:
        """Record that the backend closed a connection that had been idle for `idle` seconds."""
        safe = with_margin(idle)
        expired = now - self._at > REMEMBERED
        if expired or idle <= self._idle:
            self._idle, self._at = min(idle, FORGOTTEN_AFTER), now
        self.safe_idle = safe if expired else min(safe, self.safe_idle)

    def stayed_open(self, idle: float) -> None:
        """Record that a connection was still open after it had been idle for `idle` seconds."""
        if idle > self.safe_idle + 2 * MARGIN:  # some servers look for idle connections only once per second
            self.safe_idle = math.inf

    def explain(self, idle: float, now: float) -> bool:
        """Whether the backend may have closed a connection because it was idle for `idle` seconds."""
        return idle >= (self._idle if now - self._at <= REMEMBERED else FORGOTTEN_AFTER)

    def counts(self, answers: int, now: float) -> bool:
        """Whether one more lost request counts as a failure. In a series of losses, only the first COUNTED_MAX count.
        `answers` is the number of the backend's responses so far. A new response ends such a series of losses.
        """
        if now - self._since > TOGETHER and answers != self._answers:
            self._since, self._answers, self._count = now, answers, 0
        self._count += 1
        return self._count <= COUNTED_MAX


def dropped_request(upstream: Upstream, error: Exception | None, size: int, sent_at: float) -> bool:
    """Whether the backend ended the connection after it had received a part of the request. This counts as a failure.
    `error` is None after a FIN. `size` is the number of request bytes so far.
    """
    if isinstance(error, BrokenPipeError):  # the connection had ended before the request was sent
        return False
    now = monotonic()
    idle = now - upstream.idle_since
    closings = upstream.connections.closings
    if error is None:
        lost = upstream.unsent() < size
        if not lost:
            closings.add(idle, now)
    else:
        lost = now - sent_at > AT_ONCE or not closings.explain(idle, now)
    return lost and closings.counts(upstream.connections.answered, now)
