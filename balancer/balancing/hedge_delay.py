"""The time after which a response counts as late, so that a copy of the request goes to another backend.

A good time is the 95th percentile of the response times. Then the backends get 5 % more requests, and the slowest
responses are replaced (Dean and Barroso, "The Tail at Scale").

The estimate needs no list of times. It rises by a large step after a late response, and falls by a small step after
each other response. The steps cancel each other out when 5 % of the responses are late. This also works for a request
that was cancelled because its copy won: the rule needs only the fact that the response was late, not the exact time.
"""

import math
from typing import Final

LATE_SHARE: Final = 0.05
# The size of the steps. The estimate doubles after 15 late responses, and halves after 280 responses in time.
STEP: Final = 0.05
RISE: Final = math.exp(STEP * (1 - LATE_SHARE))
FALL: Final = math.exp(-STEP * LATE_SHARE)
FIRST_TIMES: Final = 20  # the first estimate is the second longest of the first FIRST_TIMES response times
# Seconds. Shorter delays would copy requests that are late only because the machine switched between processes.
DELAY_MIN: Final = 0.005


class HedgeDelay:
    """The delay for the requests of one route to one pool. `seconds` is math.inf until enough times are known."""

    __slots__ = ("_first_times", "_is_fixed", "seconds")

    def __init__(self, fixed: float | None) -> None:
        """With `fixed`, the delay is always this number of seconds."""
        self._is_fixed = fixed is not None
        self._first_times: list[float] = []
        self.seconds = math.inf if fixed is None else fixed

    def observe(self, waited: float) -> None:
        """Learn from a first attempt that has waited for this number of seconds. O(1)."""
        if self._is_fixed:
            return
        if self.seconds < math.inf:
            self.seconds = max(self.seconds * (RISE if waited > self.seconds else FALL), DELAY_MIN)
            return
        self._first_times.append(waited)
        if len(self._first_times) == FIRST_TIMES:  # the longest time may be the cold start of a backend
            self.seconds = max(sorted(self._first_times)[-2], DELAY_MIN)
