"""Limits how many log lines clients can cause, so that clients cannot fill the disk.

The caller decides which events are of the same kind. By default, each kind gets one line per minute. There is also a
limit for all kinds together. For refused requests, the client is part of the kind. So a client that sends the same bad
request a thousand times does not hide the request of another client.
"""

from collections.abc import Hashable

MINUTE = 60.0
KINDS_MAX = 1000  # the maximum number of kinds in memory; each needs about 200 bytes


class LineLimit:
    """The limit for one event in one process: at most `per_minute` lines for all kinds, and `per_kind` for each."""

    __slots__ = ("_began", "_kinds", "_lines", "_per_kind", "_per_minute")

    def __init__(self, per_minute: int, per_kind: int = 1) -> None:
        self._per_kind = per_kind
        self._per_minute = per_minute
        # For each kind: when its minute began, its lines in that minute, and the events left out since its last line.
        self._kinds: dict[Hashable, tuple[float, int, int]] = {}
        self._began = 0.0
        self._lines = 0

    def admit(self, kind: Hashable, now: float) -> int | None:
        """Decide whether an event of this kind may be logged.

        Returns None if the event must be left out. Otherwise returns the number of events of this kind that were left
        out since the last line.
        """
        if now - self._began >= MINUTE:
            self._began, self._lines = now, 0
        began, lines, since = self._kinds.get(kind, (now, 0, 0))
        if now - began >= MINUTE or not lines:
            began, lines = now, 0
        if lines >= self._per_kind or self._lines >= self._per_minute:
            if len(self._kinds) < KINDS_MAX or kind in self._kinds:
                self._kinds[kind] = began, lines, since + 1
            return None
        if len(self._kinds) >= KINDS_MAX:
            self._kinds.clear()
        self._lines += 1
        self._kinds[kind] = began, lines + 1, 0
        return since
