"""Functions that build cases: requests, what the origin must get of them, and the expected answers.

In this suite, only this module knows which fields the balancer adds to a request, and in which order.
"""

import re
from collections.abc import Iterable
from typing import TypedDict, Unpack

from tests.conformance.model import (
    Answer,
    Case,
    End,
    Forwarded,
    Framing,
    Own,
    Partial,
    Relayed,
    Send,
    Step,
    Upstream,
)
from tests.support.origins.raw_origin import Reply as Reply

DATE = "Date: Sat, 21 Nov 2026 10:00:00 GMT"
REPLY = f"HTTP/1.1 200 OK\r\n{DATE}\r\nContent-Length: 2\r\n\r\nok".encode()
DEFAULT_SCRIPT = (Reply((REPLY,)),)
TWO = (Reply((REPLY,)), Reply((REPLY,)))


def lines(*items: str) -> bytes:
    """Return the items as lines, each with CRLF at its end, and an empty line after them."""
    return "".join(f"{item}\r\n" for item in (*items, "")).encode("latin-1")


def request(line: str = "GET / HTTP/1.1", *fields: str, host: str | None = "a", body: bytes = b"") -> bytes:
    """Return a request whose first field is Host."""
    return lines(line, *([f"Host: {host}"] if host is not None else []), *fields) + body


def chunked(*pieces: bytes, trailers: str = "") -> bytes:
    """Return a chunked body with one chunk for each piece."""
    body = b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in pieces)
    return body + b"0\r\n" + trailers.encode("latin-1") + b"\r\n"


def sent_on(
    line: str = "GET / HTTP/1.1",
    *fields: str,
    host: str | None = "a",
    body: bytes = b"",
    framing: Framing = "none",
    trailers: bytes = b"",
    before: Iterable[str] = (),
    xff: str = "<client>",
    xhost: str | None = None,
    proto: str = "<proto>",
    port: str | None = None,
    forwarded: str | None = None,
    via: str = "1.1 edge",
    made_id: bool = True,
    raw: bytes = b"",
) -> Forwarded:
    """Return the request that the origin must get: the request line, Host, `fields`, and then the balancer's own
    fields.

    - `before`: the balancer's lines between the framing and X-Forwarded-For
    - `host`: None if there is no Host field, or if it is among the `fields`
    - `port`: None for the port in the host, or else the default port of the scheme
    """
    shown = xhost if xhost is not None else host
    if port is None:
        behind = re.search(r":([0-9]+)$", shown or "")
        port = behind[1] if behind else {"https": "443", "http": "80"}.get(proto, "<port>")
    ours = ["Transfer-Encoding: chunked"] if framing == "chunked" else []
    ours += [*before, f"X-Forwarded-For: {xff}", f"X-Forwarded-Proto: {proto}"]
    ours += [f"X-Forwarded-Host: {shown}"] if shown else []
    ours += [f"X-Forwarded-Port: {port}"]
    ours += [f"Forwarded: {forwarded}"] if forwarded is not None else []
    ours += [f"Via: {via}"]
    ours += ["X-Request-Id: <id>"] if made_id else []
    first = [f"Host: {host}"] if host is not None else []
    return Forwarded(lines(line, *first, *fields, *ours), body, framing, trailers, raw)


def relayed(
    line: str = "HTTP/1.1 200 OK",
    *fields: str,
    body: bytes = b"ok",
    framing: Framing = "length",
    trailers: bytes = b"",
    method: str = "GET",
    raw: bytes = b"",
) -> Relayed:
    """Return the response that the client must get. Without `fields`, it has DATE and `Content-Length: 2`."""
    if not fields:
        fields = (DATE, "Content-Length: 2")
    return Relayed(lines(line, *fields), body, framing, trailers, method, raw)


OK = relayed()
OK_CLOSE = relayed("HTTP/1.1 200 OK", DATE, "Content-Length: 2", "Connection: close")


def reply(line: str = "HTTP/1.1 200 OK", *fields: str, body: bytes = b"") -> bytes:
    """Return the bytes of a response of the origin."""
    return lines(line, *fields) + body


class Options(TypedDict, total=False):
    """The optional settings of a case. `Case` describes them."""

    script: bytes | tuple[Reply, ...]
    upstream: Upstream
    variant: str
    tls: bool
    splits: bool
    extra: bool
    compared: frozenset[bytes]
    note: str


def case(
    name: str,
    rows: str,
    steps: bytes | Iterable[Step],
    forwarded: Iterable[Forwarded | Partial] | Forwarded,
    answers: Iterable[Answer] | Answer,
    end: End = "kept",
    **options: Unpack[Options],
) -> Case:
    """Return a case. `rows` has the ids of its rules, separated by spaces. Without a script, the origin answers with
    REPLY.
    """
    if isinstance(steps, bytes):
        steps = (Send(steps),)
    if isinstance(forwarded, Forwarded):
        forwarded = (forwarded,)
    if isinstance(answers, Answer):
        answers = (answers,)
    forwarded = tuple(forwarded)
    script = options.get("script", DEFAULT_SCRIPT)
    return Case(
        name=name,
        rows=tuple(rows.split()),
        steps=tuple(steps),
        forwarded=forwarded,
        answers=tuple(answers),
        end=end,
        script=(Reply((script,)),) if isinstance(script, bytes) else script,
        upstream=options.get("upstream", "reused" if end == "kept" and forwarded else "any"),
        variant=options.get("variant", "plain"),
        tls=options.get("tls", True),
        splits=options.get("splits", True),
        extra=options.get("extra", False),
        compared=options.get("compared", frozenset()),
        note=options.get("note", ""),
    )


def passes(
    name: str,
    rows: str,
    line: str = "GET / HTTP/1.1",
    *fields: str,
    kept: Iterable[str] | None = None,
    out: str | None = None,
    wanted: Forwarded | None = None,
    **options: Unpack[Options],
) -> Case:
    """Return a case in which the proxy forwards a request without a body.

    `out` is the request line that the origin must get, and `kept` are the fields. By default, both are those of the
    client.
    """
    if wanted is None:
        wanted = sent_on(out or line, *(fields if kept is None else kept))
    return case(name, rows, request(line, *fields), wanted, OK, **options)


def refused(name: str, rows: str, steps: bytes | Iterable[Step], *statuses: int, **options: Unpack[Options]) -> Case:
    """Return a case in which the proxy refuses a request: it answers with one of the `statuses` (by default 400),
    closes the connection, and forwards nothing.
    """
    return case(name, rows, steps, (), Own(statuses or (400,), close=True), "closed", **options)


def bad_body(name: str, rows: str, body: bytes, *, valid: bytes = b"", **options: Unpack[Options]) -> Case:
    """Return a case with a chunked POST whose body is invalid. The proxy answers 400 and closes the connection, and the
    origin never gets the end of the body.

    `valid` is the payload before the error. The origin may get it, a part of it, or nothing.
    """
    head = request("POST /in HTTP/1.1", "Transfer-Encoding: chunked")
    partial = Partial(sent_on("POST /in HTTP/1.1", framing="chunked").head, valid)
    return case(name, rows, head + body, (partial,), Own((400,), close=True), "closed", **options)


def proxy_status(error: str) -> tuple[tuple[bytes, bytes], ...]:
    """Return the Proxy-Status field of the balancer's own answer: any name for the balancer, and then `error` (RFC
    9209).
    """
    return ((b"proxy-status", rb"[A-Za-z][A-Za-z0-9_.\-]*; ?error=" + error.encode() + rb"(?:;.*)?"),)


BAD_GATEWAY = Own((502,), proxy_status("http_protocol_error"))


def bad_gateway(
    name: str,
    rows: str,
    response: bytes | tuple[Reply, ...],
    answer: Answer | tuple[Answer, ...] = BAD_GATEWAY,
    **options: Unpack[Options],
) -> Case:
    """Return a case in which the origin sends a response that the proxy cannot forward. The proxy answers 502, and does
    not use this connection to the origin again.
    """
    options.setdefault("upstream", "closed")
    options["script"] = response
    return case(name, rows, request(), sent_on(), answer, "stated", **options)
