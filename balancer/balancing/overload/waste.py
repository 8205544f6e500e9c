"""Notices that the backends of a pool work mostly for clients that have left. One worker, one pool. Hot path.

An attempt is *wasted* if its client leaves, or a timeout ends it, before the response begins. Each wasted attempt
raises a score and each response lowers it, but not below 0 (Page's CUSUM test). So the score reaches ALARM only while
most work is wasted. Then a limit has little to lose, even if load is not the cause.

In an overload, responses become slow before they cease. If they cease at once, the backends have paused, and a limit
would only delay their return. So this raises the alarm only after a long time, when their backlog is the larger danger.

Invariant: the wasted attempts of one client never raise an alarm for others.
"""

from typing import Final, NamedTuple

ALARM: Final = 16.0  # if a third of all attempts is wasted, chance reaches this score once in 200,000 attempts
SLOW: Final = 1 / 3  # of the patience; the latest responses take longer in an overload
OUTAGE: Final = 20.0  # this multiple of the patience is a long time without responses
FOLLOWS: Final = 0.125  # the weight of a response in `latest`
LEARNS: Final = 0.2  # the weight of a wasted attempt in the estimate of the patience
EVERYONE: Final = 0  # clients are numbers above 0


class Alarm(NamedTuple):
    """The attempts of `client`, or of EVERYONE, are wasted after about `patience` seconds."""

    client: int
    patience: float


class Waste:
    """`latest` is the time of the latest responses. `usual` is the usual one, or 0 if it is unknown."""

    __slots__ = (
        "_limited",
        "_of_all",
        "_of_others",
        "_patience",
        "_resumes_until",
        "_silent_since",
        "_suspect",
        "_votes",
        "latest",
        "usual",
    )

    def __init__(self) -> None:
        self.latest = self.usual = 0.0
        self._silent_since = 0.0  # the first wasted attempt after the last response
        self._resumes_until = 0.0  # the first responses after a pause are slow, too
        self._of_all = 0.0
        self._of_others = 0.0  # the score without the suspect
        self._suspect = EVERYONE  # the client that wastes most, by Boyer and Moore's majority vote
        self._votes = 0.0
        self._limited = EVERYONE  # a client that has a limit of its own, and so stays the suspect
        self._patience = 0.0

    @property
    def is_calm(self) -> bool:
        return self._of_all < ALARM

    def answered(self, seconds: float) -> None:
        self.latest += (seconds - self.latest) * FOLLOWS
        self._silent_since = 0.0
        if self._of_all > 0.0 or self._of_others > 0.0:
            self._of_all = max(self._of_all - 1.0, 0.0)
            self._of_others = max(self._of_others - 1.0, 0.0)

    def wasted(self, seconds: float, client: int, now: float) -> None:
        """Count an attempt that a backend had for `seconds`."""
        if seconds <= self.usual:  # the client was hasty, as with a search while the user types
            return
        self._patience += (seconds - self._patience) * (LEARNS if self._of_all else 1.0)
        self._of_all += 1.0
        self._silent_since = self._silent_since or now
        if not self._votes:
            self._suspect = client
        self._votes = min(self._votes + 1.0, ALARM) if client == self._suspect else self._votes - 1.0
        if client != (self._limited or self._suspect):
            self._of_others += 1.0

    def take_alarm(self, now: float) -> Alarm | None:
        """Return the alarm, if there is one, and begin to count anew."""
        if self._of_others >= ALARM:
            client = EVERYONE
        elif self._of_all >= ALARM and self._votes >= ALARM / 2 and not self._limited:
            client = self._suspect
        else:
            self._of_all = min(self._of_all, 2 * ALARM)
            return None
        self._of_all = self._of_others = 0.0
        if not 0.0 < self._silent_since < now - OUTAGE * self._patience:
            if self.latest <= SLOW * self._patience:
                self._resumes_until = now + 2 * self._patience
            if now < self._resumes_until:
                return None
        return Alarm(client, self._patience)

    def configure(self, usual: float, limited: int) -> None:
        """`limited` is the client that has a limit of its own, or EVERYONE."""
        self.usual = usual
        self._limited = limited
