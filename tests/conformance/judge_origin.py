"""The verdict on what a proxy forwarded.

Our daemon must forward exactly the expected bytes. For nginx and HAProxy, only the meaning of the requests counts.
"""

import re
from typing import Protocol

from tests.conformance.model import PLACEHOLDERS, Forwarded, Partial, Upstream
from tests.conformance.origin_side import Arrived, OriginSide
from tests.support.clients.raw_messages import Message

# Fields that proxies add or change, depending on their configuration. For nginx and HAProxy, they are compared only if
# `compared` names them.
ADDED = frozenset(
    b"x-forwarded-for x-forwarded-proto x-forwarded-host x-forwarded-port forwarded via x-request-id connection"
    b" date server content-length transfer-encoding keep-alive".split()
)


class ExpectedAtOrigin(Protocol):
    """The attributes of a case that describe what must happen at the origin. See `Case`."""

    @property
    def forwarded(self) -> tuple[Forwarded | Partial, ...]:
        """The requests that must arrive."""

    @property
    def upstream(self) -> Upstream:
        """What must happen to the connection between proxy and origin."""

    @property
    def compared(self) -> frozenset[bytes]:
        """Fields that are compared for nginx and HAProxy, too, although proxies usually add or change them."""


def template(head: bytes, values: dict[bytes, bytes]) -> re.Pattern[bytes]:
    """Return a pattern for `head`, in which each placeholder matches any value of its kind."""
    text = re.escape(head)
    for name, value in values.items():
        text = text.replace(re.escape(name), re.escape(value))
    for name, pattern in PLACEHOLDERS.items():
        text = text.replace(re.escape(name), pattern)
    return re.compile(text, re.DOTALL)


def filled(head: bytes, values: dict[bytes, bytes]) -> bytes:
    """Return `head` with all values that are known. Other placeholders stay."""
    for name, value in values.items():
        head = head.replace(name, value)
    return head


class OriginVerdict:
    """Collects the problems at the origin. With `strict`, all bytes must be as expected, and otherwise only their
    meaning.
    """

    def __init__(self, expected: ExpectedAtOrigin, side: OriginSide, *, strict: bool) -> None:
        self.expected = expected
        self.side = side
        self.strict = strict
        self.problems: list[str] = []

    def _wrong(self, text: str) -> None:
        self.problems.append(text)

    def _forwarded(self) -> None:
        case, seen = self.expected, self.side
        whole = [forwarded for forwarded in case.forwarded if isinstance(forwarded, Forwarded)]
        partial = [forwarded for forwarded in case.forwarded if isinstance(forwarded, Partial)]
        arrived = list(seen.arrived)
        for expected in whole:
            if not arrived:
                self._wrong(f"not forwarded: {expected.head[:60]!r}")
                return
            self._request(expected, arrived.pop(0))
        fragments = [data for index, data in seen.fragments.items() if index not in self._tunnels(whole)]
        if partial:
            self._partial(partial[0], arrived, fragments)
            return
        for extra in arrived:
            self._wrong(f"forwarded: {short(extra.message)}")
        for data in fragments:
            self._wrong(f"stray bytes at the origin: {data[:80]!r}")
        if not case.forwarded and seen.connections and self.strict:
            self._wrong(f"{seen.connections} connections opened to the origin for nothing")

    def _tunnels(self, whole: list[Forwarded]) -> set[int]:
        tunnels = set()
        for expected, arrived in zip(whole, self.side.arrived, strict=False):
            if expected.raw:
                tunnels.add(arrived.connection)
                got = self.side.fragments.get(arrived.connection, b"")
                if got != expected.raw:
                    self._wrong(f"through the tunnel the origin got {got[:80]!r}, not {expected.raw[:80]!r}")
        return tunnels

    def _request(self, expected: Forwarded, arrived: Arrived) -> None:
        message = arrived.message
        if message.broken:
            self._wrong(f"forwarded what is not HTTP ({message.broken}): {message.head[:120]!r}")
            return
        if not message.complete:
            self._wrong(f"forwarded incompletely: {short(message)}, {len(message.body)} bytes of body")
        self._head("forwarded", expected.head, message)
        if message.body != expected.body:
            self._wrong(f"forwarded body {message.body[:60]!r}, not {expected.body[:60]!r}")
        if self.strict and message.framing != expected.framing:
            self._wrong(f"forwarded with framing {message.framing}, not {expected.framing}")
        self._trailers("forwarded", expected.trailers, message)
        if message.extensions:
            self._wrong("forwarded chunk extensions")

    def _partial(self, expected: Partial, arrived: list[Arrived], fragments: list[bytes]) -> None:
        if len(arrived) > 1:
            self._wrong(f"forwarded {len(arrived)} requests: {short(arrived[-1].message)}")
        for entry in arrived[:1]:
            message = entry.message
            if message.complete and not (expected.whole and message.body == expected.body):
                self._wrong(f"forwarded as a whole request: {short(message)} with body {message.body[:40]!r}")
                continue
            if message.broken:
                self._wrong(f"forwarded what is not HTTP ({message.broken})")
            self._head("forwarded", expected.head, message)
            if not expected.body.startswith(message.body):
                self._wrong(f"forwarded body {message.body[:60]!r}, of which only {expected.body[:60]!r} was sound")
            if not message.complete and not self.side.ended_upstream[entry.connection]:
                self._wrong("the broken request's upstream connection was left open")
        for data in fragments:
            if not self.strict or not template_prefix(expected.head, data):
                self._wrong(f"stray bytes at the origin: {data[:80]!r}")

    def _head(self, what: str, expected: bytes, message: Message) -> None:
        if self.strict:
            if template(expected, self.side.values).fullmatch(message.head) is None:
                self._wrong(f"{what} head\n    got      {message.head!r}\n    expected {expected!r}")
            return
        wanted_line, wanted = _split_head(filled(expected, self.side.values))
        if not wanted_line.startswith(b"HTTP/") and message.line != wanted_line:
            self._wrong(f"{what} {message.line[:80]!r}, not {wanted_line[:80]!r}")
        compared = self.expected.compared
        got = sorted((n.lower(), v) for n, v in message.fields if n.lower() not in ADDED or n.lower() in compared)
        want = sorted((n.lower(), v) for n, v in wanted if n.lower() not in ADDED or n.lower() in compared)
        for name, value in want:
            if b"<" not in value and (name, value) not in got:
                self._wrong(f"{what} without {name.decode()}: {value[:40].decode('latin-1')}")
        for name, value in got:
            if (name, value) not in want and not any(n == name and b"<" in v for n, v in want):
                self._wrong(f"{what} with {name.decode()}: {value[:40].decode('latin-1')}")

    def _trailers(self, what: str, expected: bytes, message: Message) -> None:
        got = message.trailers
        if got != expected and (self.strict or got.lower() != expected.lower()):
            self._wrong(f"{what} trailers {got!r}, not {expected!r}")

    def _upstream(self) -> None:
        seen, wanted = self.side, self.expected.upstream
        if wanted == "any" or not seen.arrived:
            return
        last = seen.arrived[-1].connection
        if wanted == "closed":
            if not seen.ended_upstream[last]:
                self._wrong("the upstream connection was left open")
            if seen.probe_connection == last:
                self._wrong("the upstream connection was used again")
        elif self.strict and seen.probe_connection != last:
            self._wrong("the upstream connection was not used again")


def template_prefix(head: bytes, data: bytes) -> bool:
    """Whether `data` may be the beginning of `head`. Only the part before the first placeholder is compared."""
    known = head.partition(b"<")[0]
    return known.startswith(data) or data.startswith(known)


def _split_head(head: bytes) -> tuple[bytes, list[tuple[bytes, bytes]]]:
    first, *rest = head.replace(b"<maybe-close>\r\n", b"")[:-4].split(b"\r\n")
    pairs = [line.partition(b":") for line in rest]
    return first, [(name, value.strip(b" \t")) for name, _, value in pairs]


def short(message: Message) -> str:
    """Return the first line of a message, for the description of a problem."""
    return message.line[:60].decode("latin-1") if message.line else repr(message.head[:60])
