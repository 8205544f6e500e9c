"""What the backends answer. A seed and the request determine a reply."""

import re
import struct
from dataclasses import dataclass, field
from random import Random
from typing import Literal

from tests.fuzz.drafts import interim_draft, one
from tests.fuzz.grammar import Grammar
from tests.fuzz.response_model import Asked, read_responses
from tests.fuzz.versions.requests import REPLAY_LIMIT, Request, content, in_chunks, writes
from tests.fuzz.versions.site import FILES, TEXT

BEGIN_REQUEST, END_REQUEST, PARAMS, STDIN, STDOUT, STDERR = 1, 3, 4, 5, 6, 7  # the records of FastCGI

_GRAMMAR = Grammar([], [])
# `retry.when` cannot list these failures, so their retry would depend on what the worker remembers of the last seconds.
_ABOVE_599 = re.compile(rb"(?<=HTTP/1\.[0-9] )[6-9](?=[0-9]{2})")
_FRESHNESS = (
    *(b"max-age=3600",) * 3, *(b"max-age=0",) * 6, b"no-cache", b"max-age=0, must-revalidate", b"no-store", b"private",
    b"max-age=1, stale-while-revalidate=3600\r\nAge: 100", b"max-age=1\r\nAge: 100",
)  # fmt: skip
_BAD_HEADS = (
    b"HTTP/1.1 200 OK\r\nNo colon\r\n\r\n",
    b"HTTP/1.1 503 No\r\nContent-Length: x\r\n\r\n",
    b"SSH-2.0\r\n\r\n",
)
_BAD_OUTPUT = (b"", b"no fields", b"Status: 99\r\n\r\n", b"No colon\r\n\r\nx", b"Content-Length: x\r\n\r\n")


@dataclass(slots=True)
class Reply:
    """`writes` follow the whole request, or already its head if `early`. `invitation` always follows the head.

    `ending` is what the backend does after the writes.
    """

    writes: list[bytes]
    labels: list[str]
    ending: Literal["keep", "close", "reset"] = "keep"
    early: bool = False
    invitation: bytes = b""
    opens_tunnel: bool = False
    may_be_failure: bool = True
    is_silent: bool = field(init=False)

    def __post_init__(self) -> None:
        self.is_silent = not self.writes


@dataclass(slots=True)
class _Page:
    """A response without its framing."""

    status: int
    body: bytes
    lines: list[bytes] = field(default_factory=list)
    labels: list[str] = field(default_factory=list)

    def add(self, label: str, lines: bytes) -> None:
        self.labels.append(f"reply: {label}")
        self.lines.append(lines)


def make_reply(rng: Random, request: Request, pool: str, head: bytes, *, fastcgi: bool) -> Reply:
    """The reply of a backend of `pool` that has got `head`. With FastCGI, `head` has the parameters as lines."""
    route = request.route
    if route.startswith("recovery"):
        output = _record(STDOUT, b"Status: 204\r\n\r\n") + _record(END_REQUEST, bytes(8))
        return Reply([output if fastcgi else b"HTTP/1.1 204 No Content\r\n\r\n"], [], may_be_failure=False)
    if route.startswith("slow"):
        return _long_reply(rng, fastcgi=fastcgi)
    has_fallback = "fallback" in route and pool not in (route.partition("_to_")[2], "second")
    fails = 0.45 if has_fallback or abs(len(request.body or b"") - REPLAY_LIMIT) <= 1 else 0.1
    if rng.random() < fails / 2:
        ending = one(rng, ("close", "reset"))
        return Reply([], ["reply: none, the connection ends"], ending, early=rng.random() < 0.3)
    page = _page(rng, route, pool, head.lower(), fails)
    reply = _records(rng, page) if fastcgi else _http(rng, page, head)
    reply.early = rng.random() < 0.08
    reply.may_be_failure |= page.status >= 429
    return reply


def make_stream(rng: Random) -> Reply:
    """What the backend of a TCP connection sends."""
    return Reply(writes(rng, content(rng)), [], one(rng, ("keep", "close", "close", "reset")), early=True)


def _long_reply(rng: Random, *, fastcgi: bool) -> Reply:
    head, body = b"Content-Type: text/plain\r\nCache-Control: max-age=3600\r\n", TEXT
    if rng.random() < 0.5:
        head += b"Content-Length: %d\r\n" % len(body)
    elif not fastcgi:
        head, body = head + b"Transfer-Encoding: chunked\r\n", b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
    if not fastcgi:
        return Reply(writes(rng, b"HTTP/1.1 200 OK\r\n" + head + b"\r\n", body), [])
    records = [_record(STDOUT, part) for part in writes(rng, head + b"\r\n", body)]
    return Reply([*records, _record(END_REQUEST, bytes(8))], [])


def _page(rng: Random, route: str, pool: str, head: bytes, fails: float) -> _Page:
    page = _Page(
        200, content(rng, 0.06), [b"Content-Type: " + one(rng, (b"text/plain",) * 7 + (b"text/event-stream",))]
    )
    if rng.random() < fails:
        page.status = one(rng, (502, 503, 503, 429))
        page.labels.append("reply: status listed for retries")
    elif rng.random() < (0.5 if "hedged" in route or route == "pages" else 0.2):
        page.status = one(rng, (404, 404, 403, 401, 500, 201, 204, 304, 302))
    if page.status == 302:
        host = head.partition(b"\r\nhost: ")[2].partition(b"\r\n")[0] or b"a.example"
        page.add("redirect", b"Location: http://%b/new/there\r\nSet-Cookie: s=1; Path=/new" % host)
    if pool.startswith("auth"):
        _for_login_service(rng, page)
    elif route.startswith("cached"):
        _for_cache(rng, page, head, is_large=route == "cached_large" and rng.random() < 0.7)
    elif route == "logins" and rng.random() < 0.4:
        page.status = 401
        page.add("NTLM challenge", b"WWW-Authenticate: NTLM")
    elif rng.random() < (0.7 if route.startswith("internal") else 0.01):
        page.add("X-Accel-Redirect", b"X-Accel-Redirect: /private/" + one(rng, (*list(FILES)[:3], "none")).encode())
    if page.status in (204, 304):
        page.body = b""
        page.labels.append(f"reply: {page.status}")
    return page


def _for_login_service(rng: Random, page: _Page) -> None:
    page.lines.append(one(rng, (b"X-User: ann", b'X-User: bob\r\nETag: "7"', b"Set-Cookie: login=1")))
    if rng.random() < 0.15:
        page.status = one(rng, (401, 403))
    if rng.random() < 0.04:
        page.body = TEXT[: 256 * 1024 + one(rng, (0, 1, 40_000))]
        page.labels.append("forward auth: long body")
    page.labels.append("forward auth: " + ("pass" if page.status < 300 else "refusal"))


def _for_cache(rng: Random, page: _Page, head: bytes, *, is_large: bool) -> None:
    freshness = _FRESHNESS[0] if is_large else one(rng, _FRESHNESS)
    page.lines += [b"Cache-Control: " + freshness, one(rng, (b'ETag: "1"',) * 8 + (b'ETag: "2"', b"Vary: X-Variant"))]
    if freshness in (b"no-store", b"private"):
        page.labels.append("reply: not storable")
    if page.status == 200 and (b"if-none-match" in head or b"if_none_match" in head) and rng.random() < 0.7:
        page.status = 304
    elif is_large:
        page.body = TEXT[:300_000]  # other clients follow such a body while it arrives


def _http(rng: Random, page: _Page, request: bytes) -> Reply:
    method, upgrade = request.partition(b" ")[0], b"\r\nUpgrade: websocket" in request
    chance = rng.random()
    if upgrade and chance < 0.7:
        parts = [b"HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n", page.body[:50]]
        labels = []
    elif chance > 0.85:
        parts = [_ABOVE_599.sub(b"5", _GRAMMAR.response(rng, upgrade=upgrade))]
        labels = ["reply: of the fuzzer"]
    elif chance > 0.83:
        parts, labels = [one(rng, _BAD_HEADS)], ["reply: invalid head"]
    else:
        parts, labels = _framed(rng, page, bodiless=method == b"HEAD" or page.status in (204, 304)), page.labels
    reply = Reply(writes(rng, *parts), labels)
    if "reply: invalid chunk" in labels:
        labels.append("reply: invalid chunk in " + ("the first write" if len(reply.writes) == 1 else "a later write"))
    labels.append("reply: one write" if len(reply.writes) == 1 else "reply: several writes")
    ending = read_responses(b"".join(parts), Asked(method, upgrade=upgrade), ended=False).ending
    reply.may_be_failure = ending != "relayed" or "reply: of the fuzzer" in labels
    if ending == "tunnel":
        reply.writes += writes(rng, content(rng))
        reply.opens_tunnel, reply.ending = True, one(rng, ("keep", "close", "reset"))
        labels.append("reply: tunnel")
    elif ending in ("open", "waiting"):  # a part is missing, or the end of the connection is the end of the body
        reply.ending = "reset" if rng.random() < 0.2 else "close"
    if b"\r\nexpect:" in request.lower() and rng.random() < 0.8:
        reply.invitation = b"HTTP/1.1 100 Continue\r\n\r\n"
    return reply


def _framed(rng: Random, page: _Page, *, bodiless: bool) -> list[bytes]:
    """The interim responses, the head and the body, sometimes with a fault."""
    body, chance = page.body, rng.random()
    if chance < 0.55:
        page.add("length", b"Content-Length: %d" % len(body))
    elif chance < 0.92:
        page.add("chunks", b"Transfer-Encoding: chunked")
        body = in_chunks(rng, body)
        if not body.endswith((b"0\r\n\r\n", b"last\r\n\r\n")):
            page.labels.append("reply: trailers")
        elif rng.random() < 0.1 and not bodiless:
            body = one(rng, (b"", b"2\r\nok\r\n")) + one(rng, (b"x\r\n", b"1\r\nlong\r\n", b"0\r\nNo colon\r\n\r\n"))
            page.labels.append("reply: invalid chunk")
    else:
        page.labels.append("reply: until close")
    if rng.random() < 0.05:
        page.add("Connection: close", b"Connection: close")
    if bodiless:
        body = b""
    chance = rng.random()
    if chance < 0.04 and body:
        body = body[: rng.randrange(len(body))]
        page.labels.append("reply: truncated")
    elif chance > 0.96:
        body += one(rng, (b"\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nmore"))
        page.labels.append("reply: extra bytes")
    interims = []
    while rng.random() < 0.06:
        interims.append(interim_draft(rng).bytes())
        page.labels.append("reply: 1xx")
    return [*interims, b"\r\n".join((b"HTTP/1.1 %d Said" % page.status, *page.lines, b"\r\n")), body]


def _records(rng: Random, page: _Page) -> Reply:
    labels, body, chance = page.labels, page.body, rng.random()
    if page.status != 200 or rng.random() < 0.2:
        page.lines.insert(rng.randint(0, 1), b"Status: %d" % page.status + one(rng, (b"", b" Said")))
    if chance < 0.35:
        wrong = one(rng, (0, 0, 0, 5, -5)) if len(body) > 5 else 0
        page.lines.append(b"Content-Length: %d" % (len(body) + wrong))
        labels.append("FastCGI: output " + {0: "as", 5: "shorter than", -5: "longer than"}[wrong] + " announced")
    elif chance < 0.4:
        page.lines.append(one(rng, (b"Transfer-Encoding: chunked", b"Location: /there", b"Connection: close")))
    head = b"\r\n".join((*page.lines, b"\r\n"))
    if rng.random() < 0.1:
        head = head.replace(b"\r\n", b"\n")
    elif rng.random() < 0.04:
        head, body = one(rng, _BAD_OUTPUT), b""
        labels.append("FastCGI: invalid output")
    labels.append("FastCGI: long output" if len(body) > 10_000 else "FastCGI: short output")
    records = [_record(STDOUT, part, rng.randrange(8)) for part in writes(rng, head, body)]
    if rng.random() < 0.1:
        records.insert(rng.randint(0, len(records)), _record(STDERR, b"PHP Warning: something"))
        labels.append("FastCGI: stderr")
    end = _record(STDOUT, b"") + _record(END_REQUEST, bytes(8))
    chance = rng.random()
    if chance < 0.04:
        labels.append("FastCGI: no end of the request")
        return Reply(writes(rng, *records), labels, one(rng, ("close", "reset")))
    if chance < 0.08:
        end = one(rng, (_record(END_REQUEST, b"\0\0\0\0\2\0\0\0"), b"HTTP/1.1 200 OK\r\n\r\n"))
        labels.append("FastCGI: invalid end")
    is_faulty = any("invalid" in label or "shorter" in label for label in labels)
    return Reply(writes(rng, *records, end), labels, may_be_failure=is_faulty)


def _record(kind: int, data: bytes, padding: int = 0) -> bytes:
    return struct.pack(">BBHHBx", 1, kind, 1, len(data), padding) + data + bytes(padding)
