"""The server's side of an HTTP/2 connection, without I/O: received bytes become events, and responses become bytes.

`Session` is a C extension (`_session.c`) over libnghttp2, which reads and writes frames and compresses heads. A session
has heads only in the form of HTTP/1.1. So parsing, routing, header changes and limits are the same code for both
protocols.

    session = Session(streams, stream_credit, connection_credit, head_bytes, header_count, lenient=False)
                                If `lenient`, heads and lengths are not checked, and fields can contain any bytes. Such
                                requests must never be forwarded.
    session.limit_heads(head_bytes, header_count)
                                changes the limits for heads
    session.feed(data)          returns events, or raises ConnectionError with the code of the error
    session.behind              whether `feed` kept some frames for later, because there were too many. Call `feed`
                                again in the next turn of the event loop, with b"" or with new data.
    session.take(stream)        returns the content that arrived, and whether the request is complete. The client may
                                then send as many bytes again. It gets more credit if no content has to wait.
    session.has_body(stream)    returns whether the request has content or trailer fields, or None if that is not known
                                yet. After None, a DATA event follows.
    session.trailers(stream)    returns the trailer fields after the end of the request
    session.respond(stream, head, content, last, trailers, cuts)
                                sends the head of a response, and content. `head` may itself end with content. With a
                                status 1xx, only the head is sent. `cuts` may be missing. See `ResponseHead.cuts`.
    session.send(stream, content, last, trailers)
                                sends more content. Both functions return how many bytes wait, or -1 if the stream is
                                closed.
    session.queued(stream)      returns how many bytes of a response wait
    session.credit(stream)      returns how many bytes of a response the client allows now. For `stream` 0, this is
                                the credit of a new stream.
    session.reset(stream, code) ends a stream at once
    session.break_off(stream)   sends what waits of an incomplete response, and then a reset with INTERNAL_ERROR
    session.pull(most)          returns bytes for the client, not much more than `most`
    session.hold_ends(hold)     if `hold` is true, holds back the end of each response that is not complete yet. Its
                                content is still sent.
    session.holds               whether `hold_ends` is delaying the end of a response whose content was sent
    session.ping()              sends a PING, ahead of waiting content; `session.pinging` is true until its answer
    session.announce_end()      lets responses end again, and then asks the client to open no more streams here (first
                                step of GOAWAY)
    session.end(code, last)     accepts no more streams (second step of GOAWAY). `last` is the last stream that is
                                served. Without it, all streams that have arrived are served.
    session.over                whether the connection can be closed
    session.last                the last stream that `feed` returned, which GOAWAY names after an error
    session.fault               the error code if an error of the client ends the connection, or 0
    session.pending             whether there is anything to send, a late event, an unread response, or the end of
                                the connection
    session.late                events that happened outside of `feed`, or None. `take_late()` returns and removes them.
    session.unsent              the bytes of all responses that wait, for example because the client reads slowly
    session.discarded           the bytes of uploads that arrived after the end of their responses
    session.completed           the number of responses that the client has taken completely
    session.unread              the bytes of waiting responses in all sessions of this process. A part of a response
                                counts until all of it was pulled.
    session.stalled()           returns the streams whose client took no data since the last call, although data was
                                ready
    session.waiting()           returns a tuple for each stream with waiting content: whether the client gives credit,
                                when it last took content (a number that grows), and the number of the stream
    session.in_head             whether the client has begun a head, and not completed it
    session.heads               the number of heads that the client has begun, including trailers
    session.idle                frames without content, and fields over a limit, since the last call of `counts`
    session.counts()            returns `idle` and other numbers (see `misuse.Counts`), which then begin at 0 again
    Session.compact_idle(age, most)
                                shrinks the memory of up to `most` sessions that were not used since the last `age`
                                calls began. Their next use restores it. Returns whether to call it again, because
                                there still are sessions.

An event is a kind, the number of a stream, and a value:

    REQUEST     the head of a request. If content follows, the head has a Content-Length or Transfer-Encoding: chunked.
    TOO_LARGE   the head of a request that is over a limit. The value has only the request line and the host.
    MALFORMED   the session resets the stream, because the request is malformed. For a new request, the value is a text
                like that of TOO_LARGE, and then the name of the wrong field if it is known. If the head was valid, the
                value is empty.
    DATA        there is something to take: content, or the end of the request. No more DATA follows until `take`.
    CLOSED      the stream was closed before all content of its response was sent. The value is the error code.
"""

import struct
from typing import TYPE_CHECKING, Final

REQUEST: Final = 0
TOO_LARGE: Final = 1
MALFORMED: Final = 2
DATA: Final = 3
CLOSED: Final = 4

# Error codes (RFC 9113 section 7).
NO_ERROR: Final = 0
PROTOCOL_ERROR: Final = 1
INTERNAL_ERROR: Final = 2
REFUSED_STREAM: Final = 7
CANCEL: Final = 8
ENHANCE_YOUR_CALM: Final = 11
HTTP_1_1_REQUIRED: Final = 13

ERRORS: Final = (
    *("NO_ERROR", "PROTOCOL_ERROR", "INTERNAL_ERROR", "FLOW_CONTROL_ERROR", "SETTINGS_TIMEOUT", "STREAM_CLOSED"),
    *("FRAME_SIZE_ERROR", "REFUSED_STREAM", "CANCEL", "COMPRESSION_ERROR", "CONNECT_ERROR", "ENHANCE_YOUR_CALM"),
    *("INADEQUATE_SECURITY", "HTTP_1_1_REQUIRED"),
)
# The first bytes of each client (RFC 9113 section 3.4).
PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
# Bytes that a client may send on a stream before a backend takes them. An upload gets more credit as long as its
# backend reads all data immediately (`_upload_credit.h`).
STREAM_CREDIT: Final = 256 * 1024
# The limit for uploaded bytes that no backend has read yet, over all streams of a connection. This limit applies only
# while the uploads of all clients together use much memory (`UPLOADS` in the extension). If it always applied, one slow
# backend could stop all uploads of a connection.
CONNECTION_CREDIT: Final = 1024 * 1024
# `compact_idle` runs at this interval in seconds. It compacts the sessions that were idle for 5 s. It waits so long
# because restoring a session costs page faults, and clients send their requests in bursts.
COMPACT_EVERY: Final = 0.1
_IDLE_INTERVALS: Final = 50
_COMPACTED_AT_ONCE: Final = 100  # sessions; they take about 1 ms


def compact_idle() -> bool:
    """Shrink the memory of idle sessions. Return whether any session is left."""
    return Session.compact_idle(_IDLE_INTERVALS, _COMPACTED_AT_ONCE)


def goaway(last: int, code: int) -> bytes:
    """Return a GOAWAY frame (RFC 9113 section 6.8). After an error, a session does not write this frame itself."""
    return struct.pack(">I5xII", 8 << 8 | 7, last, code)


def without_body(head: bytes) -> bytes:
    """Return a request head that announces chunks as the session would have written it if no body followed."""
    expects_body = head.startswith((b"POST ", b"PUT ", b"PATCH "))
    return head.removesuffix(b"transfer-encoding: chunked\r\n\r\n") + b"content-length: 0\r\n" * expects_body + b"\r\n"


_LIBRARIES: Final = (
    "libnghttp2.so.14",  # the library of the system, which gets security updates
    __file__.rpartition("/")[0] + "/libnghttp2.so.14",  # the library in the installed wheel
    "libnghttp2.14.dylib",
)

VERSION: str = ""
"""The version of libnghttp2, or "" if it is missing. Old versions have these weaknesses:

- Before 1.48, they order responses by the priorities of RFC 7540, which browsers no longer send.
- 1.49 refuses white space around the values of fields, which the session removes with all other versions.
- Without the correction of CVE-2024-28182, they do not limit the CONTINUATION frames of a request that they refused.
  This correction is in 1.61, and in the updates of distributions.

All other limits are ours, in the extension and in `misuse.py`, and do not depend on the version.
"""

LIBRARY: str = ""  # the file or name under which it was found
MISSING: str = ""  # why HTTP/2 is not available, and what helps; empty if it is available

if TYPE_CHECKING:
    from balancer.protocols.http2._session import Session as Session
else:
    Session = None


def not_built(extension: str) -> str:
    return (
        f"the extension {__package__}.{extension} was not built; install a C compiler and the headers of Python, and "
        "then install the balancer again"
    )


def _load() -> str:
    """Load the extension and the library. Return the reason if one is missing."""
    global Session, LIBRARY, VERSION
    try:
        from balancer.protocols.http2 import _session as compiled
    except ImportError:
        return not_built("_session")
    for name in _LIBRARIES:
        try:
            VERSION = compiled.load(name)
        except OSError:
            continue
        LIBRARY = name
        Session = compiled.Session  # type: ignore[misc]
        return ""
    return "libnghttp2.so.14 was not found; install the package libnghttp2-14 (Debian, Ubuntu) or libnghttp2 (Fedora)"


MISSING = _load()
