"""What the clients send. A seed and a number determine each session.

A session is a few rounds. The requests of a round run at the same time: as streams of one HTTP/2 connection, or each on
an HTTP/1 connection of its own. Later rounds use the same connections, and find what earlier ones left in the cache.
"""

import re
from dataclasses import dataclass, field
from random import Random

from tests.fuzz.drafts import chunks, one, request_draft
from tests.fuzz.grammar import pieces
from tests.fuzz.versions.site import FILES, LISTENERS, ROUTES, TEXT
from tests.fuzz.vocabulary import CONTENTS, TRAILERS

PIECE = 30_000  # the kernel may divide a longer write
REPLAY_LIMIT = 64 * 1024
COOKIE = b"Cookie: (the last one that the balancer has set)"

_COSTLY = ("cached_hedged", "cached_large")
_SLOW = [name for name in ROUTES if name.startswith("slow")]
_ROUTES = [name for name in ROUTES if name not in _SLOW]
_ROUTES += [name for name in _ROUTES if name.startswith(("cached", "asked", "files_php")) and name not in _COSTLY]
_ROUTES += ["plain", "plain", "cached", "cached", "cached", "retried"]
_needs_more = re.compile("files|internal|cached|compressed|proxied").search
_FRAMING = (b"content-length", b"transfer-encoding")
_TRACES = (b"traceparent: 00-%b-%b-01", b"Traceparent: 00-%b-%b-00", b"traceparent: 00-%b-%b-01\r\ntracestate: a=b")
_SELECTING = (
    b"Range: bytes=0-3", b"Range: bytes=-5", b"Range: bytes=9-", b"Range: bytes=0-1,5-9", b"Range: bytes=9999999-",
    b'Range: bytes=2-66000\r\nIf-Range: "1"', b'If-None-Match: "1"', b"If-None-Match: *", b'If-Match: "2"',
    b"If-Modified-Since: Sat, 21 Nov 2026 10:00:00 GMT", b"Cache-Control: no-cache", b"X-Variant: 1",
)  # fmt: skip


@dataclass(slots=True)
class Request:
    """`body` is None without a body. `leaves_after` is the number of the player's steps after which the client leaves.

    `seed` decides in which pieces the request is sent.
    """

    case: int
    route: str
    method: bytes
    target: bytes
    version: bytes
    seed: int
    lines: list[bytes] = field(default_factory=list)
    body: bytes | None = None
    chunked: bool = False
    trailers: list[bytes] = field(default_factory=list)
    leaves_after: int = -1
    labels: list[str] = field(default_factory=list)

    def add(self, label: str, lines: bytes) -> None:
        self.labels.append(label)
        self.lines += lines.split(b"\r\n")

    @property
    def needs_only_the_loop(self) -> bool:
        """Threads read files, compress, store long bodies and connect for the PROXY protocol. The supervisor has the
        cache.
        """
        return not _needs_more(self.route) and len(self.body or b"") < REPLAY_LIMIT

    @property
    def may_invalidate(self) -> bool:
        return self.route.startswith("cached") and self.method not in (b"GET", b"HEAD")

    @property
    def is_slow(self) -> bool:
        """The client and the backend read only when nobody can write any more."""
        return self.route.startswith("slow")

    @property
    def is_hedged(self) -> bool:
        """Such a request is sent in one piece and alone, because a timer starts with it."""
        return self.route.startswith(("hedged", "cached_hedged"))


@dataclass(frozen=True, slots=True)
class Session:
    """The requests of one client address."""

    listener: str
    rounds: list[list[Request]]


def make_session(seed: int, number: int, repetition: int = 0) -> Session:
    """Each `repetition` has other URLs, so that it finds nothing in the cache."""
    rng = Random((seed << 64) + number)
    if rng.random() < 0.08:
        listener = one(rng, LISTENERS[2:])
        request = Request(0, listener, b"", b"", b"TCP", rng.getrandbits(32), body=content(rng))
        request.labels += ["requests", "client: TCP", f"route: {listener}"]
        return Session(listener, [[request]])
    version = one(rng, (b"HTTP/1.1",) * 6 + (b"HTTP/2",) * 3 + (b"HTTP/1.0",))
    if rng.random() < 0.02:
        return _slow_session(rng, b"%d-%d" % (number, repetition), version)
    routes = [one(rng, _ROUTES) for _ in range(one(rng, (1, 1, 2, 4)))]
    rounds: list[list[Request]] = []
    case = 0
    for _ in range(rng.randint(2, 10)):
        route = one(rng, routes)
        size = 1 if "hedged" in route else one(rng, (1, 1, 1, 1, 1, 2, 3))
        size = 3 if route == "cached_large" and not rounds else size
        folder = b"/%b/%d-%d" % (route.encode(), number, repetition)
        rounds.append([_request(rng, case + at, route, folder, version) for at in range(size)])
        case += size
        for request in rounds[-1]:
            if size > 1 and request.may_invalidate:  # the player must see the head, which compression can hold back
                request.lines = [line for line in request.lines if not line.startswith(b"Accept-Encoding")]
    return Session("trusted" if rng.random() < 0.2 else "plain", rounds)


def _slow_session(rng: Random, name: bytes, version: bytes) -> Session:
    """Long bodies for clients and backends that begin to read late. Nothing else goes wrong."""
    route, rounds = one(rng, _SLOW), []
    for case in range(2):
        lines = [b"Host: a.example", b"X-Case: %d" % case, b"Accept-Encoding: gzip"]
        request = Request(case, route, b"GET", b"/%b/%b" % (route.encode(), name), version, rng.getrandbits(32), lines)
        request.labels += ["requests", f"client: {version.decode()}", f"route: {route}"]
        if rng.random() < 0.5:
            request.method, request.body = b"PUT", TEXT
            request.chunked = version != b"HTTP/1.0" and rng.random() < 0.5
        rounds.append([request])
    return Session("plain", rounds)


def content(rng: Random, long: float = 0.12) -> bytes:
    """A body. The share `long` is near the limit for retries, or over it."""
    chance = rng.random()
    if chance > long:
        return one(rng, CONTENTS) if chance < 0.7 else TEXT[: rng.randint(1, 3000)]
    size = one(rng, (REPLAY_LIMIT - 1, REPLAY_LIMIT, REPLAY_LIMIT + 1, rng.randint(10_000, 150_000)))
    start = rng.randrange(1000)
    return TEXT[start : start + size]


def in_chunks(rng: Random, body: bytes, *, valid: bool = False) -> bytes:
    """`body` in chunks. Unless `valid`, the last ones can have extensions and trailers, which can be invalid."""
    out = []
    while len(body) > (0 if valid else 200):
        size = rng.randint(1, min(len(body), 40_000))
        out.append(b"%x\r\n%b\r\n" % (size, body[:size]))
        body = body[size:]
    return b"".join(out) + (b"0\r\n\r\n" if valid else chunks(rng, body))


def writes(rng: Random, *parts: bytes) -> list[bytes]:
    """The writes for a message. A write often ends where one of the `parts` ends."""
    cut = [part for part in parts if part] if rng.random() < 0.3 else pieces(rng, b"".join(parts))
    if len(cut) > 30:
        cut[30:] = [b"".join(cut[30:])]
    return [part[at : at + PIECE] for part in cut for at in range(0, len(part), PIECE)]


def _request(rng: Random, case: int, route: str, folder: bytes, version: bytes) -> Request:
    request = Request(case, route, b"GET", folder + one(rng, (b"/x", b"/x", b"/x", b"/a.php/b?c=%41")), version, 0)
    request.seed = rng.getrandbits(32)
    request.labels += ["requests", f"client: {version.decode()}", f"route: {route}"]
    if version != b"HTTP/1.0" or rng.random() < 0.7:
        request.lines.append(b"Host: a.example")
    request.lines.append(b"X-Case: %d" % case)
    if version == b"HTTP/1.0" and rng.random() < 0.7:
        request.lines.append(b"Connection: keep-alive")
    reads = route.startswith(("cached", "hedged")) or route in ("files", "files_compressed")
    if rng.random() < 0.12 and route != "cached_hedged":  # a request for a part can cause two races
        request.method = b"HEAD"
        request.labels.append("request: HEAD")
    elif not request.is_hedged and rng.random() < (0.05 if reads else 0.5):
        _add_body(rng, request)
    _add_usual_fields(rng, request)
    _add_fields_of_route(rng, request)
    if request.is_hedged:
        return request
    if rng.random() < 0.2 and not route.startswith("cached"):
        _add_odd_fields(rng, request)
    if request.method == b"GET" and request.body is None and version == b"HTTP/1.1" and rng.random() < 0.08:
        request.add("request: WebSocket", b"Connection: Upgrade\r\nUpgrade: websocket")
    if rng.random() < 0.02:
        request.leaves_after = rng.randint(1, 4)
    return request


def _add_body(rng: Random, request: Request) -> None:
    request.method = one(rng, (b"POST", b"POST", b"PUT", b"PUT", b"PUT", b"DELETE", b"GET"))
    request.body = body = content(rng)
    request.chunked = request.version != b"HTTP/1.0" and rng.random() < 0.45
    request.labels.append("request: chunks" if request.chunked else "request: length")
    if abs(len(body) - REPLAY_LIMIT) <= 1:
        request.labels.append(f"request: body of 64 KiB {len(body) - REPLAY_LIMIT:+d}")
    if request.chunked and rng.random() < 0.3:
        request.trailers = [one(rng, TRAILERS) for _ in range(rng.randint(1, 2))]
        request.labels.append("request: trailers")
    if rng.random() < 0.15:
        request.add("request: Expect", b"Expect: 100-continue")


def _add_usual_fields(rng: Random, request: Request) -> None:
    if rng.random() < 0.3:
        request.add("request: TE", b"TE: trailers")
    if rng.random() < 0.1:
        request.add("request: traceparent", one(rng, _TRACES) % (b"a" * 32, b"c" * 16))
    if rng.random() < 0.1:
        request.lines.append(one(rng, (b"Accept: text/html", b"Accept: application/json", b"Cookie: a=1; b=2")))


def _add_fields_of_route(rng: Random, request: Request) -> None:
    route = request.route
    if route.startswith("files"):
        names = (*FILES, "", "none", "a.php/more?x=1", *(("a.php", "index.php", "") * 3 if "php" in route else ()))
        request.target = f"/{route}/{one(rng, names)}".encode()
        if request.target.endswith(b"large.bin") and rng.random() < 0.7:
            request.add("request: range or condition", b"Range: bytes=100000-170000")
    if route.startswith(("files", "cached", "internal")) and route != "cached_hedged" and rng.random() < 0.25:
        request.add("request: range or condition", one(rng, _SELECTING))
    if ("compressed" in route or route == "internal_scripts") and rng.random() < 0.8:
        request.lines.append(b"Accept-Encoding: " + one(rng, (b"gzip", b"gzip", b"br", b"zstd")))
    if route.startswith("dav") and rng.random() < 0.7:
        request.method = one(rng, (b"COPY", b"MOVE"))
        origin = one(rng, (b"http://a.example", b"http://a.example", b"", b"http://other.example"))
        path = one(rng, (b"/%b/to" % route.encode(),) * 4 + (b"/plain/to",))
        request.add("request: Destination", b"Destination: " + origin + path)
    if route in ("logins", "asked") and rng.random() < (0.4 if route == "logins" else 0.1):
        request.add("request: NTLM", b"Authorization: " + one(rng, (b"NTLM TlRMTVNTUAAB", b"Negotiate TlRMTVNTUAAB")))
    if route in ("retried", "repeated") or request.is_hedged:
        request.lines.append(b"X-Key: %d" % rng.randrange(10))
    if route == "sticky" and rng.random() < 0.7:
        request.lines.append(COOKIE)


def _add_odd_fields(rng: Random, request: Request) -> None:
    """Add the fields of a request of the fuzzer, which may contradict each other."""
    request.labels.append("request: odd fields")
    request.lines += [line for line in request_draft(rng).lines if not line.lower().startswith((b"host", *_FRAMING))]
    if request.version != b"HTTP/2" and rng.random() < 0.1:
        request.target = b"http://a.example" + request.target
