"""The request and response heads that the balancer sends."""

import re

from balancer.config.model import ListenerLimits
from balancer.protocols.http1.forwarding import (
    OF_BACKEND,
    replace_host,
    response_head,
)
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.request import parse_request_head
from balancer.protocols.http1.response import parse_response_head
from balancer.proxy.upstream.connections.http1 import request_head
from balancer.proxy.upstream.request import BackendRequest, backend_request


def request(lines: bytes = b"", line: bytes = b"GET /x HTTP/1.1", host: bytes = b"Host: h\r\n") -> RequestHead:
    return parse_request_head(line + b"\r\n" + host + lines + b"\r\n", ListenerLimits())


def send(head: RequestHead, backend: bytes = b"", ours: bytes = b"", **changes: object) -> bytes:
    arguments: dict[str, object] = {"target": head.target, "host": None, "proxy_fields": ours, "edit": None}
    made = backend_request(head, **{**arguments, **changes})  # type: ignore[arg-type]
    if backend:
        made.name_backend(backend)
    return request_head(made)


def test_a_request_head_is_forwarded_unchanged() -> None:
    assert send(request(b"A: b\r\n")) == b"GET /x HTTP/1.1\r\nHost: h\r\nA: b\r\n\r\n"
    assert send(request(b"A: b\r\n", b"GET /x HTTP/1.0")) == b"GET /x HTTP/1.1\r\nHost: h\r\nA: b\r\n\r\n"


def test_framing_and_connection_options_are_written_by_the_balancer() -> None:
    post = b"POST /x HTTP/1.1"
    assert send(request(b"Transfer-Encoding: CHUNKED\r\n", post)).endswith(b"h\r\nTransfer-Encoding: chunked\r\n\r\n")
    assert send(request(b"Content-Length:   7\r\n", post)).endswith(b"h\r\nContent-Length: 7\r\n\r\n")
    assert send(request(b"Upgrade: websocket\r\nConnection: upgrade\r\n")).endswith(
        b"h\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
    )
    assert send(request(b"TE: trailers\r\n")).endswith(b"h\r\nTE: trailers\r\nConnection: TE\r\n\r\n")
    assert send(request(b"Max-Forwards: 2\r\n", b"OPTIONS /x HTTP/1.1")).endswith(b"h\r\nMax-Forwards: 1\r\n\r\n")


def test_the_max_forwards_field_is_decremented_down_to_0() -> None:
    """A request that arrives with 0 is not sent on (RFC 9110 section 7.6.2)."""
    options = b"OPTIONS /x HTTP/1.1"
    assert send(request(b"Max-Forwards: 1\r\n", options)).endswith(b"h\r\nMax-Forwards: 0\r\n\r\n")


def test_the_host_field_is_replaced_in_place_or_else_added_as_the_first_field() -> None:
    assert send(request(b"A: b\r\n"), host=b"new") == b"GET /x HTTP/1.1\r\nHost: new\r\nA: b\r\n\r\n"
    absolute = request(line=b"GET http://o/x HTTP/1.0", host=b"A: b\r\n")
    assert send(absolute) == b"GET /x HTTP/1.1\r\nHost: o\r\nA: b\r\n\r\n"
    assert replace_host(b"\r\nA: b", b"n") == b"\r\nHost: n\r\nA: b"
    assert replace_host(b"\r\nA: b\r\nhost: o", b"n") == b"\r\nA: b\r\nHost: n"
    other_case = request(line=b"GET http://O/x HTTP/1.1", host=b"A: b\r\nhost: o\r\n")
    assert send(other_case) == b"GET /x HTTP/1.1\r\nA: b\r\nHost: O\r\n\r\n"


def test_lines_in_a_body_are_not_read_as_fields() -> None:
    """If the length of the body changed, a backend could read its rest as another request."""
    body = b"\r\nHost: \0\r\nA: c\r\n\r\nHost: b"
    made = BackendRequest(b"POST", b"/", b"\r\nA: b", length=len(body))
    made.add_body(body, True, b"")
    made.name_backend(b"n")
    made.replace_lines(re.compile(rb"\r\nA:[^\r]*"), b"\r\nA: 2")
    assert (request_head(made), made.body, made.host) == (b"POST / HTTP/1.1\r\nA: 2\r\n\r\n", body, b"")


def test_the_host_field_names_the_backend_unless_an_edit_sets_another_host() -> None:
    old = request(b"A: b\r\n", b"GET /x HTTP/1.0", b"")
    for named in (send(request(b"A: b\r\n"), b"n:81", host=OF_BACKEND), send(old, b"n:81")):
        assert named == b"GET /x HTTP/1.1\r\nHost: n:81\r\nA: b\r\n\r\n"
    edited = send(old, b"n", edit=lambda lines, ours: (replace_host(lines, b"o"), ours))
    assert edited == b"GET /x HTTP/1.1\r\nHost: o\r\nA: b\r\n\r\n"


def test_edits_get_the_lines_without_hop_by_hop_fields() -> None:
    seen = []

    def edit(lines: bytes, ours: bytes) -> tuple[bytes, bytes]:
        seen.append((lines, ours))
        return b"\r\nE: 1", ours

    assert send(request(b"Connection: close\r\n"), edit=edit, ours=b"\r\nB: 2") == (
        b"GET /x HTTP/1.1\r\nE: 1\r\nB: 2\r\n\r\n"
    )
    assert seen == [(b"\r\nHost: h", b"\r\nB: 2")]


def respond(lines: bytes, line: bytes = b"HTTP/1.1 200 OK", **changes: object) -> bytes:
    arguments: dict[str, object] = {"minor": 1, "close": False, "date": b"D", "edit": None}
    head = parse_response_head(line + b"\r\n" + lines + b"\r\n", b"GET")
    return response_head(head, **{**arguments, **changes})  # type: ignore[arg-type]


def test_a_response_head_is_forwarded_unchanged_with_a_date() -> None:
    assert respond(b"Date: x\r\nContent-Length: 1\r\n") == b"HTTP/1.1 200 OK\r\nDate: x\r\nContent-Length: 1\r\n\r\n"
    assert respond(b"Content-Length: 1\r\n").endswith(b"\r\nContent-Length: 1\r\nDate: D\r\n\r\n")


def test_a_body_of_unknown_length_is_chunked_only_for_http_1_1_clients() -> None:
    assert b"\r\nTransfer-Encoding: chunked\r\n" in respond(b"")
    assert b"chunked" not in respond(b"Transfer-Encoding: chunked\r\n", minor=0, close=True)


def test_the_options_close_and_keep_alive_are_sent_only_if_they_are_not_the_default() -> None:
    assert respond(b"Content-Length: 1\r\n", close=True).endswith(b"\r\nConnection: close\r\n\r\n")
    assert respond(b"Content-Length: 1\r\n", minor=0).endswith(b"\r\nConnection: keep-alive\r\n\r\n")


def test_interim_responses_and_protocol_switches_are_forwarded() -> None:
    assert respond(b"Link: a\r\n", b"HTTP/1.1 103 Early Hints") == b"HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n"
    out = respond(b"Upgrade: websocket\r\nConnection: Upgrade\r\n", b"HTTP/1.1 101 Switching Protocols")
    assert out.endswith(b"\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")


def test_an_upgrade_in_an_interim_response_is_removed() -> None:
    line = b"HTTP/1.1 103 Early Hints"
    assert respond(b"Upgrade: websocket\r\nConnection: Upgrade\r\n", line) == line + b"\r\n\r\n"


def test_edits_and_a_rewritten_length_apply_to_a_response_head() -> None:
    assert respond(b"Content-Length: 1 \r\nDate: x\r\n", edit=lambda lines: lines + b"\r\nE: 1") == (
        b"HTTP/1.1 200 OK\r\nDate: x\r\nE: 1\r\nContent-Length: 1\r\n\r\n"
    )
    assert respond(b"", b"HTTP/1.0 205 Reset Content").count(b"Content-Length: 0") == 1


def test_the_host_of_a_request_is_found_in_any_form() -> None:
    assert BackendRequest(b"GET", b"/", b"\r\nhost:a.example").host == b"a.example"
    assert BackendRequest(b"GET", b"/", b"\r\nA: b\r\nHOST: \ta ").host == b"a"
