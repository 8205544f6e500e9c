"""Ejection of failing backends: how many backends of a pool are ejected, for how long, and how they return. This is the
circuit breaker.

CLOSED (in use) -> OPEN (ejected for some time) -> HALF_OPEN (one real request decides) -> CLOSED, or
OPEN again for a longer time. In the mode `observe`, a backend becomes OBSERVED instead of OPEN: it stays in use, and is
CLOSED again after some time. An OPEN backend that answers requests is CLOSED early.
"""

from collections.abc import Iterable, Set
from enum import StrEnum
from math import ceil, floor, inf
from typing import TYPE_CHECKING

import msgspec

from balancer.config.model import OutlierDetection

if TYPE_CHECKING:
    from random import Random

# Each ejection time deviates at random by up to this share, so that backends that failed together do not return
# together.
JITTER = 0.1
OTHERS_FAIL = "others_fail"  # the cause of a return


class Verdict(StrEnum):
    EJECTED = "ejected"
    # The mode is `observe`. In the mode `enforce`, the backend would have been ejected, or its share reduced.
    OBSERVED = "observed"
    SPARED = "spared"  # not ejected, because max_ejected forbids it or no other backend can serve
    # the ejection is over; one real request decides whether the backend returns
    HALF_OPEN = "half_open"
    RETURNED = "returned"
    SLOWED = "slowed"  # its share was reduced
    SPED_UP = "sped_up"  # it is faster again, and its share was raised
    RETESTED = "retested"  # its share was raised only because it got too few requests to be judged


class Decision(msgspec.Struct, frozen=True):
    """A verdict with its reason: `cause` is a word for metrics, `evidence` a text for the log. `seconds` is the
    duration of an ejection.
    """

    slot: int
    verdict: Verdict
    cause: str
    evidence: str
    seconds: float = 0.0


class Circuit(StrEnum):
    CLOSED = "closed"
    OPEN = "open"
    HALF_OPEN = "half_open"
    OBSERVED = "observed"


class _Breaker:
    __slots__ = ("circuit", "healthy_since", "proven", "quiet_until", "spared", "times", "until")

    def __init__(self) -> None:
        self.circuit = Circuit.CLOSED
        self.until = 0.0  # the end of the ejection
        self.proven = False  # whether the other backends worked when this backend was ejected
        # The number of earlier ejections. Each of them makes the next ejection longer. `propose` lowers the number by
        # one for each base_ejection that has passed since `healthy_since`.
        self.times = 0
        self.healthy_since = -inf
        # How many times the backend was recently reported as SPARED. The pause between two reports grows with this
        # number.
        self.spared = 0
        self.quiet_until = -inf


class Ejections:
    """The circuit breakers of one pool.

    The n-th ejection lasts n * base_ejection, at most max_ejection, with a random deviation of up to 10 %. n falls by
    one after each base_ejection without an ejection.

    If most backends of a pool fail, the cause may be elsewhere. So at most the share max_ejected of the backends is
    ejected at a time. In a pool of two or more backends, one ejection is always allowed. The limit does not apply while
    the other backends work, because then the failing backend is clearly the cause. The last backend is never ejected.
    """

    __slots__ = ("_breakers", "_due", "_out", "_rng", "_settings", "_settled")

    def __init__(self, settings: OutlierDetection, rng: Random) -> None:
        self._settings = settings
        self._rng = rng
        self._breakers: dict[int, _Breaker] = {}
        self._out: dict[int, _Breaker] = {}  # the breakers that are not CLOSED
        self._due = inf  # the time when the next ejection ends
        self._settled = True  # False after the pool or the settings changed; then `tick` must check all breakers

    def keep(self, slots: Iterable[int]) -> list[int]:
        """Set the backends of the pool. Backends that stay keep their state. Returns the slots of removed ones."""
        old = self._breakers
        self._breakers = {slot: old.get(slot) or _Breaker() for slot in slots}
        gone = [slot for slot in old if slot not in self._breakers]
        for slot in gone:
            self._out.pop(slot, None)
        self._settled = False
        return gone

    def reconfigure(self, settings: OutlierDetection) -> None:
        """Use other settings. The next `tick` ends or shortens the ejections that the new settings no longer allow."""
        if settings.mode != self._settings.mode:
            for slot in [slot for slot, breaker in self._out.items() if breaker.circuit is Circuit.OBSERVED]:
                self._out.pop(slot).circuit = Circuit.CLOSED
        self._settings = settings
        self._settled = False

    @property
    def slots(self) -> Set[int]:
        return self._breakers.keys()

    def circuit(self, slot: int) -> Circuit | None:
        breaker = self._breakers.get(slot)
        return None if breaker is None else breaker.circuit

    def propose(
        self, slot: int, cause: str, evidence: str, now: float, *, others_work: bool = False
    ) -> Decision | None:
        """Decide whether to eject a backend that was found to be bad. `others_work` means that the other backends in
        use answer their requests. Returns None if the backend is not ejected and this was already reported recently.
        """
        breaker = self._breakers[slot]
        breaker.proven = others_work
        if len(self._out) >= (len(self._breakers) - 1 if others_work else self._allowed()):
            count = len(self._breakers)
            maximum = f"{len(self._out)} of {count} are ejected, which is the maximum"
            why = maximum if count > 1 else "the pool has no other backend"
            return self.spare(slot, cause, f"{evidence}; {why}", now)
        forgiven = floor(min((now - breaker.healthy_since) / self._settings.base_ejection, breaker.times))
        breaker.times -= max(0, forgiven)
        if self._settings.mode == "observe":
            return self._open(slot, Circuit.OBSERVED, cause, evidence, now)
        return self._open(slot, Circuit.OPEN, cause, evidence, now)

    def trial_failed(self, slot: int, reason: str, now: float) -> Decision:
        """Eject a backend again, for a longer time, because its trial request failed."""
        return self._open(slot, Circuit.OPEN, "trial", f"the trial request failed: {reason}", now)

    def prolong(self, slot: int, now: float) -> None:
        """Let a running ejection last at least as long as a first one that begins now."""
        breaker = self._breakers[slot]
        breaker.until = max(breaker.until, now + self._settings.base_ejection * (1.0 - JITTER))

    def give_back(self, slot: int, cause: str, evidence: str, now: float) -> Decision:
        """Use an ejected backend again. From now on, its earlier ejections are forgotten step by step."""
        breaker = self._out.pop(slot)
        breaker.circuit = Circuit.CLOSED
        breaker.healthy_since = now
        return Decision(slot, Verdict.RETURNED, cause, evidence)

    def pardon_all(self, evidence: str) -> list[Decision]:
        """End all ejections, because they were no fault of the backends. They do not lengthen later ejections."""
        ejected = [slot for slot, breaker in self._out.items() if breaker.circuit is not Circuit.OBSERVED]
        return [self.give_back(slot, OTHERS_FAIL, evidence, -inf) for slot in ejected]

    def ejection(self, slot: int) -> tuple[float, int] | None:
        """Return when the ejection ends, and the count that lengthens the next ejection. Return None if not ejected."""
        breaker = self._out.get(slot)
        if breaker is None or breaker.circuit is Circuit.OBSERVED:
            return None
        return breaker.until, breaker.times

    def spared_until(self, slot: int) -> float:
        """Return the earliest time for the next report that this backend was spared (not ejected)."""
        return self._breakers[slot].quiet_until

    def resume(self, slot: int, until: float, times: int) -> None:
        """Continue an ejection that began in an earlier process."""
        breaker = self._breakers[slot]
        breaker.circuit, breaker.until, breaker.times = Circuit.OPEN, until, times
        self._out[slot] = breaker
        self._due = min(self._due, until)

    def tick(self, now: float) -> list[Decision]:
        """Decide about ejections that have ended or are no longer allowed. O(1) if there are none."""
        decisions = []
        if not self._settled:
            self._settled = True
            decisions += self._settle(now)
        elif now < self._due:
            return decisions
        for slot, breaker in list(self._out.items()):
            if breaker.circuit is Circuit.HALF_OPEN or breaker.until > now:
                continue
            if breaker.circuit is Circuit.OBSERVED:
                del self._out[slot]
                breaker.circuit = Circuit.CLOSED
                breaker.healthy_since = breaker.until
                continue
            breaker.circuit = Circuit.HALF_OPEN
            decisions.append(Decision(slot, Verdict.HALF_OPEN, "time", "its ejection is over, and a trial follows"))
        ends = (breaker.until for breaker in self._out.values() if breaker.circuit is not Circuit.HALF_OPEN)
        self._due = min(ends, default=inf)
        return decisions

    def _allowed(self) -> int:
        count = len(self._breakers)
        # Add a tiny amount before rounding down, because 0.29 * 100 is slightly below 29 in floating point.
        share = floor(count * self._settings.max_ejected + 1e-9)
        return min(count - 1, max(1, share))

    def _open(self, slot: int, circuit: Circuit, cause: str, evidence: str, now: float) -> Decision:
        settings, breaker = self._settings, self._breakers[slot]
        # Ejections reach their maximum length at this count. The count is capped here, because a higher count would
        # only need more time to decrease again.
        longest = ceil(settings.max_ejection / settings.base_ejection)
        breaker.times = min(breaker.times + 1, longest)
        seconds = min(settings.base_ejection * breaker.times, settings.max_ejection)
        seconds *= self._rng.uniform(1.0 - JITTER, 1.0 + JITTER)
        breaker.circuit = circuit
        breaker.until = now + seconds
        breaker.quiet_until = -inf
        self._out[slot] = breaker
        self._due = min(self._due, breaker.until)
        verdict = Verdict.OBSERVED if circuit is Circuit.OBSERVED else Verdict.EJECTED
        return Decision(slot, verdict, cause, evidence, seconds)

    def spare(self, slot: int, cause: str, evidence: str, now: float) -> Decision | None:
        """Report that a backend was spared (not ejected). Report it only once per duration of the skipped ejection."""
        settings, breaker = self._settings, self._breakers[slot]
        if now < breaker.quiet_until:
            return None
        if now >= breaker.quiet_until + settings.base_ejection:
            breaker.spared = 0
        breaker.spared += 1
        breaker.quiet_until = now + min(settings.base_ejection * breaker.spared, settings.max_ejection)
        return Decision(slot, Verdict.SPARED, cause, evidence)

    def _settle(self, now: float) -> list[Decision]:
        """Adapt the ejections to a smaller pool, a lower max_ejected, a shorter max_ejection, or the mode observe."""
        latest = now + self._settings.max_ejection * (1.0 + JITTER)
        for breaker in self._out.values():
            breaker.until = min(breaker.until, latest)
        if self._settings.mode == "observe":
            ejected = [slot for slot, breaker in self._out.items() if breaker.circuit is not Circuit.OBSERVED]
            return [self.give_back(slot, "settings", "the mode is observe now", now) for slot in ejected]
        unproven = [slot for slot, breaker in self._out.items() if not breaker.proven]
        surplus = max(len(unproven) - self._allowed(), len(self._out) - max(len(self._breakers) - 1, 0), 0)
        nearest = sorted(unproven or self._out, key=lambda slot: self._out[slot].until)[:surplus]
        evidence = f"{len(self._out)} of {len(self._breakers)} are ejected, which is more than allowed"
        return [self.give_back(slot, "max_ejected", evidence, now) for slot in nearest]
