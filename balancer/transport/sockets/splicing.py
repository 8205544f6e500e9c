"""Passes large bodies and tunnels from one plain socket to another without copies. Only the socket layer can do that.

After a large read, a transport calls `splice_input` of its protocol before the next read. The protocol decides each
time whether anything needs to see the bytes. It returns True to skip that read.

Invariant: the last byte of a body is never spliced. So one code finds the end of a body, and what follows it.
"""

import asyncio
from typing import Any, Final, cast

ALL: Final = 1 << 30  # more bytes than one call moves


def splice(source: asyncio.Transport, target: asyncio.Transport | None, most: int) -> int:
    """Move at most `most` bytes that have arrived, and return their number. Call this from `splice_input`."""
    return 0 if target is None or most <= 0 else cast(int, cast(Any, source).splice_to(target, min(most, ALL)))
