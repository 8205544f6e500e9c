"""Decides which uploads and responses are buffered. No I/O.

Invariant: `auto` leaves alone each upload that its client marks as a stream. A size has no such exception.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final, Literal

from balancer.balancing.backend import BackendState
from balancer.config.model.pools import RESPONSE_BUFFER
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.proxy.upstream.backend_kinds import Kind, kind_of_pool
from balancer.proxy.upstream.long_responses import is_open_ended

_OPTS_OUT: Final = re.compile(rb"\r\nx-accel-buffering:[ \t]*no[ \t]*\r", re.IGNORECASE).search
_MEDIA: Final = re.compile(rb"\r\ncontent-type:[ \t]*(?:audio|video)/", re.IGNORECASE).search
# The backend must get the beginning of a resumable upload even if the client breaks off. For `Incremental`, see
# draft-ietf-httpbis-incremental.
_MARKS_STREAM: Final = re.compile(
    rb"\r\n(?:(?:upload-offset|upload-complete|tus-resumable|content-range):|incremental:[ \t]*\?1[ \t;\r])",
    re.IGNORECASE,
).search


def response_limit(setting: int | Literal["auto"] | None) -> int:
    """Return the bytes of a response that may wait on the disk. 0 means no buffering."""
    return RESPONSE_BUFFER if setting == "auto" else setting or 0


def suits_buffer(head: ResponseHead, limit: int) -> bool:
    """An endless response would only fill the disk, and one above the limit keeps its backend anyway."""
    is_broadcast = head.length < 0 and _MEDIA(head.raw) is not None
    return head.length <= limit and not is_open_ended(head) and not is_broadcast and _OPTS_OUT(head.raw) is None


def is_marked_as_stream(head: RequestHead) -> bool:
    return _MARKS_STREAM(head.raw) is not None


def has_few_workers(backends: Iterable[BackendState]) -> bool:
    """Whether a slow upload would occupy one of the few workers of these backends."""
    return kind_of_pool(_kinds(backends)) >= Kind.CLOSING


def _kinds(backends: Iterable[BackendState]) -> Iterator[Kind]:
    for backend in backends:
        yield Kind.UNKNOWN if backend.connections is None else backend.connections.kind()
