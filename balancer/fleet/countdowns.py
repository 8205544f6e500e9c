"""When a block or a maintenance ends at this balancer. No I/O.

Each balancer counts the duration down on its monotonic clock, which nobody sets. It cannot count while its machine is
off, or before it knows the decision. Then a date stands in, until a balancer that has counted all along tells the rest.

Invariant: `latest` comes only from monotonic clocks, so it is never too early. Only `latest` acts on other balancers
that have a countdown of their own.
"""

import msgspec
from msgspec.structs import replace

from balancer.fleet.clock_reading import Reading


class Countdown(msgspec.Struct, frozen=True, omit_defaults=True):
    latest: float  # on the monotonic clock
    date: float | None = None  # on the wall clock; None if `latest` is exact
    is_foreign: bool = False  # `date` is from the wall clock of the balancer that has decided

    def end(self, now: Reading) -> float:
        """Return the end on the monotonic clock."""
        return self.latest if self.date is None else min(self.latest, self.date - now.offset)

    def moved(self, source: Reading, target: Reading) -> Countdown:
        """Translate between two machines whose clocks were read at the same time."""
        date = None if self.date is None else self.date - source.wall + target.wall
        return replace(self, latest=self.latest - source.monotonic + target.monotonic, date=date)

    def after_reboot(self, before: Reading, now: Reading) -> Countdown:
        """Only the wall clock knows for how long the machine was off."""
        date = self.end(before) + before.offset
        return replace(self, latest=self.latest - before.monotonic + now.monotonic, date=date)

    def improved_by(self, other: Countdown) -> Countdown:
        is_better = other.date is None or (self.is_foreign and not other.is_foreign)
        return replace(other if is_better else self, latest=min(self.latest, other.latest))
