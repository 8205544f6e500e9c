"""Why a UDP datagram is dropped: the values of the label `reason` of `balancer_udp_dropped_total`."""

from enum import StrEnum


class Drop(StrEnum):
    DENIED = "denied"  # by `allow`, `deny` or `balancer block`
    RATE_LIMIT = "rate_limit"  # the client begins too many sessions
    SESSIONS_FULL = "sessions_full"  # `max_sessions` is reached, and no session can be evicted
    NO_SOCKET = "no_socket"  # the machine has no descriptor or local port for another session
    NO_BACKEND = "no_backend"  # all backends are out, or at their `max_connections`
    BACKEND_REFUSED = "backend_refused"  # and no other backend got the datagram
    TOO_LARGE = "too_large"  # for the other IP version, or with the header of the PROXY protocol
    NO_ROUTE = "no_route"  # the routes or the firewall of this machine keep it from the backend
    SEND_FAILED = "send_failed"  # the kernel's send buffer is full, or it has no way to the client
    RECEIVE_BUFFER_FULL = "receive_buffer_full"  # the kernel dropped it, because the worker read too slowly
