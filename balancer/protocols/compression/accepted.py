"""The choice of a content coding by the client's Accept-Encoding (RFC 9110 section 12.5.3)."""

from collections.abc import Sequence

from balancer.protocols.compression.response_fields import field
from balancer.protocols.http1.accept_encoding import weights_of
from balancer.protocols.http1.message import RequestHead

_START = b"\r\naccept-encoding:"


def accepted_by(request: RequestHead) -> bytes:
    """Return the client's Accept-Encoding in lower case.

    Returns b"" if the client sent no such field, or if the client forbids changes (`no-transform`, RFC 9111 section
    5.2.1.6). O(head).
    """
    lowered = request.raw.lower()
    if b"no-transform" in lowered and b"no-transform" in b",".join(request.field(b"cache-control")).lower():
        return b""
    value = field(lowered, _START)
    if lowered.count(_START) > 1:
        value = b",".join(request.field(b"accept-encoding")).lower()
    return value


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
    best = max(known, key=lambda name: _weight(weights, name))
    return best if _weight(weights, best) >= weights.get(b"identity", 0.0) else None


def _weight(weights: dict[bytes, float], name: bytes) -> float:
    return weights[name] if name in weights else weights[b"*"]
