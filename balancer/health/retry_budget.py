"""The retry budget. It limits retries to a share of the traffic, so that they cannot multiply an overload.

Suppose that a request passes four layers of proxies, and that each layer makes three attempts. Without a budget, one
request becomes 81 requests to the last servers. With a budget of 20 % at each layer, it becomes at most 2.07 requests
on average. The rule comes from Finagle's RetryBudget: each request adds a share of a token, each retry uses a whole
token, tokens lose their value after about 10 s, and a reserve is added each second.

All workers share one budget per pool. Each worker has a cell that only this worker writes, and the budget is the sum of
all cells. A cell may be negative, because one worker may use tokens that another one has added.
"""

import math
from collections.abc import MutableSequence
from typing import Final, Protocol

# Seconds in which tokens lose 63 % of their value. If this time were longer, tokens from a quiet night would allow too
# many retries in the morning.
LIFETIME: Final = 10.0
# At most this many tokens can be borrowed from the future. Without this limit, one broken backend could build up a
# large debt. No retries would then be left if the whole pool fails later.
DEBT_MAX: Final = 50
TOKEN: Final = 1000  # the value of one token in the cells, which count thousandths of a token


class SharedCells(Protocol):
    """This worker's row of cells in a table of all workers."""

    own: MutableSequence[int]

    def total(self, slot: int, /) -> int:
        """Return the sum of the cells of all workers in the column `slot`."""


class RetryBudget:
    """The budget of one pool as one worker sees it. Add 1 to `requests` for each request. `tick` sets it to 0."""

    __slots__ = ("_cells", "_column", "_reserve", "_share", "_ticked", "requests")

    def __init__(self, cells: SharedCells, column: int, *, share: float | None, reserve: float, now: float) -> None:
        """Create the budget. `share` is the number of retries per request; None means no limit.

        `reserve` is this worker's part of the retries per second that are always allowed. A new budget starts with the
        reserve for LIFETIME seconds, as if the pool had been idle.
        """
        self._cells = cells
        self._column = column
        self._ticked = now
        self.requests = 0
        self.configure(share=share, reserve=reserve)
        cells.own[column] = int(self._reserve * LIFETIME * TOKEN)

    def configure(self, *, share: float | None, reserve: float) -> None:
        self._share = share
        self._reserve = reserve

    def tick(self, now: float) -> None:
        """Let the existing tokens lose a part of their value, and add the tokens that were earned since the last tick.
        Call this about every second.
        """
        elapsed = max(now - self._ticked, 0.0)
        self._ticked = now
        kept = self._cells.own[self._column] * math.exp(-elapsed / LIFETIME)
        earned = self._reserve * LIFETIME * (1 - math.exp(-elapsed / LIFETIME)) + self.requests * (self._share or 0.0)
        self.requests = 0
        self._cells.own[self._column] = int(kept + earned * TOKEN)

    def take(self, now: float, *, anyway: bool = False) -> bool:
        """Use a token for one retry. Returns False if all workers together have less than one token. O(workers).

        With `anyway`, the retry happens even if the budget is empty. Such a retry still adds load, so it borrows a
        token from the future.
        """
        if self._share is None:
            return True
        self.tick(now)
        if self._cells.total(self._column) >= (-DEBT_MAX if anyway else 1) * TOKEN:
            self._cells.own[self._column] -= TOKEN
            return True
        return anyway
