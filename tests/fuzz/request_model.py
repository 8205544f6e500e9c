"""Predicts how the balancer treats the bytes of a client, by a strict reading of RFC 9112 and by our own decisions.

A verdict states what reaches the backend and what the client gets. If a request has several errors, the balancer may
answer with the status for any of them. `may_refuse` has statuses with which the balancer may refuse a request that the
RFC allows.
"""

import re
from dataclasses import dataclass

from tests.fuzz.forwarding_model import EXTRA_METHODS, Listener, RequestHead, offers_websocket, sent_fields
from tests.fuzz.model import (
    CHUNKED,
    EMPTY_LINES,
    Body,
    Framing,
    Pairs,
    bare_lf,
    members,
    nominated,
    plain_number,
    read_body,
    read_fields,
    split_head,
    token,
    trailer_start,
    valid_host,
    with_plain_numbers,
)

FRAMING_TWINS = frozenset((b"content-length", b"transfer-encoding"))
_method = re.compile(rb"[A-Z0-9_-]{1,20}").fullmatch


@dataclass(slots=True)
class Forwarded:
    """A request that reaches the backend. `body` states whether the body is complete, incomplete or invalid."""

    method: bytes
    target: bytes
    fields: Pairs
    framing: Framing
    body: Body
    close: bool
    statuses: frozenset[int] = frozenset()  # with which a broken body is refused
    may_refuse: frozenset[int] = frozenset()


@dataclass(slots=True)
class Rejected:
    """Nothing reaches the backend. The client gets one of the statuses, and the connection ends."""

    statuses: frozenset[int]
    head: bool = False


@dataclass(slots=True)
class Answered:
    """The balancer itself answers a valid request. `close` is None if it depends on how the body arrives."""

    statuses: frozenset[int]
    close: bool | None
    head: bool
    end: int  # behind its body; -1 = no further request can follow


@dataclass(slots=True)
class Unfinished:
    """The beginning of a head. `must`: it must be refused now, with one of these statuses. `may`: it may be refused."""

    must: frozenset[int]
    may: frozenset[int]
    head: bool


type Verdict = Forwarded | Rejected | Answered | Unfinished


def read_requests(data: bytes, listener: Listener) -> list[Verdict]:
    """The verdicts on the requests in `data`, up to the last one that the balancer reads."""
    verdicts: list[Verdict] = []
    at = 0
    while True:
        skipped = 0
        while data.startswith((b"\r\n", b"\n"), at):
            at = data.index(b"\n", at) + 1
            skipped += 1
        if skipped > EMPTY_LINES:
            return [*verdicts, Rejected(frozenset((400,)))]
        if at >= len(data):
            return verdicts
        lines, end = split_head(data, at)
        if end < 0:
            return [*verdicts, _unfinished(data[at:], listener)]
        verdict = _request(data, (at, end), _read_head(lines, listener), listener)
        if isinstance(verdict, Rejected) or bare_lf(data, at, end):
            verdict = _request(data, (at, end), _read_head(_repaired(lines), listener, escapes=True), listener)
        verdicts.append(verdict)
        at = _behind(verdict)
        if at < 0:
            return verdicts


def _behind(verdict: Verdict) -> int:
    """Where the next request begins, or -1 if there is none."""
    if isinstance(verdict, Answered):
        return -1 if verdict.close else verdict.end
    if isinstance(verdict, Forwarded) and not verdict.close:
        return verdict.body.end
    return -1


def _repaired(lines: list[bytes]) -> list[bytes]:
    first, *fields = with_plain_numbers(lines)
    first = re.sub(rb" +", b" ", first).removesuffix(b" ")
    first = re.sub(rb" HTTP/1\.[2-9]\Z", b" HTTP/1.1", first)
    first = re.sub(rb"(?i) ws(s?://)", rb" http\1", first)
    expects = [line for line in fields if line.lower().startswith(b"expect:") and b"\r" not in line]
    wishes = members([line.partition(b":")[2] for line in expects])
    distinct = set(wishes) - {b""}
    if len(distinct) < min(2, len(wishes)):
        fields = [line for line in fields if line not in expects] + [b"Expect: " + wish for wish in distinct]
    url = re.match(rb"(?i)[^ ]+ http(s?)://([^/?# ]*)", first)
    hosts = [line[5:].strip(b" \t") for line in fields if line.lower().startswith(b"host:")]
    if url and hosts:
        port = rb":(443)?\Z" if url[1] else rb":(80)?\Z"
        if re.sub(port, b"", url[2].lower()) == re.sub(port, b"", hosts[0].lower()):
            first = first[: url.start(2)] + hosts[0] + first[url.end(2) :]
    return [first, *fields]


def _request(data: bytes, span: tuple[int, int], head: RequestHead, listener: Listener) -> Verdict:
    at, end = span
    faults = head.faults
    has_bare_lf = bool(bare_lf(data, at, end))
    if has_bare_lf and data[at:].partition(b"\n")[0].endswith(b"\r"):
        hides_coding = re.search(rb"(?i)(?<!\r)\ntransfer-encoding:", data[at:end])
        if listener.trusted or hides_coding:
            faults.add(400)
    if end - at > listener.head_bytes:
        faults.add(431)
    if faults and data.find(b"\n", at) - at > listener.uri_bytes:
        faults.add(414)
    if faults and b" " not in data[at : at + 21]:  # no method is that long
        faults.add(501)
    if len(head.fields.lines or split_head(data, at)[0][1:]) > listener.header_count:
        faults.add(431)
    if head.fields.lines or not faults:
        _framing(head)
        _host(head)
        _rest(head)
        if isinstance(head.framing, int) and listener.max_body is not None and head.framing > listener.max_body:
            faults.add(413)
    if faults:
        return Rejected(frozenset(faults | head.may_refuse), head.method == b"HEAD")
    return _settle(head, data, end, listener, has_bare_lf)


_line_start = re.compile(
    rb"\r?|[!#$%&'*+\-.^_`|~0-9A-Za-z]+(?: (?:[!-~]+(?: (?:H(?:T(?:T(?:P(?:/(?:\d(?:\.(?:\d\r?)?)?)?)?)?)?)?)?)?)?)?"
).fullmatch
_line = re.compile(rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+ +[^ ]+ +HTTP/\d\.\d *").fullmatch


def _unfinished(rest: bytes, listener: Listener) -> Unfinished:
    """Judge a head without its end. A line that is too long is refused before the head is complete."""
    must: set[int] = set()
    may: set[int] = set()
    if len(rest) > listener.head_bytes:
        must.add(431)
    if b" " not in rest[:21] and len(rest) > 20:  # no method is that long
        may.add(501)
    lines, _ = split_head(rest, 0)
    ended = bool(lines)
    first = lines[0] if ended else rest
    if ended and len(first) >= listener.uri_bytes + 32:  # a read may end before the LF
        may.add(414)
    if not ended:
        if len(rest) > listener.uri_bytes + 32:
            must.add(414)
        if not _line_start(rest):
            may.add(400)
    elif not _line(first):
        must.add(400)
    else:
        may |= _read_head(_repaired(lines), listener, escapes=True).faults
        if not trailer_start(rest.rpartition(b"\n")[2]):
            may.add(400)
    return Unfinished(frozenset(must), frozenset(may), rest.startswith(b"HEAD "))


def _settle(head: RequestHead, data: bytes, end: int, listener: Listener, has_bare_lf: bool) -> Verdict:
    options = members(head.fields(b"connection"))
    close = head.minor == 0 or b"close" in options or has_bare_lf
    body = read_body(data, end, head.framing)
    gone = nominated(options)
    body = body._replace(trailers=[pair for pair in body.trailers if pair[0].lower() not in gone])
    statuses: set[int] = {400} if body.state == "bad" else set()
    if listener.max_body is not None and len(body.content) > listener.max_body:
        statuses.add(413)
        body = Body("bad", body.content, [], -1)
    has_body = head.framing not in (None, 0)
    is_head = head.method == b"HEAD"
    forwards = head.fields(b"max-forwards") if head.method == b"OPTIONS" else []
    if forwards and int(forwards[0]) == 0:
        return Answered(
            frozenset({200} | statuses | head.may_refuse), None if has_body and not close else close, is_head, body.end
        )
    if _passages(head, listener) >= 2:
        return Answered(frozenset({508} | head.may_refuse), close or has_body, is_head, end)
    return Forwarded(
        head.method,
        head.target,
        sent_fields(head, options, listener),
        head.framing,
        body,
        close,
        frozenset(statuses),
        frozenset(head.may_refuse),
    )


_version = re.compile(rb"HTTP/[0-9]\.[0-9]").fullmatch
_visible = re.compile(rb"[!-~]+").fullmatch


def _read_head(head_lines: list[bytes], listener: Listener, *, escapes: bool = False) -> RequestHead:
    """Read the lines of a head, and note the errors in their syntax."""
    head = RequestHead()
    line, *lines = head_lines
    fields = read_fields(lines)
    if fields is None:
        head.faults.add(400)
    else:
        head.fields = fields
    _read_line(head, line, listener.uri_bytes, escapes)
    return head


def _read_line(head: RequestHead, line: bytes, uri_bytes: int, escapes: bool) -> None:
    parts = line.split(b" ")
    if parts[0] == b"HEAD":
        head.method = b"HEAD"  # whatever else is wrong: such an answer has no content
    if len(parts) != 3 or not token(parts[0]) or not _version(parts[2]):
        head.faults.add(400)
        return
    head.method, target, version = parts
    if version not in (b"HTTP/1.1", b"HTTP/1.0"):
        head.faults.add(505)
    head.minor = int(version[7:])
    if head.method in (b"CONNECT", b"TRACE"):
        head.faults.add(405)
    elif head.method == b"PRI" or not (_method(head.method) or head.method.decode() in EXTRA_METHODS):
        head.faults.add(501)
    if len(target) > uri_bytes:
        head.faults.add(414)
    head.target = target = _escaped(target) if escapes else target
    if not _visible(target) or not _read_target(head, target):
        head.faults.add(400)


_absolute = re.compile(rb"https?://([^/?#]*)([/?].*)?", re.IGNORECASE | re.DOTALL).fullmatch
_bad_escape = re.compile(rb"%(?![0-9A-Fa-f]{2})|%00").search


def _escaped(target: bytes) -> bytes:
    url = _absolute(target)
    written = target[: url.end(1)] if url else b""
    for octet in target[len(written) :]:
        is_raw = octet > 127 or (octet == ord("\\") and b"?" not in written)
        written += b"%%%02X" % octet if is_raw else b"%c" % octet
    return written


def _read_target(head: RequestHead, target: bytes) -> bool:
    """Read the target (RFC 9112 section 3.2). Returns False if the balancer must refuse it."""
    if b"#" in target:
        return False
    if target == b"*":
        return head.method == b"OPTIONS"
    match = _absolute(target)
    if match is not None:
        head.authority, rest = match[1], match[2] or b""
        if not rest:
            head.target = b"*" if head.method == b"OPTIONS" else b"/"
            return valid_host(head.authority)
        target = rest if rest.startswith(b"/") else b"/" + rest
        head.target = target
        if not valid_host(head.authority):
            return False
    path = target.partition(b"?")[0]
    # All routes have the same pool and no guard, so a path with several readings passes.
    return path.startswith(b"/") and b"\\" not in path and not _bad_escape(path)


def _host(head: RequestHead) -> None:
    hosts = head.fields(b"host")
    if (
        len(hosts) > 1
        or (not hosts and head.minor)
        or any(not valid_host(host) for host in hosts)
        or (hosts and head.authority is not None and hosts[0].lower() != head.authority.lower())
    ):
        head.faults.add(400)


def _framing(head: RequestHead) -> None:
    """Read the framing (RFC 9112 section 6). It is an error if two parsers could read it in different ways."""
    lengths, codings = head.fields(b"content-length"), head.fields(b"transfer-encoding")
    if any(name.key.replace(b"_", b"-") in FRAMING_TWINS and b"_" in name.name for name in head.fields.lines):
        head.faults.add(400)
    if len(lengths) > 1 or any(not plain_number(length) for length in lengths) or (lengths and codings):
        head.faults.add(400)
    elif lengths:
        head.framing = int(lengths[0])
    if not codings:
        return
    if head.minor == 0:
        head.faults.add(400)
    if len(codings) > 1 or codings[0].lower() != b"chunked":
        head.faults |= {400, 501}
    head.framing = CHUNKED
    if any(b"\t" in field.raw for field in head.fields.lines if field.key == b"transfer-encoding"):
        head.may_refuse.add(400)  # lawful white space that hardly any sender uses, and that hides codings


def _rest(head: RequestHead) -> None:
    expected = head.fields(b"expect")
    if head.minor and expected and [value.lower() for value in expected] != [b"100-continue"]:
        head.faults.add(417)
    forwards = head.fields(b"max-forwards")
    if head.method == b"OPTIONS" and (len(forwards) > 1 or any(not plain_number(value) for value in forwards)):
        head.faults.add(400)
    if offers_websocket(head) and head.framing not in (None, 0):
        head.faults.add(400)


def _passages(head: RequestHead, listener: Listener) -> int:
    """How often the request has already passed this balancer. An entry of Via is: protocol, white space, name."""
    entries = b",".join(head.fields(b"via")).split(b",")
    passages = [re.split(rb"[ \t]+", entry.strip(b" \t")) for entry in entries]
    return sum(1 for words in passages if len(words) > 1 and words[1] == listener.via)
