"""Request heads: which ones are refused and why, which fields are removed, and what is forwarded unchanged."""

from collections.abc import Callable

import pytest

from balancer import errors
from balancer.config.model import ListenerLimits
from balancer.errors import ProtocolError
from balancer.protocols.http1 import message
from balancer.protocols.http1.forwarding import remaining_lines
from balancer.protocols.http1.message import CHUNKED, NO_BODY, RareFields, RequestHead
from balancer.protocols.http1.request import RequestParser, parse_request_head
from balancer.telemetry.logged_request import PROTOCOLS

HOST = b"Host: a.example\r\n"


def parse(lines: bytes, line: bytes = b"GET /x HTTP/1.1", *, uri_bytes: int = 8192, count: int = 100) -> RequestHead:
    return parse_request_head(line + b"\r\n" + lines + b"\r\n", ListenerLimits(uri_bytes=uri_bytes, header_count=count))


def kept(head: RequestHead) -> bytes:
    return remaining_lines(head.raw, head.line_end, head.cuts)


def test_a_plain_head_is_kept_byte_for_byte() -> None:
    head = parse(b"hOsT:a.Example:81 \r\nX-A:  b\t\r\nCookie: \x85\xa0\r\n")
    assert (head.method, head.target, head.minor) == (b"GET", b"/x", 1)
    assert (head.host, head.host_field) == (b"a.example", b"a.Example:81")
    assert kept(head) == b"\r\nhOsT:a.Example:81 \r\nX-A:  b\t\r\nCookie: \x85\xa0"
    assert head.keep_alive
    assert head.length == NO_BODY


@pytest.mark.parametrize(
    ("line", "lines", "outcome"),
    [
        (b"GET /x", HOST, errors.BAD_REQUEST),
        (b"GET /x HTTP/2.0", HOST, errors.VERSION_UNSUPPORTED),
        (b"GET /x HTTP/2.1", HOST, errors.VERSION_UNSUPPORTED),
        (b"GET /x HTTP/0.1", HOST, errors.VERSION_UNSUPPORTED),
        (b"PRI * HTTP/2.0", b"", errors.VERSION_UNSUPPORTED),
        (b"SOURCE / ICE/1.0", HOST, errors.BAD_REQUEST),
        (b"PRI /x HTTP/1.0", b"", errors.METHOD_UNKNOWN),
        (b"PRI /x HTTP/1.1", HOST, errors.METHOD_UNKNOWN),
        (b"get /x HTTP/1.1", HOST, errors.METHOD_UNKNOWN),
        (b"Brew /x HTTP/1.1", HOST, errors.METHOD_UNKNOWN),
        (b"G@T /x HTTP/1.1", HOST, errors.BAD_REQUEST),
        (b"CONNECT a:1 HTTP/1.1", HOST, errors.METHOD_REFUSED),
        (b"TRACE /x HTTP/1.1", HOST, errors.METHOD_REFUSED),
        (b"CONNECT /x HTTP/1.1", HOST, errors.METHOD_REFUSED),
        (b"CONNECT a:1 HTTP/1.1", HOST + b"A : b\r\n", errors.METHOD_REFUSED),
        (b"GET /x HTTP/1.1", b"", errors.BAD_REQUEST),
        (b"GET /x HTTP/1.1", HOST + HOST, errors.BAD_REQUEST),
        (b"GET /x HTTP/1.1", b"Host:\r\n", errors.BAD_REQUEST),
        (b"GET /x HTTP/1.1", b"Host: a/b\r\n", errors.BAD_REQUEST),
        (b"GET /x#f HTTP/1.1", HOST, errors.BAD_REQUEST),
        # llhttp reads a bare LF as the end of an HTTP/0.9 request line, and the rest of the line as a field.
        (b"GET /x\nA:/ HTTP/1.1", HOST, errors.BAD_REQUEST),
        (b"GET /x?y\nhttp://z/ HTTP/1.1", HOST, errors.BAD_REQUEST),
        (b"GET http://a.example/\nA:/ HTTP/1.1", HOST, errors.BAD_REQUEST),
        (b"GET /x\x7f HTTP/1.1", HOST, errors.BAD_REQUEST),
        # llhttp also skips CR and LF before a method.
        (b"\nGET /x HTTP/1.1", HOST, errors.BAD_REQUEST),
        (b"\rTRACE /x HTTP/1.1", HOST, errors.BAD_REQUEST),
        (b"\n\nCONNECT /x HTTP/1.1", HOST, errors.BAD_REQUEST),
        (b"GET * HTTP/1.1", HOST, errors.BAD_REQUEST),
        (b"GET http://b/ HTTP/1.1", HOST, errors.BAD_REQUEST),
        (b"GET http://a.example/ HTTP/1.1", b"", errors.BAD_REQUEST),
        (b"GET /x HTTP/1.1", HOST + b"A : b\r\n", errors.BAD_REQUEST),
        (b"GET /x HTTP/1.1", HOST + b"A: b\r\n c\r\n", errors.BAD_REQUEST),
        (b"GET /x HTTP/1.1", HOST + b"A: b\x00\r\n", errors.BAD_REQUEST),
        (b"POST /x HTTP/1.1", HOST + b"Content-Length: 5\r\nContent-Length: 5\r\n", errors.BAD_REQUEST),
        (b"POST /x HTTP/1.1", HOST + b"Content-Length: 5, 5\r\n", errors.BAD_REQUEST),
        (b"POST /x HTTP/1.1", HOST + b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n", errors.BAD_REQUEST),
        (b"POST /x HTTP/1.0", HOST + b"Transfer-Encoding: chunked\r\n", errors.BAD_REQUEST),
        (b"POST /x HTTP/1.1", HOST + b"Transfer-Encoding: gzip, chunked\r\n", errors.CODING_UNKNOWN),
        (b"POST /x HTTP/1.1", HOST + b"Transfer-Encoding: ,chunked\r\n", errors.CODING_UNKNOWN),
        (
            b"POST /x HTTP/1.1",
            HOST + b"Transfer-Encoding: identity\r\nTransfer-Encoding: chunked\r\n",
            errors.CODING_UNKNOWN,
        ),
        (b"POST /x HTTP/1.1", HOST + b"Transfer_Encoding: chunked\r\n", errors.BAD_REQUEST),
        (b"POST /x HTTP/1.1", HOST + b"content_length: 1\r\n", errors.BAD_REQUEST),
        (b"POST /x HTTP/1.1", HOST + b"Content-Length: 1\r\nExpect: tea\r\n", errors.EXPECTATION_FAILED),
        (
            b"POST /x HTTP/1.1",
            HOST + b"Content-Length: 1\r\nExpect: 100-continue\r\nExpect: other\r\n",
            errors.EXPECTATION_FAILED,
        ),
        (
            b"GET /x HTTP/1.1",
            HOST + b"Connection: upgrade\r\nUpgrade: websocket\r\nContent-Length: 1\r\n",
            errors.BAD_REQUEST,
        ),
        (b"OPTIONS /x HTTP/1.1", HOST + b"Max-Forwards: x\r\n", errors.BAD_REQUEST),
        (b"OPTIONS /x HTTP/1.1", HOST + b"Max-Forwards: 0\r\nMax-Forwards: 0\r\n", errors.BAD_REQUEST),
    ],
)
def test_an_invalid_request_is_refused_with_its_outcome(line: bytes, lines: bytes, outcome: errors.Outcome) -> None:
    with pytest.raises(errors.ProtocolError) as refusal:
        parse(lines, line)
    assert refusal.value.outcome is outcome


@pytest.mark.parametrize("last", [b"A: b\r\n", b"Connection: close\r\n"], ids=["a plain head", "any other"])
def test_a_request_head_is_refused_only_above_its_limits(last: bytes) -> None:
    parse(HOST + last, b"GET /" + b"x" * 99 + b" HTTP/1.1", uri_bytes=100)
    with pytest.raises(errors.ProtocolError) as refusal:
        parse(HOST + last, b"GET /" + b"x" * 100 + b" HTTP/1.1", uri_bytes=100)
    assert refusal.value.outcome is errors.URI_TOO_LONG
    assert parse(HOST + b"A: b\r\n" * 8 + last, count=10).host == b"a.example"
    with pytest.raises(errors.ProtocolError) as refusal:
        parse(HOST + b"A: b\r\n" * 9 + last, count=10)
    assert refusal.value.outcome is errors.HEAD_TOO_LARGE


def test_fields_named_in_the_connection_header_are_removed_unless_protected() -> None:
    head = parse(
        HOST
        + b"X-One: 1\r\nAuthorization: k\r\nConnection: close, x-one, authorization, host, @\r\nKeep-Alive: 5\r\n"
        + b"Proxy-Connection: close\r\nX-One: 2\r\n"
    )
    assert kept(head) == b"\r\nHost: a.example\r\nAuthorization: k"
    assert not head.keep_alive


@pytest.mark.parametrize("lines", [b"X-Hop: 1\r\nConnection: x-hop\r\n", b"Connection: x-hop\r\nX-Hop: 1\r\n"])
def test_fields_named_in_the_connection_header_are_removed_at_any_position(lines: bytes) -> None:
    assert kept(parse(HOST + lines + b"A: b\r\n")) == b"\r\nHost: a.example\r\nA: b"


def test_names_in_the_connection_header_are_remembered_for_the_trailer_fields() -> None:
    assert parse(HOST + b"Connection: close, X-Sum\r\nconnection:\tx-More \r\n").nominated == {
        b"close",
        b"x-sum",
        b"x-more",
    }
    assert not parse(HOST).nominated


@pytest.mark.timeout(30)  # it would take minutes if the head were searched once for each name
def test_thousands_of_names_in_the_connection_header_cost_no_more_than_other_bytes() -> None:
    names = b",".join(b"x%d" % number for number in range(8_000))
    for _ in range(100):
        head = parse(HOST + b"X7999: 1\r\nConnection: " + names + b"\r\n")
    assert kept(head) == b"\r\nHost: a.example"


def test_forwarding_fields_are_stored_and_those_with_an_underscore_are_dropped() -> None:
    head = parse(
        HOST
        + b"X-Forwarded-For: 1.1.1.1\r\nX_Forwarded_For: 9.9.9.9\r\nForwarded: for=2\r\nVia: 1.0 a\r\nVia: 1.1 b\r\n"
    )
    assert kept(head) == b"\r\nHost: a.example"
    assert [field[:2] for field in head.rare.forwarding] == [(b"x-forwarded-for", b"1.1.1.1"), (b"forwarded", b"for=2")]
    assert [head.raw.startswith(b"\r\n", field[2]) for field in head.rare.forwarding] == [True, True]
    assert head.rare.via == b"1.0 a, 1.1 b"


def test_only_the_first_valid_request_id_is_kept() -> None:
    head = parse(HOST + b"X-Request-Id: abc-1\r\nX-Request-Id: second\r\n")
    assert head.request_id == b"abc-1"
    assert kept(head) == b"\r\nHost: a.example\r\nX-Request-Id: abc-1"
    head = parse(HOST + b"X-Request-Id: a b\r\n")
    assert head.request_id == b""
    assert kept(head) == b"\r\nHost: a.example"


def test_the_length_field_is_rewritten_if_it_is_not_canonical() -> None:
    head = parse(HOST + b"Content-Length: 12\r\n", b"POST /x HTTP/1.1")
    assert (head.length, head.rare.rewritten_length, head.cuts) == (12, False, [])
    head = parse(HOST + b"Content-Length: 12\r\nConnection: close\r\n", b"POST /x HTTP/1.1")
    assert (head.length, head.rare.rewritten_length) == (12, False)
    assert kept(head) == b"\r\nHost: a.example\r\nContent-Length: 12"
    for value in (b"  12 ", b"12", b"12 ", b"\t12"):
        head = parse(HOST + b"Content-Length:" + value + b"\r\n", b"POST /x HTTP/1.1")
        assert (head.length, head.rare.rewritten_length) == (12, True)
        assert kept(head) == b"\r\nHost: a.example"
    head = parse(HOST + b"Transfer-Encoding: Chunked\r\n", b"POST /x HTTP/1.1")
    assert head.length == CHUNKED
    assert kept(head) == b"\r\nHost: a.example"


def test_an_http_1_0_connection_stays_open_only_if_the_client_asks_for_it() -> None:
    assert not parse(b"", b"GET /x HTTP/1.0").keep_alive
    assert not parse(b"Connection: x\r\n", b"GET /x HTTP/1.0").keep_alive
    assert parse(b"", b"GET /x HTTP/1.0").host == b""
    assert parse(b"Connection: keep-alive\r\n", b"GET /x HTTP/1.0").keep_alive


def test_only_an_upgrade_to_websocket_is_forwarded() -> None:
    offer = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: %b\r\nHTTP2-Settings: x\r\n"
    assert parse(HOST + offer % b"websocket").rare.upgrade
    for head in (
        parse(HOST + offer % b"h2c"),
        parse(HOST + b"Upgrade: websocket\r\n"),
        parse(HOST + offer % b"websocket", b"POST /x HTTP/1.1"),
        parse(HOST + offer % b"h2c" + b"Content-Length: 1\r\n", b"POST /x HTTP/1.1"),
    ):
        assert not head.rare.upgrade
        assert b"pgrade" not in kept(head)


def test_the_field_expect_is_forwarded_only_with_a_body() -> None:
    head = parse(HOST + b"Content-Length: 1\r\nExpect: 100-Continue\r\n", b"POST /x HTTP/1.1")
    assert head.rare.continues
    assert b"Expect" in kept(head)
    for head in (
        parse(HOST + b"Expect: 100-continue\r\n"),
        parse(HOST + b"Content-Length: 1\r\nExpect: 100-continue\r\n", b"POST /x HTTP/1.0"),
        parse(HOST + b"Content-Length: 1\r\nExpect: tea\r\nExpect: 100-continue\r\n", b"POST /x HTTP/1.0"),
    ):
        assert not head.rare.continues
        assert b"Expect" not in kept(head)


def test_the_te_field_is_removed_but_a_request_for_trailers_is_remembered() -> None:
    head = parse(HOST + b"TE: gzip, Trailers\r\nConnection: TE\r\n")
    assert head.rare.te_trailers
    assert kept(head) == b"\r\nHost: a.example"


def test_the_host_of_an_absolute_target_replaces_the_host_field() -> None:
    head = parse(HOST, b"GET http://a.example/y?z HTTP/1.1")
    assert (head.target, head.host, head.rare.host_from_target) == (b"/y?z", b"a.example", False)
    head = parse(HOST, b"GET http://A.example/y?z HTTP/1.1")
    assert (head.host, head.host_field, head.rare.host_from_target) == (b"a.example", b"A.example", True)
    head = parse(b"", b"GET http://b.example/y HTTP/1.0")
    assert (head.host, head.rare.host_from_target) == (b"b.example", True)
    head = parse(b"Via: 1.1 a\r\n", b"GET http://b.example/y HTTP/1.0")
    assert (head.rare.via, head.rare.host_from_target) == (b"1.1 a", True)
    assert not parse(HOST).rare.host_from_target, "it holds for that request only"


def test_the_max_forwards_field_is_used_only_in_options_requests() -> None:
    assert parse(HOST + b"Max-Forwards: 3\r\n", b"OPTIONS * HTTP/1.1").rare.max_forwards == 3
    head = parse(HOST + b"Max-Forwards: 3\r\n")
    assert head.rare.max_forwards == -1
    assert b"Max-Forwards: 3" in kept(head)


def test_routes_can_read_the_fields_and_the_path_and_the_query() -> None:
    head = parse(HOST + b"X-A: 1\r\nx-a:2 \r\nX-AB: 3\r\n", b"GET /a/../%62?q=1 HTTP/1.1")
    assert head.field(b"x-a") == [b"1", b"2"]
    assert (head.field(b"host"), head.field(b"x-ab"), head.field(b"x")) == ([b"a.example"], [b"3"], [])
    assert (head.path, head.path, head.query) == (b"/b", b"/b", b"q=1")


def test_the_path_is_available_with_and_without_its_parameters() -> None:
    head = parse(HOST, b"GET /a;v=1/%62;jsessionid=2?q=;x HTTP/1.1")
    assert (head.path, head.path_with_parameters) == (b"/a/b", b"/a;v=1/b;jsessionid=2")


def test_alternative_readings_of_a_request_differ_only_in_the_path() -> None:
    head = parse(HOST, b"GET /admin%2Fx?q=1 HTTP/1.1")
    assert head.unusual_path == b"", "no route has asked for the path"
    assert head.path == b"/admin%2Fx"
    other = head.with_path(b"/admin/x")
    assert (other.path, other.query, other.method, other.host) == (b"/admin/x", b"q=1", b"GET", b"a.example")
    plain = parse(HOST, b"GET /admin/x HTTP/1.1")
    assert (plain.path, plain.unusual_path) == (b"/admin/x", b"")


@pytest.mark.parametrize("target", [b"/a%00b", b"/a%zz", b"/a%4", b"/a%4\\", b"http://a.example/a%00"])
def test_a_path_without_a_normal_form_is_refused_even_if_no_route_uses_the_path(target: bytes) -> None:
    with pytest.raises(errors.ProtocolError) as refusal:
        parse(HOST, b"GET " + target + b" HTTP/1.1")
    assert refusal.value.outcome is errors.BAD_REQUEST


def test_unusual_escapes_in_the_query_are_forwarded() -> None:
    assert parse(HOST, b"GET /a?b=%zz&c=\\ HTTP/1.1").target == b"/a?b=%zz&c=\\"
    assert parse(HOST, b"GET /a%2fb%C3%a4 HTTP/1.1").target == b"/a%2fb%C3%a4"


def test_a_head_is_read_only_once_even_if_a_thousand_routes_test_its_fields(monkeypatch: pytest.MonkeyPatch) -> None:
    read, by_name = [], message._by_name
    monkeypatch.setattr(message, "_by_name", lambda raw: read.append(raw) or by_name(raw))
    head = parse(HOST + b"X-7: a\r\n")
    assert [value for number in range(1000) for value in head.field(b"x-%d" % number)] == [b"a"]
    assert read == [head.raw]


def test_a_method_needs_an_entry_only_if_it_is_not_in_capitals() -> None:
    limits = ListenerLimits(extra_methods=("BAN", "Label"))

    def method(line: bytes, lines: bytes = HOST, limits: ListenerLimits = limits) -> bytes:
        return parse_request_head(line + b" HTTP/1.1\r\n" + lines + b"\r\n", limits).method

    assert method(b"Label /x") == b"Label"
    assert method(b"BAN /x") == b"BAN"
    assert method(b"VERSION-CONTROL /x", HOST + b"Content-Length: 3\r\n") == b"VERSION-CONTROL"
    assert method(b"PLAY /x") == b"PLAY"  # llhttp accepts this method, but not for HTTP
    assert method(b"BAN /x", HOST + b"Upgrade: x\r\nConnection: upgrade\r\n") == b"BAN"
    for line, lines, outcome in (
        (b"ban /x", HOST, errors.METHOD_UNKNOWN),
        (b"BAN /x", HOST + b"Bad Name: 1\r\n", errors.BAD_REQUEST),
        (b"BAN /x", b"", errors.BAD_REQUEST),
    ):
        with pytest.raises(errors.ProtocolError) as caught:
            method(line, lines)
        assert caught.value.outcome is outcome, line
    with pytest.raises(errors.ProtocolError):
        method(b"Label /x", HOST, ListenerLimits())


def test_a_translated_request_of_http2_is_logged_with_its_protocol() -> None:
    raw = b"GET /x HTTP/1.1\r\n" + HOST + b"\r\n"
    assert PROTOCOLS[parse_request_head(raw, ListenerLimits()).minor] == b"HTTP/1.1"
    assert PROTOCOLS[RequestParser(ListenerLimits()).parse_translated(raw).minor] == b"HTTP/2.0"


@pytest.mark.parametrize(
    "lines",
    [
        b"",
        b"te: trailers\r\nx-request-id: a\r\n",
        b"expect: 100-continue\r\n",
        b"x-forwarded-for: 192.0.2.1\r\n",
        b"content-length: 0\r\n",
        b"content-length: 5\r\n",
        b"transfer-encoding: chunked\r\n",
        b"a: 1\r\nb: 2\r\nc: 3\r\n",
    ],
)
def test_a_translated_request_without_a_length_is_read_as_a_chunked_one(lines: bytes) -> None:
    raw = b"POST /x HTTP/1.1\r\nhost: A.example\r\n" + lines + b"transfer-encoding: chunked\r\n\r\n"
    parser = RequestParser(ListenerLimits(header_count=4))

    def result(parse: Callable[[bytes], RequestHead]) -> object:
        try:
            head = parse(raw)
        except ProtocolError as error:
            return error.outcome
        rare = [getattr(head.rare, name) for name in RareFields.__slots__]
        return rare, [getattr(head, name) for name in RequestHead.__slots__ if name not in ("minor", "rare")]

    assert result(parser.parse_translated) == result(parser.parse)


@pytest.mark.parametrize("version", [b"HTTP/1.1", b"HTTP/1.0"])
def test_a_head_exactly_at_its_limits_is_accepted(version: bytes) -> None:
    lines, line = HOST + b"Via: a\r\nUpgrade: b\r\n", b"GET /2345 " + version
    assert parse(lines, line, uri_bytes=5, count=3).target == b"/2345"
    for uri_bytes, count, outcome in ((4, 3, errors.URI_TOO_LONG), (5, 2, errors.HEAD_TOO_LARGE)):
        with pytest.raises(errors.ProtocolError) as refusal:
            parse(lines, line, uri_bytes=uri_bytes, count=count)
        assert refusal.value.outcome is outcome


def test_only_webdav_copy_and_move_requests_are_marked_as_having_a_destination() -> None:
    assert parse(HOST, b"COPY /x HTTP/1.1").rare.destination
    assert not parse(HOST).rare.destination
    moved = parse(HOST + b"Via: 1.1 a\r\n", b"MOVE /x HTTP/1.1")
    assert (moved.rare.destination, moved.rare.via) == (True, b"1.1 a")


def test_a_canonical_content_length_is_kept_even_if_the_head_has_rare_fields() -> None:
    head = parse(HOST + b"Content-Length: 5\r\nVia: 1.1 a\r\n", b"POST /x HTTP/1.0")
    assert kept(head) == b"\r\nHost: a.example\r\nContent-Length: 5"
    assert not head.rare.rewritten_length


def test_a_parser_checks_each_host_that_differs_from_the_latest_valid_one() -> None:
    parser = RequestParser(ListenerLimits())

    def host_of(field: bytes) -> tuple[bytes, bytes]:
        head = parser.parse(b"GET / HTTP/1.1\r\nHost: %b\r\n\r\n" % field)
        return head.host_field, head.host

    assert host_of(b"A.example:80") == host_of(b"A.example:80") == (b"A.example:80", b"a.example")
    for invalid in (b"a,b", b"a,b", b""):
        with pytest.raises(ProtocolError):
            host_of(invalid)
    assert host_of(b"A.example:80") == (b"A.example:80", b"a.example")
    assert host_of(b"b.example") == (b"b.example", b"b.example")


@pytest.mark.parametrize("rest", [b"", b"via: 1.1 a\r\n", b"x-request-id: b\r\n", b"transfer-encoding: chunked\r\n"])
def test_a_listener_that_replaces_ids_passes_none_of_the_client_on(rest: bytes) -> None:
    parser = RequestParser(ListenerLimits(), keeps_id=False)
    raw = b"POST / HTTP/1.1\r\nhost: a.example\r\nx-request-id: chosen\r\n%b\r\n" % rest
    for head in (parser.parse(raw), parser.parse_translated(raw)):
        assert head.request_id == b""
        assert b"request-id" not in kept(head)
