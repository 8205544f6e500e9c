"""Decides when a certificate is renewed, and when an order that failed is tried again.

These functions read no clock and draw no random numbers. The caller passes a random number from 0 to 1 as `jitter`.
This number spreads the orders of balancers that were started together, so that they do not all ask the authority at the
same time.
"""

from typing import Final

import msgspec

HOUR: Final = 3600.0
DAY: Final = 24 * HOUR
SHORT_LIVED: Final = 10 * DAY
"""If the lifetime of a certificate is shorter than this, the certificate is renewed after half of its lifetime. Other
certificates are renewed after two thirds. Let's Encrypt recommends both.
"""
_EARLIER: Final = 1 / 30
"""Each renewal is moved to an earlier time by a random amount, at most this share of the lifetime. This spreads the
renewals of many certificates. For a lifetime of 90 days, a renewal is up to three days earlier.
"""
_PAUSES: Final = (60.0, 600.0, 6000.0, 6 * HOUR)
"""The pauses in seconds after the first, second and third failure of an order. The last value is for all later
failures. Let's Encrypt recommends the first three pauses. It allows five failed checks per name and hour, and a pause
of six hours stays far below that limit.
"""
_LONGEST_PAUSE: Final = 1 / 24
"""No pause is longer than this share of the certificate's lifetime, so that a renewal is tried several times before the
certificate ends. For example, the longest pause is one hour for a lifetime of one day.
"""
_PATIENCE: Final = 300.0
"""A balancer without any certificate waits this many seconds for the other balancers, which may still be starting.
After that, it orders the certificate alone.
"""
WAIT_MAX: Final = 7 * DAY
"""The longest pause that we accept from an authority. No rate limit of an authority lasts longer than a week."""
VERSION: Final = 1


class Schedule(msgspec.Struct, frozen=True, kw_only=True):
    """What happens to one certificate, and when. The schedule is saved, so that a restart causes no order. All times
    are Unix times.

    - `renew_at`: when the certificate is renewed. 0 means at once.
    - `ask_at`: when to ask the authority again for the renewal time. 0 means never.
    - `failures`: the number of orders that have failed since the last success. `error` is the reason of the last
      failure.
    - `not_before`: no order is made before this time. `demanded` is True if the authority demanded this pause.
    """

    renew_at: float = 0.0
    ask_at: float = 0.0
    failures: int = 0
    error: str = ""
    not_before: float = 0.0
    demanded: bool = False
    version: int = VERSION

    @property
    def order_at(self) -> float:
        return max(self.renew_at, self.not_before)

    def after_failure(
        self, reason: str, wait: float, now: float, jitter: float, *, life: float | None = None
    ) -> Schedule:
        """Return the schedule after an order has failed because of `reason`. `wait` is the pause in seconds that the
        authority asks for, or 0. `life` is the lifetime in seconds of the current certificate, or None if there is
        none.
        """
        pause = _PAUSES[min(self.failures, len(_PAUSES) - 1)]
        if life is not None:
            pause = max(_PAUSES[0], min(pause, life * _LONGEST_PAUSE))
        pause *= 1 + jitter / 10
        demanded = min(wait, WAIT_MAX)
        return msgspec.structs.replace(
            self,
            failures=self.failures + 1,
            error=reason,
            not_before=now + max(pause, demanded),
            demanded=demanded > 0,
        )


def renewal_time(begins: float, ends: float, jitter: float) -> float:
    """Return the default renewal time for this validity period.

    The default is used if the authority advises no time.
    """
    life = ends - begins
    return begins + life * (_share(life) - _EARLIER * jitter)


def _share(life: float) -> float:
    return 1 / 2 if life < SHORT_LIVED else 2 / 3


def alone_after(order_at: float, ends: float | None) -> float:
    """Return the time at which a balancer stops waiting for unreachable balancers, and orders alone. `order_at` is the
    time at which the order was due. `ends` is the end of the certificate in use, or None if there is none.
    """
    return order_at + (_PATIENCE if ends is None else max(0.0, ends - order_at) / 2)


def advised_renewal(advised: float, begins: float, ends: float) -> float:
    """Return the time of a renewal. This is the authority's time `advised`, kept within a lower and an upper limit.

    The lower limit prevents an authority with a wrong clock from causing endless orders. The upper limit is halfway
    between the usual renewal and the expiry of the certificate. This leaves time for further attempts.
    """
    life = ends - begins
    earliest = begins + min(DAY, life / 20)
    latest = begins + life * (1 + _share(life)) / 2
    return min(max(advised, earliest), latest)
