"""Decides which responses are streams.

The client or the content decides how long a stream lasts, so its duration says nothing about a route or a backend. A
stream is counted without waiting for its end, and with the time until its head. Tunnels are always streams.
"""

import re
from typing import Final

from balancer.http1.message import ResponseHead

# A body that still flows this many seconds after its head is a stream: events, a long poll, or a long download. Pages
# and answers of APIs end much sooner.
STREAM_AFTER: Final = 1.0
# A body of at most this length fits into the buffers of any client. If it takes long, the backend is slow.
SMALL_BYTES: Final = 64 * 1024

_live: Final = re.compile(rb"\r\ncontent-type:[ \t]*(?:text/event-stream|multipart/x-mixed-replace)", re.IGNORECASE)


def may_be_stream(head: ResponseHead) -> bool:
    return head.status < 300 and not 0 <= head.length <= SMALL_BYTES


def is_live(head: ResponseHead) -> bool:
    """Whether the type of the content makes the response a stream, even if it ends soon."""
    return _live.search(head.raw) is not None
