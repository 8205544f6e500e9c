"""Which heads are plain, and what is read in them. Both forms of the parsers are tested: compiled, and as twins in
Python.
"""

import sys
from collections.abc import Callable
from typing import Any

import pytest

from balancer.protocols.http1 import plain_heads, response
from balancer.protocols.http1.message import CHUNKED, NO_BODY
from balancer.protocols.http1.plain_heads import PlainRequest, PlainResponse, head_end_twin
from balancer.protocols.http1.proxy_fields import NAMES, PREFIX
from tests.support.real_parts.programs import in_ci
from tests.support.running.rows import failing
from tests.support.samples.plain_heads_twins import RESPONSE_FIELDS, plain_request_twin, plain_response_twin
from tests.support.samples.usual_heads import REQUESTS, RESPONSES

HOST = b"Host: a.example\r\n"
LENGTH = b"Content-Length: 5\r\n"

type ReadRequest = Callable[[bytes, int, int], PlainRequest | None]
type ReadResponse = Callable[[bytes], PlainResponse | None]

needs_compiled = pytest.mark.skipif(
    not plain_heads.COMPILED, reason="balancer.protocols.http1._plain_heads is not built"
)
FORMS = ["twin", pytest.param("compiled", marks=needs_compiled)]


@pytest.fixture(params=FORMS)
def read_request(request: pytest.FixtureRequest) -> ReadRequest:
    return plain_request_twin if request.param == "twin" else plain_heads.plain_request


@pytest.fixture(params=FORMS)
def read_response(request: pytest.FixtureRequest) -> ReadResponse:
    return plain_response_twin if request.param == "twin" else plain_heads.plain_response


def request_with(lines: bytes = HOST, line: bytes = b"GET /x HTTP/1.1") -> bytes:
    return line + b"\r\n" + lines + b"\r\n"


def response_with(lines: bytes = LENGTH, line: bytes = b"HTTP/1.1 200 OK") -> bytes:
    return line + b"\r\n" + lines + b"\r\n"


def test_ci_runs_the_compiled_function() -> None:
    """Without a compiler, the package is installed without the compiled parsers, and no error is shown. Then nothing
    would test them.
    """
    assert plain_heads.COMPILED or not in_ci(), "not built: install a C compiler and Python's headers"


def test_the_compiled_form_is_used_if_it_exists() -> None:
    names = (plain_heads.plain_request, plain_heads.plain_response)
    no_readers = (plain_heads._no_request, plain_heads._no_response)
    assert (names == no_readers) is not plain_heads.COMPILED


@pytest.mark.parametrize("form", FORMS)
def test_a_head_ends_at_its_first_empty_line(form: str) -> None:
    head_end = head_end_twin if form == "twin" else plain_heads.head_end
    data = b"\r\nA\r\n\r\n\r\n\r\nB\r\r\n\r"
    assert [head_end(data, offset) for offset in (0, 3, 4, 5, 6, 7, 8, 9, 99)] == [7, 7, 7, 9, 9, 11, 11, -1, -1]
    for size in range(50):  # the compiled form reads blocks of 16 bytes
        for ending in (b"\n\n", b"\r\n\n", b"\n\r\n", b"\nx\n\r\r\n\n"):
            head = b"x" * size + ending
            assert head_end(head, 0) == head_end(head + b"body\r\n\r\n" * 3, 0) == len(head)
            assert head_end(head[:-1], 0) == -1
    assert head_end(b"", 0) == -1
    assert head_end(b"\r\n\r\n", 0) == 4


@needs_compiled
def test_the_compiled_form_refuses_an_invalid_position() -> None:
    wrong: list[tuple[Any, ...]] = [(b"", "0"), ("", 0), (b"",)]
    for arguments in wrong:
        with pytest.raises(TypeError):
            plain_heads.head_end(*arguments)
    with pytest.raises(ValueError, match="not negative"):
        plain_heads.head_end(b"", -1)


def test_both_response_parsers_accept_the_same_number_of_fields() -> None:
    assert RESPONSE_FIELDS == response.HEADER_COUNT


def test_the_requests_of_usual_clients_are_plain(read_request: ReadRequest) -> None:
    def check(sender: str) -> None:
        assert read_request(REQUESTS[sender], 8192, 100) is not None

    assert failing(check, REQUESTS) == []


def test_the_responses_of_usual_backends_are_plain(read_response: ReadResponse) -> None:
    def check(sender: str) -> None:
        assert read_response(RESPONSES[sender]) is not None

    assert failing(check, RESPONSES) == []


def test_a_plain_request_is_read(read_request: ReadRequest) -> None:
    raw = request_with(
        b"hOsT:a.Example:81 \t\r\nX-A:  b\t\r\nConnection: Keep-Alive\r\nCookie: \x85\xa0\r\nX-Empty:\r\n"
        b"X-Request-Id: Az09._:/+=-\r\nContent-Length: 17\r\nDate: x\r\nX_A: b\r\nTE: Trailers\r\n",
        b'POST /a?b=%20|"{}~! HTTP/1.1',
    )
    option, coding = raw.index(b"\r\nConnection"), raw.index(b"\r\nTE")
    assert read_request(raw, 8192, 100) == (
        raw.index(b"\r\n"),
        b"POST",
        b'/a?b=%20|"{}~!',
        1,
        b"a.Example:81",
        b"Az09._:/+=-",
        17,
        [(option, option + len(b"\r\nConnection: Keep-Alive")), (coding, coding + len(b"\r\nTE: Trailers"))],
        True,
        True,
        None,
    )


def test_fields_that_a_request_lacks_are_returned_as_empty_values(read_request: ReadRequest) -> None:
    assert read_request(request_with(), 8192, 100) == (
        15,
        b"GET",
        b"/x",
        1,
        b"a.example",
        b"",
        0,
        [],
        True,
        False,
        None,
    )


@pytest.mark.parametrize(
    ("line", "option", "keep_alive"),
    [
        (b"GET /x HTTP/1.1", b"", True),
        (b"GET /x HTTP/1.1", b"Connection: close\r\n", False),
        (b"GET /x HTTP/1.0", b"", False),
        (b"GET /x HTTP/1.0", b"Connection: close\r\n", False),
        (b"GET /x HTTP/1.0", b"CONNECTION: KEEP-ALIVE\r\n", True),
    ],
)
def test_the_client_decides_whether_the_connection_stays_open(
    read_request: ReadRequest, line: bytes, option: bytes, keep_alive: bool
) -> None:
    found = read_request(request_with(HOST + option, line), 8192, 100)
    assert found is not None
    assert (found[3], found[8]) == (int(line[-1:]), keep_alive)


def test_a_client_of_http_1_0_gets_no_trailers(read_request: ReadRequest) -> None:
    found = read_request(request_with(HOST + b"TE: trailers\r\n", b"GET /x HTTP/1.0"), 8192, 100)
    assert found is not None
    assert found[9] is False


OTHER_REQUEST_LINES = [
    b"CONNECT /x HTTP/1.1",
    b"TRACE /x HTTP/1.1",
    b"PROPFIND /x HTTP/1.1",
    b"G /x HTTP/1.1",
    b"GETS /x HTTP/1.1",
    b"PRI /x HTTP/1.1",
    b"M-SEARCH /x HTTP/1.1",
    b"get /x HTTP/1.1",
    b"A" * 21 + b" /x HTTP/1.1",
    b" GET /x HTTP/1.1",
    b"\r\nGET /x HTTP/1.1",
    b"\nGET /x HTTP/1.1",
    b" /x HTTP/1.1",
    b"/x HTTP/1.1",
    b"GET",
    b"GET ",
    b"GET /x",
    b"GET /x ",
    b"GET  /x HTTP/1.1",
    b"GET /x  HTTP/1.1",
    b"GET /x HTTP/1.1 ",
    b"GET /x HTTP/1.2",
    b"GET /x HTTP/0.1",
    b"GET /x HTTP/1.10",
    b"GET /x HTTP/2.0",
    b"GET /x http/1.1",
    b"GET\t/x HTTP/1.1",
    b"GET x HTTP/1.1",
    b"GET * HTTP/1.1",
    b"GET http://a.example/ HTTP/1.1",
    b"GET /x#f HTTP/1.1",
    b"GET /x\\y HTTP/1.1",
    b"GET /x\x00 HTTP/1.1",
    b"GET /x\x7f HTTP/1.1",
    b"GET /\xc3\xa9 HTTP/1.1",
    b"GET /x\nA:/ HTTP/1.1",
    b"GET /x\rHTTP/1.1",
    b"",
]


def test_a_head_with_an_unusual_request_line_is_not_plain(read_request: ReadRequest) -> None:
    def check(line: bytes) -> None:
        assert read_request(request_with(line=line), 8192, 100) is None

    assert failing(check, OTHER_REQUEST_LINES) == []


OTHER_FIELDS = [
    b"",
    b"Host:\r\n",
    b"Host: \t\r\n",
    HOST + HOST,
    b"Host : a\r\n",
    b" Host: a\r\n",
    b"Host\r\n",
    b": a\r\n" + HOST,
    b"A b: c\r\n" + HOST,
    b"A(: c\r\n" + HOST,
    b"\xc3: c\r\n" + HOST,
    HOST + b" folded\r\n",
    HOST + b"\tfolded\r\n",
    HOST + b"X: a\x00b\r\n",
    HOST + b"X: a\rb\r\n",
    HOST + b"X: a\r\r\n",
    HOST + b"X: a\nb\r\n",
    *(HOST + b"X: a%cb\r\n" % octet for octet in (*range(1, 9), *range(11, 32), 127)),
    HOST + b"X: a\n",
    b"\n" + HOST,
    HOST + b"\r\n",
    HOST + b"\r\n\r\n",
    HOST + b"\r\nbody",
    *(
        HOST + b"X-Request-Id:" + value + b"\r\n"
        for value in (b"", b" ", b" a b", b" a,b", b" \xc3", b" " + b"a" * 129)
    ),
    HOST + 2 * b"X-Request-Id: a\r\n",
    *(
        HOST + b"Connection:" + value + b"\r\n"
        for value in (
            b"",
            b" close, x",
            b" keep-alive, x",
            b" keep_alive",
            b" x",
            b"close",
            b"  close",
            b" close\t",
        )
    ),
    HOST + b"Connection: close\r\nConnection: close\r\n",
    HOST + 2 * b"Keep-Alive: timeout=5\r\n",
    HOST + b"TE: gzip\r\n",
    HOST + b"TE: trailers, gzip\r\n",
    HOST + 2 * b"TE: trailers\r\n",
    HOST + 2 * b"Connection: keep-alive\r\n",
    *(
        HOST + b"Content-Length" + text + b"\r\n"
        for text in (
            b":5",
            b":  5",
            b":\t5",
            b": 5 ",
            b": 05",
            b": 00",
            b": +5",
            b": -5",
            b": 5_0",
            b": 5,5",
            b":",
        )
    ),
    *(HOST + b"Content-Length: " + value + b"\r\n" for value in (b"", b"5 5", b"0x5", b"1" * 19, b"\xb2", b"5\x00")),
    HOST + LENGTH + LENGTH,
    HOST + b"Content_Length: 5\r\n",
    HOST + b"X_Request-Id: a\r\n",
    HOST + b"X_Request_Id: a\r\n",
]


def test_a_head_with_unusual_fields_is_not_plain(read_request: ReadRequest) -> None:
    def check(lines: bytes) -> None:
        assert read_request(request_with(lines), 8192, 100) is None

    assert failing(check, OTHER_FIELDS) == []


RARE_IN_BOTH = ["transfer-encoding", "te", "upgrade", "proxy-connection"]
RARE_IN_REQUESTS = [
    *("expect", "via", "cdn-loop", "max-forwards"),
    *(name.decode() for name in sorted(NAMES) if not name.startswith(PREFIX)),
]
BEGINNINGS = ["x-forwarded-", "x-forwarded-for", "x-forwarded-ssl", "x-forwarded-tls-client-cert-info"]


def test_fields_of_proxies_are_listed_and_other_rare_ones_are_not_plain(
    read_request: ReadRequest, read_response: ReadResponse
) -> None:
    def check(name: str) -> None:
        for spelling in {name, name.upper(), name.title(), name.replace("-", "_"), name.replace("-", "_", 1)}:
            line = spelling.encode() + b": 1\r\n"
            plain = read_request(request_with(HOST + line), 8192, 100)
            if "_" in spelling or name in (*RARE_IN_BOTH, "expect", "max-forwards"):
                assert plain is None, spelling
            else:
                assert [(each[0], each[3]) for each in plain[-1]] == [(name.encode(), b"1")], spelling
            rare = name in RARE_IN_BOTH and "_" not in spelling
            assert (read_response(response_with(LENGTH + line)) is None) is rare, spelling

    assert failing(check, RARE_IN_BOTH + RARE_IN_REQUESTS + BEGINNINGS) == []


def test_a_head_with_names_similar_to_those_of_special_fields_is_plain(
    read_request: ReadRequest, read_response: ReadResponse
) -> None:
    def check(name: str) -> None:
        for spelling in (
            f"x{name}",
            f"{name}x",
            f"{name}.-",
            name.replace("-", ".") + ".",
            f"a-{name}-and-a-long-tail",
        ):
            line = spelling.encode() + b": , \r\n"
            assert read_request(request_with(HOST + line), 8192, 100) is not None, spelling
            assert read_response(response_with(LENGTH + line)) is not None, spelling

    rows = [*RARE_IN_BOTH, *RARE_IN_REQUESTS, "host", "connection", "keep-alive", "content-length", "x-request-id"]
    assert failing(check, rows) == []


def test_heads_exactly_at_the_limits_are_plain(read_request: ReadRequest, read_response: ReadResponse) -> None:
    raw = request_with(HOST + b"X: y\r\n", b"GET /abc HTTP/1.1")
    assert read_request(raw, 4, 2) is not None
    assert read_request(raw, 3, 2) is None
    assert read_request(raw, 4, 1) is None
    assert read_request(raw, -1, 2) is None
    assert read_request(raw, 4, -sys.maxsize - 1) is None
    longest = request_with(HOST + b"X-Request-Id: " + b"a" * 128 + b"\r\n")
    assert (read_request(longest, 2, 2) or ())[5:6] == (b"a" * 128,)
    most = response_with(LENGTH + b"X: y\r\n" * 199)
    assert read_response(most) is not None
    assert read_response(most[:-2] + b"X: y\r\n\r\n") is None


def test_a_content_length_is_read(read_request: ReadRequest, read_response: ReadResponse) -> None:
    def check(number: int) -> None:
        line = b"content-length: %d\r\n" % number
        request = read_request(request_with(HOST + line), 8192, 100)
        answer = read_response(response_with(line))
        assert request is not None
        assert answer is not None
        assert (request[6], answer[2]) == (number, number)

    assert failing(check, [0, 1, 10, 10**18 - 1]) == []


def test_a_plain_response_is_read(read_response: ReadResponse) -> None:
    raw = response_with(b"Server:x\r\nCONNECTION: keep-alive\r\ndATE: \r\n" + LENGTH, b"HTTP/1.1 404 Not \t~Found")
    start = raw.index(b"\r\nCONN")
    assert read_response(raw) == (404, 24, 5, [(start, start + len(b"\r\nCONNECTION: keep-alive"))], True, True)
    assert read_response(response_with()) == (200, 15, 5, [], False, True)


@pytest.mark.parametrize(
    ("lines", "length", "keep_alive"),
    [
        (b"Content-Length: 7\r\nConnection: close\r\n", 7, False),
        (b"Transfer-Encoding: Chunked\r\nKeep-Alive: timeout=5\r\n", CHUNKED, True),
    ],
)
def test_the_length_of_a_plain_response_and_its_connection_options_are_read(
    read_response: ReadResponse, lines: bytes, length: int, keep_alive: bool
) -> None:
    found = read_response(response_with(lines))
    assert found is not None
    assert (found[2], found[5]) == (length, keep_alive)


@pytest.mark.parametrize("status", [204, 304])
def test_a_response_without_a_body_is_plain_if_it_has_no_length(read_response: ReadResponse, status: int) -> None:
    line = b"HTTP/1.1 %d X" % status
    assert read_response(response_with(b"X: y\r\n", line)) == (status, 14, NO_BODY, [], False, True)
    assert read_response(b"HTTP/1.1 %d \r\n\r\n" % status) == (status, 13, NO_BODY, [], False, True)
    assert read_response(response_with(LENGTH, line)) is None
    assert read_response(response_with(b"Transfer-Encoding: chunked\r\n", line)) is None


def test_fields_that_only_requests_have_are_ignored_in_a_response(read_response: ReadResponse) -> None:
    lines = b"Host:\r\nHost: a\r\nX-Request-Id: a b\r\nX-Request-Id:\r\nVia: x\r\nExpect: y\r\ndate_: z\r\n"
    assert read_response(response_with(lines + LENGTH)) == (200, 15, 5, [], False, True)


def test_a_head_with_an_unusual_status_line_is_not_plain(read_response: ReadResponse) -> None:
    def check(line: bytes) -> None:
        assert read_response(response_with(line=line)) is None

    rows = [
        *(b"HTTP/1.1 %d X" % status for status in (100, 101, 103, 199, 204, 205, 304, 600, 999)),
        b"HTTP/1.0 200 OK",
        b"HTTP/1.1 200",
        b"HTTP/1.1 20 OK",
        b"HTTP/1.1 2000 OK",
        b"HTTP/1.1 2:0 OK",
        b"HTTP/1.1  200 OK",
        b"HTTP/1.1 200\tOK",
        b"HTTP/1.1 200 \xc3\xa9",
        b"HTTP/1.1 200 O\x7f",
        b"HTTP/1.1 200 O\x00",
        b"HTTP/1.1 200 O\nK",
        b"HTTP/1.1 200 O\rK",
        b"http/1.1 200 OK",
        b" HTTP/1.1 200 OK",
        b"ICY 200 OK",
        b"",
    ]
    assert failing(check, rows) == []


def test_a_response_whose_status_allows_a_body_is_plain(read_response: ReadResponse) -> None:
    def check(status: int) -> None:
        assert (read_response(response_with(line=b"HTTP/1.1 %d X" % status)) or ())[0] == status

    assert failing(check, [200, 206, 301, 303, 305, 404, 500, 599]) == []


def test_a_response_without_exactly_one_plain_length_is_not_plain(read_response: ReadResponse) -> None:
    def check(lines: bytes) -> None:
        assert read_response(response_with(lines)) is None

    rows = [
        b"",
        b"X: y\r\n",
        LENGTH + LENGTH,
        b"Content_Length: 5\r\n",
        b"Content-Length:5\r\n",
        LENGTH + b"Connection: close, x\r\n",
        LENGTH + b"Transfer-Encoding: chunked\r\n",
        b"Transfer-Encoding: chunked\r\n" + LENGTH,
        2 * b"Transfer-Encoding: chunked\r\n",
        *(
            b"Transfer-Encoding:" + value + b"\r\n"
            for value in (b"chunked", b" chunked\t", b" gzip, chunked", b" x", b"")
        ),
    ]
    assert failing(check, rows) == []


def test_an_incomplete_head_is_not_plain(read_request: ReadRequest, read_response: ReadResponse) -> None:
    question, answer = request_with(HOST + LENGTH), response_with(LENGTH + b"X: y\r\n")
    assert all(read_request(question[:end], 8192, 100) is None for end in range(len(question)))
    assert all(read_response(answer[:end]) is None for end in range(len(answer)))


@needs_compiled
def test_the_compiled_form_refuses_arguments_of_wrong_types() -> None:
    read_request: Any = plain_heads.plain_request
    read_response: Any = plain_heads.plain_response
    for raw in ("GET / HTTP/1.1\r\n\r\n", bytearray(request_with()), memoryview(request_with()), None):
        with pytest.raises(TypeError, match="bytes"):
            read_request(raw, 8192, 100)
        with pytest.raises(TypeError, match="bytes"):
            read_response(raw)
    with pytest.raises(TypeError):
        read_request(request_with(), 8192)
    with pytest.raises(TypeError):
        read_request(request_with(), "8192", 100)
    with pytest.raises(OverflowError):
        read_request(request_with(), 2**64, 100)
    with pytest.raises(OverflowError):
        read_request(request_with(), 8192, -(2**64))


@needs_compiled
def test_the_compiled_form_keeps_no_references() -> None:
    keep_alive = b"Connection: keep-alive\r\n"
    heads = [request_with(HOST + LENGTH + keep_alive + b"X-Request-Id: abc\r\n"), request_with(b"X: y\r\n")]
    answers = [response_with(LENGTH + keep_alive, b"HTTP/1.1 404 No"), response_with(b"Te: y\r\n")]

    def read(times: int) -> int:
        for _ in range(times):
            for raw in heads:
                plain_heads.plain_request(raw, 8192, 100)
            for raw in answers:
                plain_heads.plain_response(raw)
        return sys.getallocatedblocks()

    before = read(100)
    assert read(5_000) - before < 1_000
