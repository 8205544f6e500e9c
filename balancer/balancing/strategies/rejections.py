"""Finds the backends that reject requests which others serve, for example with 404 after they have lost their files.

Invariant: only served requests move the pool's usual share. So a backend that attracts most requests by rejecting them
cannot make its own share the usual one.
"""

from typing import Final

RESPONSES: Final = 50
"""The share of a backend is an average over about this many responses."""
SERVED: Final = 5
"""The usual share is an average over about this many served requests. It must keep up when all backends begin to reject
most requests, as during a scan.
"""
MARGIN: Final = 0.1
"""By how much a share may exceed the usual one. Chance gives a share a standard deviation of at most half as much."""


class UsualRejections:
    """`share` is the mean share of rejections at the backends that have served the pool's last requests."""

    __slots__ = ("share",)

    def __init__(self) -> None:
        self.share = 0.0

    def add(self, share: float) -> None:
        self.share += (share - self.share) / SERVED


class Rejections:
    """The share of rejections among the last responses of one backend."""

    __slots__ = ("_share", "_usual")

    def __init__(self, usual: UsualRejections) -> None:
        self._usual = usual
        self._share = usual.share

    def note_rejected(self) -> None:
        self._share += (1.0 - self._share) / RESPONSES

    def note_served(self) -> None:
        self._usual.add(self._share)
        self._share -= self._share / RESPONSES

    def are_unusual(self) -> bool:
        return self._share > self._usual.share + MARGIN
