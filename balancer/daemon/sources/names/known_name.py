"""The rules for one name: which DNS answers change its addresses, and when to look up the name again. No I/O.

Invariant: a failed lookup changes nothing.

An answer is doubtful if all known addresses of one IP version are missing in it, and it has no new address. The missing
addresses are then removed only after a grace period. The reason is that a DNS server may send wrong answers shortly
after its start, or if it has lost its zone.
"""

from collections.abc import Callable
from typing import NamedTuple

UNKNOWN_AGAIN = 1.0
"""Seconds between two lookups of a name without addresses. Its backend gets no requests until an address is found."""
DEAD_BACKOFF = 4.0
"""The pause between the lookups of a dead name doubles when it has been dead for this many doubled pauses."""


class Answer(NamedTuple):
    """The result of a lookup: IP addresses, or SRV records in the format of zone files.

    `failed` is True if no DNS server answered, so that the result says nothing about the name. If nothing was found,
    `error` has the reason.
    """

    found: tuple[str, ...] = ()
    error: str = ""
    failed: bool = False


class KnownName(NamedTuple):
    """What is known about a name. The field `means` has the addresses or SRV records of the name.

    If the latest answers are doubtful, `doubted_since` is the time of the first doubtful answer. `error` is the reason
    why the last lookup found nothing. `failed` is True if no DNS server answered that lookup.
    """

    means: tuple[str, ...] = ()
    doubted_since: float | None = None
    error: str = ""
    failed: bool = False


def after(known: KnownName, answer: Answer, now: float, *, grace: float, family: Callable[[str], object]) -> KnownName:
    """Return what is known about a name after `answer`. Known addresses keep their order."""
    if answer.failed:
        return known._replace(error=answer.error, failed=True)
    found = frozenset(answer.found)
    families = {family(one) for one in found}
    lost = frozenset(one for one in known.means if family(one) not in families)
    if lost and found.issubset(known.means):
        since = now if known.doubted_since is None else known.doubted_since
        if now - since < grace:
            return KnownName(tuple(one for one in known.means if one in found or one in lost), since, answer.error)
    if found == frozenset(known.means):
        return KnownName(known.means, error=answer.error)
    return KnownName(tuple(dict.fromkeys(answer.found)), error=answer.error)


def pause(
    known: KnownName, now: float, *, refresh: float | None, grace: float, dead_since: float | None = None
) -> float | None:
    """Return the seconds until the next lookup, or None for no lookup.

    If `refresh` is None, a name with addresses is not looked up again. `dead_since` is the time since which all its
    addresses are unreachable. DNS may get the new ones a little later, so the lookups repeat with a backoff.
    """
    if not known.means:
        return UNKNOWN_AGAIN
    if refresh is not None and dead_since is not None:
        seconds = UNKNOWN_AGAIN
        # Dead addresses that only the grace period keeps are as good as none, so there is no backoff.
        while known.doubted_since is None and seconds < refresh and now - dead_since >= DEAD_BACKOFF * 2 * seconds:
            seconds *= 2
        return min(seconds, refresh)
    if refresh is None or known.doubted_since is None:
        return refresh
    return min(refresh, max(known.doubted_since + grace - now, UNKNOWN_AGAIN))
