"""The word and the colour that the dashboard and `balancer top` show for the health of a pool or backend.

Invariant: the tone "good" needs evidence, and a text with the word "up" never has the tone "bad".
"""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Literal, NamedTuple

from balancer.admin.status import CHECKING, DRAINING, MIXED, PARTLY, UNCHECKED, UP, BackendStatus, PoolStatus

type Tone = Literal["good", "unknown", "plain", "warning", "bad"]


class Health(NamedTuple):
    word: str
    tone: Tone


PROBLEM = Health("problem", "bad")  # for a part that works, but that a problem names
_TONES: dict[str, Tone] = {
    UP: "good",
    UNCHECKED: "unknown",
    CHECKING: "unknown",
    **dict.fromkeys((DRAINING, "drained", "disabled"), "plain"),
    PARTLY: "warning",
}
_WORST_FIRST: tuple[Tone, ...] = ("bad", "warning", "good", "unknown", "plain")


def in_pool(backend: BackendStatus, pool: PoolStatus) -> Health:
    word = backend.health
    if word == "unhealthy" and pool.role is not None:  # it is normal that a backend lacks the role
        return Health(word, "plain")
    return Health(word, _TONES.get(word, "bad"))


def of_backend(in_pools: Collection[Health], *, troubled: bool) -> Health:
    """Return the health of a backend in all of its pools."""
    worst = min(in_pools, key=lambda each: _WORST_FIRST.index(each.tone))
    words = {each.word for each in in_pools}
    if (len(words - {UNCHECKED}) > 1 and UP in words) or (worst.word == UNCHECKED and len(words) > 1):
        worst = Health(PARTLY, "warning")
    elif len(words - {UNCHECKED}) > 1:
        worst = Health(MIXED, worst.tone)
    return PROBLEM if troubled and worst.tone in ("good", "unknown") else worst


def of_pool(backends: Sequence[Health], *, troubled: bool) -> Health:
    tones, total = Counter(each.tone for each in backends), len(backends)
    up, unknown = tones["good"] + tones["warning"], tones["unknown"]
    if tones["bad"]:
        return Health(f"{tones['bad']} of {total} down", "warning" if up or unknown else "bad")
    if troubled:
        return PROBLEM
    if unknown:
        return Health(f"{up} up, {unknown} {UNCHECKED}" if up else UNCHECKED, "unknown")
    text = f"{up} of {total} up"
    if tones["warning"]:
        return Health(text, "warning")
    return Health(text, "good" if up else "plain")
