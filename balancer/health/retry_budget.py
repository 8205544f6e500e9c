"""The retry budget. It bounds the work that backends spend on retries which do not help.

As in Finagle's RetryBudget, each request adds a share of a token, a reserve is added each second, and tokens lose their
value after about 10 s. But only a retry that fails uses tokens: one, or more if it was slow.

The result of a retry is known only afterwards. So it starts on credit while the retries of its page succeed, and a
dying backend can hand over any number of requests at once. A page loses its credit when a retry fails or is late. Its
retries then pay a deposit, which returns if they succeed. Each kind of failure has its own credit. So a broken page
stops neither the retries of other pages, nor those after a crash.

All workers share the tokens of a pool. Each worker has a cell that only this worker writes, and the budget is the sum
of all cells. A cell may be negative, because one worker may use tokens that another one has added. Each worker grants
credit by itself.
"""

import math
from collections.abc import MutableSequence
from typing import Final, Protocol

# Seconds in which tokens lose 63 % of their value. If this time were longer, tokens from a quiet night would allow too
# many retries in the morning.
LIFETIME: Final = 10.0
TOKEN: Final = 1000  # the value of one token in the cells, which count thousandths of a token
ROUNDING: Final = 20  # each tick rounds down, so a cell stays up to about half of this below its reserve
TOKEN_SECONDS: Final = 0.1  # of a backend's time cost one token; about what a page of an application takes
LATE: Final = 1.0  # seconds after which a running retry ends the credit, or a slow page would run twice until it fails
DISTRUST: Final = 10.0  # a page has no credit for this many times the duration of its failure, and at least LIFETIME
PAGES_MAX: Final = 4  # when this many pages lack credit, all do, because each URL may count as a page


class SharedCells(Protocol):
    """This worker's row of cells in a table of all workers."""

    own: MutableSequence[int]

    def total(self, slot: int, /) -> int:
        """Return the sum of the cells of all workers in the column `slot`."""


class Credit:
    """The pages that lack credit for retries after one kind of failure."""

    __slots__ = ("_failed", "_running")

    def __init__(self) -> None:
        self._failed: dict[bytes, float] = {}  # pages with a failed retry, and when their credit returns
        self._running: dict[bytes, tuple[float, float]] = {}  # pages with an open retry, and their time without credit

    def grant(self, page: bytes, seconds: float, now: float) -> bool:
        self._failed = {name: end for name, end in self._failed.items() if now < end}
        self._running = {name: span for name, span in self._running.items() if now < span[1]}
        late = {name for name, span in self._running.items() if now >= span[0]}
        distrusted = late.union(self._failed)
        if page in distrusted or len(distrusted) >= PAGES_MAX:
            return False
        if len(self._running) < PAGES_MAX:
            self._running.setdefault(page, (now + LATE, now + _distrust(seconds)))
        return True

    def succeeded(self, page: bytes) -> None:
        self._running.pop(page, None)

    def failed(self, page: bytes, seconds: float, now: float) -> None:
        self._running.pop(page, None)
        if page in self._failed or len(self._failed) < PAGES_MAX:
            self._failed[page] = max(self._failed.get(page, 0.0), now + _distrust(seconds))


class Permit:
    """Allows one retry. Report its result to the budget, or the deposit is lost."""

    __slots__ = ("credit", "deposit", "page")

    def __init__(self, credit: Credit, page: bytes, deposit: int) -> None:
        self.credit = credit
        self.page = page
        self.deposit = deposit


class RetryBudget:
    """The budget of one pool as one worker sees it. Add 1 to `requests` for each request. `tick` sets it to 0."""

    __slots__ = ("_cells", "_column", "_credits", "_reserve", "_share", "_ticked", "requests")

    def __init__(self, cells: SharedCells, column: int, *, share: float | None, reserve: float, now: float) -> None:
        """Create the budget. `share` is the number of tokens per request; None means no limit.

        `reserve` is this worker's part of the tokens per second. A new budget starts with the reserve for LIFETIME
        seconds, as if the pool had been idle.
        """
        self._cells = cells
        self._column = column
        self._ticked = now
        self._credits: dict[str, Credit] = {}  # by the reason of the failure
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

    def is_at_rest(self) -> bool:
        """Whether the cell has just its reserve. Ticks then change nothing until the next request."""
        return abs(self._cells.own[self._column] - self._reserve * LIFETIME * TOKEN) <= ROUNDING

    def take(self, now: float, amount: int = TOKEN) -> bool:
        """Use `amount`, or return False if all workers together have less. O(workers)."""
        if self._share is None:
            return True
        self.tick(now)
        if self._cells.total(self._column) < amount:
            return False
        self._cells.own[self._column] -= amount
        return True

    def permit(self, reason: str, page: bytes, seconds: float, now: float) -> Permit | None:
        """Ask for a retry after a failure that took `seconds`."""
        credit = self._credits.setdefault(reason, Credit())
        if self._share is None or credit.grant(page, seconds, now):
            return Permit(credit, page, 0)
        deposit = _cost(seconds)
        return Permit(credit, page, deposit) if self.take(now, deposit) else None

    def succeeded(self, permit: Permit) -> None:
        permit.credit.succeeded(permit.page)
        self._cells.own[self._column] += permit.deposit

    def failed(self, permit: Permit, seconds: float, now: float) -> None:
        """The budget goes into no debt, because one slow failure would then stop the quick retries for a long time."""
        permit.credit.failed(permit.page, seconds, now)
        self.tick(now)
        balance = max(self._cells.total(self._column), 0)
        self._cells.own[self._column] -= min(_cost(seconds) - permit.deposit, balance)


def _cost(seconds: float) -> int:
    return int(max(seconds / TOKEN_SECONDS, 1.0) * TOKEN)


def _distrust(seconds: float) -> float:
    return max(DISTRUST * seconds, LIFETIME)
