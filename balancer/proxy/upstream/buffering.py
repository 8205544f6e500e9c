"""Decides which uploads and responses are buffered. No I/O.

Invariant: `auto` leaves alone each upload that may depend on being streamed. A size has no such exceptions.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final, Literal

from balancer.balancing.backend import BackendState
from balancer.config.model.pools import RESPONSE_BUFFER
from balancer.protocols.http1.message import CHUNKED, RequestHead, ResponseHead
from balancer.proxy.upstream.backend_kinds import Kind, kind_of_pool
from balancer.proxy.upstream.long_responses import is_open_ended

_OPTS_OUT: Final = re.compile(rb"\r\nx-accel-buffering:[ \t]*no[ \t]*\r", re.IGNORECASE).search
_MEDIA: Final = re.compile(rb"\r\ncontent-type:[ \t]*(?:audio|video)/", re.IGNORECASE).search
# The backend must get the beginning of a resumable upload even if the client breaks off. Buffering drops trailers.
_NEEDS_STREAMING: Final = re.compile(
    rb"\r\n(?:upload-offset|upload-complete|tus-resumable|content-range|trailer):", re.IGNORECASE
).search


def response_limit(setting: int | Literal["auto"] | None) -> int:
    """Return the bytes of a response that may wait on the disk. 0 means no buffering."""
    return RESPONSE_BUFFER if setting == "auto" else setting or 0


def suits_buffer(head: ResponseHead, limit: int) -> bool:
    """An endless response would only fill the disk, and one above the limit keeps its backend anyway."""
    is_broadcast = head.length < 0 and _MEDIA(head.raw) is not None
    return head.length <= limit and not is_open_ended(head) and not is_broadcast and _OPTS_OUT(head.raw) is None


def is_collected_by_auto(head: RequestHead, backends: Iterable[BackendState]) -> bool:
    """Whether `buffer_requests: auto` collects the body of `head` for a pool with these backends."""
    kind = kind_of_pool(_kinds(backends))
    if kind <= Kind.CONCURRENT or _NEEDS_STREAMING(head.raw) is not None:
        return False
    # Chunks may be a stream that lasts for hours. But a sync worker could not serve that, and uWSGI gives its
    # application an empty body in place of chunks.
    return head.length != CHUNKED or kind is Kind.GUNICORN_SYNC or kind is Kind.SILENTLY_CLOSING


def _kinds(backends: Iterable[BackendState]) -> Iterator[Kind]:
    for backend in backends:
        yield Kind.UNKNOWN if backend.connections is None else backend.connections.kind()
