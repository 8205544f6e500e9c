"""The choice of a content coding by the client's Accept-Encoding (RFC 9110 section 12.5.3)."""

from collections.abc import Sequence
from typing import Final

from balancer.protocols.http1.accept_encoding import weights_of
from balancer.protocols.http1.message import RequestHead

# All browsers together send only a few different values. The bounds keep other clients from filling the memory.
REMEMBERED: Final = 128
REMEMBERED_BYTES: Final = 200


class Offer:
    """The names of the codings that clients may get, the best first."""

    __slots__ = ("_choices", "_names")

    def __init__(self, names: list[bytes]) -> None:
        self._names = names
        self._choices: dict[bytes, bytes] = {}

    def choice_of(self, request: RequestHead) -> bytes:
        """Return the name of the coding for this client, or b"" for a body without coding."""
        accepted = accepted_by(request)
        name = self._choices.get(accepted)
        if name is None:
            name = choose(accepted, self._names) or b""
            if len(self._choices) >= REMEMBERED:
                self._choices.clear()
            if len(accepted) <= REMEMBERED_BYTES:
                self._choices[accepted] = name
        return name


def accepted_by(request: RequestHead) -> bytes:
    """Return the client's Accept-Encoding in lower case.

    Returns b"" if the client sent no such field, or if the client forbids changes (`no-transform`, RFC 9111 section
    5.2.1.6). O(head).
    """
    if any(b"no-transform" in value.lower() for value in request.field(b"cache-control")):
        return b""
    return b",".join(request.field(b"accept-encoding")).lower()


def choose(accepted: bytes, names: Sequence[bytes]) -> bytes | None:
    """Return the best of the codings in `names`, or None for a body without coding.

    `accepted` is the value of Accept-Encoding in lower case, or b"" if there is none. If several codings have the same
    weight, the first in `names` wins. Invalid elements are ignored. O(accepted).
    """
    weights = weights_of(accepted)
    # Only a coding that the client names is certainly supported. `*` comes from simple programs, which may decode only
    # gzip.
    known = [name for name in names if weights.get(name)]
    if not known and weights.get(b"*"):
        unnamed = [name for name in names if name not in weights]
        known = [b"gzip"] if b"gzip" in unnamed else unnamed
    if not known:
        return None
    best = known[0]
    for name in known:
        if _weight(weights, name) > _weight(weights, best):
            best = name
    return best if _weight(weights, best) >= weights.get(b"identity", 0.0) else None


def _weight(weights: dict[bytes, float], name: bytes) -> float:
    return weights[name] if name in weights else weights[b"*"]
