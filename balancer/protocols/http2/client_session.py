"""The client's side of an HTTP/2 connection, without I/O: requests become bytes, and received bytes become events.

`ClientSession` is a C extension (`_client.c`) over libnghttp2. Heads have the form of HTTP/1.1, as in `session`.

    session.request(method, scheme, target, lines, content, last, trailers)
                                opens a stream, and returns its number, 0 if there is none, or -1 if the head is above
                                `head_limit`. `lines` have a CRLF before each field line, and one at the end. Host
                                becomes `:authority`.
    session.send(stream, content, last, trailers)
                                sends more of a request, and returns `queued`
    session.queued(stream)      returns how many bytes of the request wait
    session.refill(stream, window)
                                raises the backend's credit on this stream to `window`, if at least half of the first
                                window is missing, and returns the credit. The connection has its credit back at once,
                                so one stream cannot stall others.
    session.reset(stream, code) ends a stream, and returns whether it was open. Call it for every stream whose request
                                or response is incomplete. Only the next call of `events` may still report the stream.
    session.probe()             sends empty SETTINGS, which the backend must acknowledge. Unlike a PING, this is no
                                offence to servers of gRPC (`too_many_pings` in their proposal A8).
    session.feed(data)          reads received bytes
    session.pull(most)          returns bytes for the backend, not much more than `most`
    session.events()            returns what `feed` and `pull` have found since the last call
    session.end()               sends a GOAWAY
    session.ready               whether the backend has sent its settings, with `max_streams` and `head_limit`
    session.credit              how many bytes of bodies the backend allows on the connection
    session.sent                the last stream whose head `pull` has returned. A head waits while `max_streams` are
                                open.
    session.goaway              the code of the backend's GOAWAY, or -1
    session.pending             whether `pull` has something
    session.over                whether the connection can be closed
    session.fault               once it is `over`, the code of the backend's error that has ended it, or 0

An event is (stream, head, content, trailers, state), with b"" for the parts that it lacks. A stream has at most one
event per call, after one for each interim response. A head without Content-Length has `transfer-encoding: chunked` if
its status allows a body. The state is one of the constants below, or the code with which the backend has reset the
stream. A stream above the last one of a GOAWAY has REFUSED_STREAM. No event follows a state other than OPEN.
"""

from typing import TYPE_CHECKING, Final

from balancer.protocols.http1.response import HEAD_BYTES
from balancer.protocols.http2 import session

OPEN: Final = -1
COMPLETE: Final = -2
MALFORMED: Final = -3
TOO_LARGE: Final = -4  # the head or the trailers

# Bytes of a response that can be on their way at first. They wait in our memory if the client stops reading. At a round
# trip of 1 ms, this allows 250 MB/s for each stream.
STREAM_WINDOW: Final = 256 * 1024
CONNECTION_WINDOW: Final = 2**30  # only the windows of streams limit a backend
UNANNOUNCED: Final = 2**32 - 1  # `head_limit` of a backend that names none

if TYPE_CHECKING:
    from balancer.protocols.http2._client import ClientSession as ClientSession
else:
    ClientSession = None


def new_session() -> ClientSession:
    """Call this only if MISSING is empty."""
    return ClientSession(STREAM_WINDOW, CONNECTION_WINDOW, HEAD_BYTES)


def error_name(code: int) -> str:
    return session.ERRORS[code] if 0 <= code < len(session.ERRORS) else f"error {code}"


def _load() -> str:
    global ClientSession
    if session.MISSING:
        return session.MISSING
    try:
        from balancer.protocols.http2 import _client as compiled
    except ImportError:
        return session.not_built("_client")
    compiled.load(session.LIBRARY)
    ClientSession = compiled.ClientSession  # type: ignore[misc]
    return ""


MISSING: Final = _load()  # why HTTP/2 to backends is not available, and what helps; empty if it is available
