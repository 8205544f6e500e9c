"""The limit for the part of a request that is kept for a retry. Only the content of the body counts."""

from typing import TYPE_CHECKING, Final

from balancer.protocols.http1.message import CHUNKED

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange

REPLAY_BYTES: Final = 64 * 1024  # Pingora and Linkerd have the same limit


def is_too_large(payload: bytes, exchange: "Exchange") -> bool:
    """`payload` is the head and the body so far. Callers save the call if it has at most REPLAY_BYTES."""
    if len(payload) - payload.find(b"\r\n\r\n") - 4 <= REPLAY_BYTES:
        return False
    return exchange.head.length != CHUNKED or exchange.chunked_bytes > REPLAY_BYTES
