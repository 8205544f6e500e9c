"""Files that were compressed in advance: `app.js.br`, `app.js.zst` and `app.js.gz` beside `app.js`."""

import functools
from collections.abc import Sequence
from typing import Final

from balancer.protocols.http1.accept_encoding import weights_of

SUFFIXES: Final = {b"br": b".br", b"zstd": b".zst", b"gzip": b".gz"}
"""The suffix of a file for each content coding. The first coding usually gives the smallest files."""
FIELD_BYTES_MAX: Final = 1000
"""An Accept-Encoding field with more bytes than this is ignored. Browsers send less than 50 bytes. The latest values
are kept in memory with their results, so their length needs a limit.
"""


@functools.lru_cache(maxsize=256)
def accepted(value: bytes) -> Sequence[bytes]:
    """Return the content codings in SUFFIXES that an Accept-Encoding accepts (RFC 9110 section 12.5.3). The best coding
    comes first. Like nginx, ignore `*`, because many clients that send `*` cannot decode every coding.
    """
    weights = weights_of(value.lower()) if len(value) <= FIELD_BYTES_MAX else {}
    plain = weights.get(b"identity", 0.0)
    known = [coding for coding in SUFFIXES if weights.get(coding) and weights[coding] >= plain]
    return sorted(known, key=lambda coding: -weights[coding])
