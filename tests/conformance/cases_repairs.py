"""Sloppy messages with only one meaning. The next hop gets them in their valid form."""

from tests.conformance.build import DATE, OK, OK_CLOSE, case, chunked, passes, relayed, reply, request, sent_on
from tests.conformance.model import Case, Relayed, Upstream

_LF = "4.1/9112-2.2-bare-lf"
_VERSION = "4.1/9112-2.3-version"
_TARGET = "4.1/9112-3-whitespace-in-target"
_SIZE = "4.1/9112-7.1-chunk-size"
_ZEROS = "4.3/cl-leading-zero"
_REPEATED = "4.1/9112-6.3-repeated-cl"
_CHUNKED = "Transfer-Encoding: chunked"
_POST = "POST /in HTTP/1.1"
_LINE = "HTTP/1.1 200 OK"
_IN_CHUNKS = relayed(_LINE, DATE, _CHUNKED, framing="chunked")
_PADDINGS = {"space-behind": b" ", "tab": b"\t"}


def _line_ends() -> list[Case]:
    heads = {
        "request-line": b"GET / HTTP/1.1\nHost: a\r\nX: y\r\n\r\n",
        "field": b"GET / HTTP/1.1\r\nHost: a\nX: y\r\n\r\n",
        "last-field": b"GET / HTTP/1.1\r\nHost: a\r\nX: y\n\r\n",
        "empty-line": b"GET / HTTP/1.1\r\nHost: a\r\nX: y\r\n\n",
        "everywhere": b"GET / HTTP/1.1\nHost: a\nX: y\n\n",
        "smuggles-a-request": b"GET / HTTP/1.1\r\nHost: a\r\nX: y\n\nGET /second HTTP/1.1\r\nHost: a\r\n\r\n",
    }
    wanted = sent_on("GET / HTTP/1.1", "X: y")
    return [
        case("empty-line-lf", f"4.1/9112-2.2-leading-empty-lines {_LF}", b"\n" + request(), sent_on(), OK),
        *(case(f"bare-lf-{name}", _LF, head, wanted, OK_CLOSE, "closed") for name, head in heads.items()),
    ]


def _request_lines() -> list[Case]:
    lines = {
        "version-1.2": (_VERSION, "GET / HTTP/1.2", "/"),
        "version-space-behind": (_VERSION, "GET / HTTP/1.1 ", "/"),
        "target-double-space": ("4.3/line-oddities", "GET  / HTTP/1.1", "/"),
        "target-double-space-version": ("4.3/line-oddities", "GET /  HTTP/1.1", "/"),
        "target-latin-1": (_TARGET, "GET /a\xe9b HTTP/1.1", "/a%E9b"),
        "target-utf-8": (_TARGET, "GET /?\xc3\xa9 HTTP/1.1", "/?%C3%A9"),
        "target-nbsp": (_TARGET, "GET /a\xa0b HTTP/1.1", "/a%A0b"),
        "path-backslash": ("4.4/path-confusion", "GET /a\\b?c\\d HTTP/1.1", "/a%5Cb?c\\d"),
        "absolute-default-port": ("4.1/9112-3.2.2-absolute-form", "GET http://a:80/b HTTP/1.1", "/b"),
    }
    return [passes(name, row, line, out=f"GET {target} HTTP/1.1") for name, (row, line, target) in lines.items()]


def _request_bodies() -> list[Case]:
    cases = []
    for length in ("05", "010", "0" * 30 + "5"):
        body = b"x" * int(length)
        sent = request(_POST, f"Content-Length: {length}", body=body)
        wanted = sent_on(_POST, f"Content-Length: {len(body)}", body=body, framing="length")
        cases.append(case(f"cl-leading-zero-{len(length)}", _ZEROS, sent, wanted, OK))
    for name, padding in _PADDINGS.items():
        sent = request(_POST, _CHUNKED, body=b"5%b\r\nhello\r\n0\r\n\r\n" % padding)
        cases.append(case(f"chunk-size-{name}", _SIZE, sent, sent_on(_POST, body=b"hello", framing="chunked"), OK))
    return [*cases, passes("expect-empty", "4.2/9110-10.1.1-expect", "GET / HTTP/1.1", "Expect:", kept=())]


def _response(name: str, row: str, sent: bytes, upstream: Upstream, wanted: Relayed = OK) -> Case:
    return case(name, row, request(), sent_on(), wanted, script=sent, upstream=upstream)


def _responses() -> list[Case]:
    valid = reply(_LINE, DATE, "Content-Length: 2", body=b"ok")
    changes: dict[str, tuple[str, bytes, bytes, Upstream]] = {
        "status-line-version-2": ("4.4/status-text", b"/1.1", b"/2", "closed"),
        "status-line-version-2.0": ("4.4/status-text", b"/1.1", b"/2.0", "closed"),
        "status-line-version-0.9": ("4.4/status-text", b"/1.1", b"/0.9", "closed"),
        "status-line-two-spaces": ("4.4/status-text", b" 200", b"  200", "reused"),
        "status-line-tab": ("4.4/status-text", b" 200", b"\t200", "reused"),
        "response-lf-line": (_LF, b"OK\r", b"OK", "closed"),
        "response-lf-field": (_LF, b"GMT\r", b"GMT", "closed"),
        "response-lf-end": (_LF, b"\r\nok", b"\nok\r\n\r\n", "closed"),
        "response-lf-everywhere": (_LF, b"\r", b"", "closed"),
        "response-cl-leading-zero": (_ZEROS, b": 2", b": 02", "reused"),
        "response-cl-list-equal": (_REPEATED, b": 2", b": 2, 2", "reused"),
        "response-cl-twice": (_REPEATED, b": 2", b": 2\r\nContent-Length: 2", "reused"),
        "response-control-in-value": ("4.4/ctl-in-field", b" GMT", b"\x01GMT", "reused"),
    }
    cases = [_response(name, row, valid.replace(old, new), end) for name, (row, old, new, end) in changes.items()]
    for name, fields in {
        "response-te-http10": (),
        "response-te-http10-keep-alive": ("Connection: keep-alive",),
    }.items():
        sent = reply("HTTP/1.0 200 OK", DATE, *fields, _CHUNKED, body=chunked(b"ok"))
        cases.append(_response(name, "4.1/9112-6.1-te-on-http10", sent, "closed", _IN_CHUNKS))
    for name, padding in _PADDINGS.items():
        sent = reply(_LINE, DATE, _CHUNKED, body=b"2%b\r\nok\r\n0\r\n\r\n" % padding)
        cases.append(_response(f"response-chunk-size-{name}", _SIZE, sent, "reused", _IN_CHUNKS))
    return cases


CASES = [*_line_ends(), *_request_lines(), *_request_bodies(), *_responses()]
