"""The parts of a conformance case: the steps of the client, the script of the origin, and what the client and the
origin must get.

Some heads are templates, in which `<name>` stands for a value. Either this value may vary (PLACEHOLDERS), or it is not
known before the case runs (`<port>`, `<proto>`, `<client>`, `<backend>`).
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Literal, Protocol

from tests.support.origins.raw_origin import Reply

PLACEHOLDERS: dict[bytes, bytes] = {
    b"<id>": rb"[A-Za-z0-9._:/+=\-]{1,255}",
    b"<date>": rb"(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), [0-9]{2} (?:Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)"
    rb" 20[0-9]{2} [0-9]{2}:[0-9]{2}:[0-9]{2} GMT",
    # RFC 7239: one element that names the client, with its pairs in any order.
    b"<forwarded>": rb"(?:(?:for=127\.0\.0\.1|proto=https?|host=[A-Za-z0-9.\-]+|by=[^;,\r]+)(?:;|(?=\r))){2,4}",
    b"<maybe-close>\r\n": rb"(?:Connection: close\r\n)?",
}

type Framing = Literal["none", "length", "chunked", "close"]


@dataclass(frozen=True, slots=True)
class Send:
    """The client sends these bytes."""

    data: bytes


@dataclass(frozen=True, slots=True)
class AwaitClient:
    """The client waits until it has received these bytes."""

    data: bytes


@dataclass(frozen=True, slots=True)
class AwaitOrigin:
    """The client waits until the origin has received these bytes, on any connection."""

    data: bytes


@dataclass(frozen=True, slots=True)
class AwaitUpstreamEnd:
    """The client waits until the proxy has ended every upstream connection."""


@dataclass(frozen=True, slots=True)
class Finish:
    """The client sends a FIN. With TLS, it sends a close_notify first."""


@dataclass(frozen=True, slots=True)
class Reset:
    """The client resets the connection."""


type Step = Send | AwaitClient | AwaitOrigin | AwaitUpstreamEnd | Finish | Reset


@dataclass(frozen=True, slots=True)
class Forwarded:
    """A request that the origin must get completely. `head` is a template, and `raw` are the bytes that follow in a
    tunnel.
    """

    head: bytes
    body: bytes = b""
    framing: Framing = "none"
    trailers: bytes = b""
    raw: bytes = b""


@dataclass(frozen=True, slots=True)
class Partial:
    """A request with an error at its end. The origin may get its beginning or nothing, but not the complete request.

    With `whole`, the origin may also get a complete request with exactly this `body`. This is the case if the error is
    in bytes after the announced length.
    """

    head: bytes
    body: bytes = b""
    framing: Framing = "chunked"
    whole: bool = False


@dataclass(frozen=True, slots=True)
class Interim:
    """A 1xx response that the client must get. `head` is a template."""

    head: bytes


@dataclass(frozen=True, slots=True)
class Relayed:
    """A response of the origin that the client must get completely. `raw` are the bytes in a tunnel, after a 101."""

    head: bytes
    body: bytes = b""
    framing: Framing = "length"
    trailers: bytes = b""
    method: str = "GET"
    raw: bytes = b""


@dataclass(frozen=True, slots=True)
class Own:
    """The proxy's own answer, with one of these statuses. `fields` has regular expressions for the values of fields."""

    statuses: tuple[int, ...]
    fields: tuple[tuple[bytes, bytes], ...] = ()
    method: str = "GET"
    body: bytes | None = None
    close: bool | None = None  # whether the answer must contain `Connection: close`; None if both are correct


@dataclass(frozen=True, slots=True)
class Cut:
    """A response that must look incomplete to the client: the connection is reset, or ends before the message does.

    With `or_502`, a proxy that has not forwarded anything yet may also answer 502.
    """

    head: bytes
    body: bytes = b""
    framing: Framing = "chunked"
    method: str = "GET"
    or_502: bool = True


Answer = Interim | Relayed | Own | Cut
type End = Literal["kept", "closed", "broken", "stated", "any", "tunnel"]
"""The state of the client's connection at the end:

- kept: another request on this connection is answered
- closed: the connection was closed properly
- broken: the connection was reset, or ended inside a message
- stated: the connection was closed if the last answer announced this, and otherwise kept
- any: the state does not matter
- tunnel: the connection is a tunnel
"""

type Upstream = Literal["reused", "closed", "any"]


@dataclass(frozen=True, slots=True)
class Case:
    """One case.

    - `upstream`: whether the last connection to the origin must serve the next request, or must be closed
    - `splits`: whether the bytes may be sent in pieces. False for large inputs, and for cases that measure time.
    - `compared`: fields in lower case that are compared for nginx and HAProxy, too, although proxies usually add or
      change them
    """

    name: str
    rows: tuple[str, ...]
    steps: tuple[Step, ...]
    forwarded: tuple[Forwarded | Partial, ...]
    answers: tuple[Answer, ...]
    end: End
    script: tuple[Reply, ...] = ()
    upstream: Upstream = "any"
    variant: str = "plain"
    tls: bool = True
    splits: bool = True
    extra: bool = False  # whether the client sends more data than the proxy answers
    compared: frozenset[bytes] = frozenset()
    note: str = ""

    @property
    def lingers(self) -> bool:
        """Whether the proxy may continue to read after its last answer, because the client may still send a part of the
        request.

        Without TLS, the proxy must nevertheless send its FIN at once. With TLS, the connection may end later, because
        the proxy cannot close only its own side. The test then checks that no other request is answered.
        """
        return bool(self.answers) and (
            self.extra
            or isinstance(self.answers[-1], Own)
            or any(isinstance(entry, Partial) for entry in self.forwarded)
        )

    @property
    def request_bytes(self) -> int:
        """The number of bytes that the client sends."""
        return sum(len(step.data) for step in self.steps if isinstance(step, Send))

    @property
    def reply_bytes(self) -> int:
        """The number of bytes that the origin sends."""
        return sum(len(reply.data) for reply in self.script)


@dataclass(frozen=True, slots=True)
class Mode:
    """How the bytes of a case are sent: whole, byte by byte, or cut once, at an offset in the request or in the
    replies.
    """

    kind: Literal["whole", "bytes", "request", "reply"] = "whole"
    offset: int = 0
    tls: bool = False

    def __str__(self) -> str:
        where = f" cut in the {self.kind} at {self.offset}" if self.kind in ("request", "reply") else f" {self.kind}"
        return ("TLS" if self.tls else "TCP") + where

    def request_cuts(self, start: int, length: int) -> Iterable[int]:
        """Return where to cut a piece of `length` bytes that follows after the client's first `start` bytes."""
        return self._cuts("request", start, length)

    def reply_cuts(self, start: int, length: int) -> Iterable[int]:
        """Return where to cut a piece of the origin's bytes, in the same way."""
        return self._cuts("reply", start, length)

    def _cuts(self, side: str, start: int, length: int) -> Iterable[int]:
        if self.kind == "bytes":
            return range(1, length)
        if self.kind == side and start < self.offset < start + length:
            return (self.offset - start,)
        return ()


class Cuttable(Protocol):
    """The attributes of a case that `every_mode` needs."""

    @property
    def tls(self) -> bool:
        """Whether the case also runs over TLS."""

    @property
    def splits(self) -> bool:
        """Whether the bytes may be sent in pieces."""

    @property
    def request_bytes(self) -> int:
        """The number of bytes that the client sends."""

    @property
    def reply_bytes(self) -> int:
        """The number of bytes that the origin sends."""


def every_mode(case: Cuttable) -> Iterator[Mode]:
    """Yield all modes for `case`. Their number is O(bytes of the request and of the replies)."""
    for tls in (False, True) if case.tls else (False,):
        yield Mode("whole", tls=tls)
        if case.splits:
            yield Mode("bytes", tls=tls)
            for offset in range(1, case.request_bytes):
                yield Mode("request", offset, tls)
            for offset in range(1, case.reply_bytes):
                yield Mode("reply", offset, tls)
