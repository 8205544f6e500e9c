"""Requests: what a client sends becomes heads and content in the form of HTTP/1.1, or an error of the right scope."""

import gc

import pytest
from hyperframe.frame import GoAwayFrame, HeadersFrame, RstStreamFrame

from balancer.protocols.http2.session import (
    CANCEL,
    CLOSED,
    CONNECTION_CREDIT,
    DATA,
    ENHANCE_YOUR_CALM,
    MALFORMED,
    PROTOCOL_ERROR,
    REFUSED_STREAM,
    REQUEST,
    STREAM_CREDIT,
    TOO_LARGE,
)
from tests.support.clients.session_client import GET, MORE_CREDIT, POST, Client, Fields, frames_of

OK = b"HTTP/1.1 200 OK\r\n\r\n"


@pytest.mark.parametrize(
    ("fields", "end", "head"),
    [
        (GET, True, b"GET / HTTP/1.1\r\nhost: a.example\r\n\r\n"),
        ([*GET, (b"host", b"A.example")], True, b"GET / HTTP/1.1\r\nhost: a.example\r\n\r\n"),
        ([*GET, (b"host", b"b.example")], True, b"GET / HTTP/1.1\r\nhost: a.example\r\nhost: b.example\r\n\r\n"),
        (
            [*GET, (b"cookie", b"a=1"), (b"accept", b"*/*"), (b"cookie", b"b=2")],
            True,
            b"GET / HTTP/1.1\r\nhost: a.example\r\naccept: */*\r\ncookie: a=1; b=2\r\n\r\n",
        ),
        (POST, True, b"POST / HTTP/1.1\r\nhost: a.example\r\ncontent-length: 0\r\n\r\n"),
        (POST, False, b"POST / HTTP/1.1\r\nhost: a.example\r\ntransfer-encoding: chunked\r\n\r\n"),
        (
            [*POST, (b"content-length", b"3")],
            False,
            b"POST / HTTP/1.1\r\nhost: a.example\r\ncontent-length: 3\r\n\r\n",
        ),
        (
            [(b":method", b"CONNECT"), (b":authority", b"a.example:443")],
            False,
            b"CONNECT a.example:443 HTTP/1.1\r\nhost: a.example:443\r\ntransfer-encoding: chunked\r\n\r\n",
        ),
    ],
)
def test_a_request_becomes_a_head_of_http_1(fields: Fields, end: bool, head: bytes) -> None:
    client = Client()
    number = client.request(fields, end)
    assert client.talk() == [(REQUEST, number, head)]


def test_taking_content_returns_the_new_bytes_and_lets_the_client_send_more() -> None:
    client = Client()
    number = client.request(POST, end=False)
    client.talk()
    assert client.session.take(number) == (b"", False)
    for part in (b"a", b"b", b"cd"):  # single bytes, too
        client.h2.send_data(number, part)
        client.send()
    assert client.session.take(number) == (b"abcd", False)
    client.h2.send_data(number, b"x" * 16384)
    assert client.send() == [(DATA, number, None)]
    window = client.h2.local_flow_control_window(number)
    client.h2.send_data(number, b"y", end_stream=True)
    assert client.send() == []  # there is no second event before the next `take`
    assert client.session.take(number) == (b"x" * 16384 + b"y", True)
    assert window == STREAM_CREDIT - 4 - 16384


def test_a_client_gets_flow_control_credit_only_for_content_that_was_consumed() -> None:
    client = Client()
    number = client.request(POST, end=False)
    client.talk()
    client.session.take(number)
    for _ in range(STREAM_CREDIT // 16384):
        client.h2.send_data(number, b"x" * 16384)
    client.talk()
    assert client.h2.local_flow_control_window(number) == 0
    assert len(client.session.take(number)[0]) == STREAM_CREDIT
    client.talk()
    assert client.h2.local_flow_control_window(number) == STREAM_CREDIT


@pytest.fixture
def alone() -> None:
    """Free the sessions of other tests, because all uploads of a process share the additional credit."""
    gc.collect()


def upload(client: Client, number: int, size: int, piece: int) -> None:
    """Send `size` bytes. The backend takes them as soon as `piece` bytes have arrived, or the client has no credit."""
    waiting = 0
    while size:
        part = min(size, 16384, client.h2.local_flow_control_window(number))
        if part:
            client.h2.send_data(number, b"x" * part)
            client.send()
            size -= part
            waiting += part
        if not part or waiting >= piece:
            client.session.take(number)
            client.receive()
            waiting = 0


@pytest.mark.usefixtures("alone")
def test_an_upload_gets_more_credit_while_its_backend_takes_everything_at_once() -> None:
    client = Client()
    number = client.request(POST, end=False)
    client.talk()
    upload(client, number, 2 * MORE_CREDIT, piece=16384)
    assert MORE_CREDIT / 2 <= client.h2.local_flow_control_window(number) <= STREAM_CREDIT + MORE_CREDIT
    upload(client, number, 2 * MORE_CREDIT, piece=MORE_CREDIT)  # the backend has become slow
    assert client.h2.local_flow_control_window(number) <= STREAM_CREDIT
    assert client.h2.outbound_flow_control_window <= CONNECTION_CREDIT + MORE_CREDIT


def test_an_upload_to_a_slow_backend_gets_only_the_usual_credit() -> None:
    client = Client()
    number = client.request(POST, end=False)
    client.talk()
    for _ in range(10):
        upload(client, number, STREAM_CREDIT, piece=STREAM_CREDIT)
        assert client.h2.local_flow_control_window(number) <= STREAM_CREDIT


@pytest.mark.usefixtures("alone")
def test_all_uploads_of_a_process_share_the_additional_credit() -> None:
    """A client can keep its credit for later, also after the end of the upload for which it got the credit."""
    clients = [Client() for _ in range(60)]
    for client in clients:
        for _ in range(2):
            number = client.request(POST, end=False)
            client.talk()
            upload(client, number, 16384, piece=16384)
            client.h2.reset_stream(number, CANCEL)
            client.talk()
    more = [client.h2.outbound_flow_control_window - CONNECTION_CREDIT for client in clients]
    assert sum(more) <= 4 * MORE_CREDIT
    assert more[0] > MORE_CREDIT / 2
    del client, clients
    after = Client()
    number = after.request(POST, end=False)
    after.talk()
    upload(after, number, 16384, piece=16384)
    assert after.h2.local_flow_control_window(number) > MORE_CREDIT / 2


def test_additional_credit_is_not_kept_after_an_upload_is_complete() -> None:
    client = Client()
    for _ in range(3):
        number = client.request([*POST, (b"content-length", b"%d" % (2 * MORE_CREDIT))], end=False)
        client.talk()
        upload(client, number, 2 * MORE_CREDIT, piece=16384)
        client.h2.end_stream(number)
        client.talk()
        client.session.respond(number, b"HTTP/1.1 204 No Content\r\n\r\n", b"", True, b"")
        client.talk()
        assert client.h2.outbound_flow_control_window <= 1.5 * CONNECTION_CREDIT


def test_trailer_fields_come_after_the_content() -> None:
    client = Client()
    number = client.request(POST, end=False)
    client.talk()
    client.session.take(number)
    client.h2.send_data(number, b"x")
    client.h2.send_headers(number, [(b"checksum", b"1"), (b"cookie", b"a=1")], end_stream=True)
    client.talk()
    assert client.session.take(number) == (b"x", True)
    assert client.session.trailers(number) == b"checksum: 1\r\n"


def test_spaces_and_tabs_around_values_are_removed() -> None:
    client = Client()
    fields = [(b"authorization", b"Bearer "), (b"a", b"\t 1 \t2\t "), (b"b", b"  "), *[(b"cookie", b" c=1 ")] * 2]
    number = client.request([*POST, *fields], end=False)
    [(_, _, head)] = client.talk()
    assert isinstance(head, bytes)
    assert b"\r\nauthorization: Bearer\r\na: 1 \t2\r\nb: \r\ncookie: c=1; c=1\r\n" in head
    client.h2.send_headers(number, [(b"checksum", b" 1\t")], end_stream=True)
    client.talk()
    assert client.session.trailers(number) == b"checksum: 1\r\n"


def test_a_space_at_the_edge_does_not_excuse_another_error() -> None:
    for field in [
        (b"content-length", b"5 "),
        (b"transfer-encoding", b" chunked"),
        (b"connection", b"close "),
        (b"te", b"gzip "),
        (b"host", b"b.example "),
        (b"a", b"1\r\n "),
        (b"a", b" \x00"),
        (b"a b", b"1 "),
    ]:
        client = Client()
        client.request([*POST, field], end=False)
        assert [kind for kind, _, _ in client.talk()] == [MALFORMED], field


def test_a_request_that_is_reset_in_the_same_read_is_only_reported_as_closed() -> None:
    """So no backend gets this request."""
    client = Client()
    first, second = client.request(GET), client.request(POST, end=False)
    client.h2.send_data(second, b"x")
    client.h2.reset_stream(second, CANCEL)
    third = client.request(GET)
    assert [event[:2] for event in client.talk()] == [(REQUEST, first), (CLOSED, second), (REQUEST, third)]


def test_a_request_that_was_cut_off_is_never_complete() -> None:
    client = Client()
    number = client.request(POST, end=False)
    client.talk()
    client.session.take(number)
    client.h2.send_data(number, b"x")
    client.h2.reset_stream(number, CANCEL)
    assert client.talk() == [(DATA, number, None), (CLOSED, number, CANCEL)]
    assert client.session.take(number) == (b"", False)


def test_closed_streams_give_their_flow_control_credit_back_to_the_connection() -> None:
    client = Client()
    for _ in range(2 * CONNECTION_CREDIT // STREAM_CREDIT):
        number = client.request(POST, end=False)
        client.talk()
        for _ in range(STREAM_CREDIT // 16384):
            client.h2.send_data(number, b"x" * 16384)
        client.h2.reset_stream(number, CANCEL)
        client.talk()
    assert client.h2.outbound_flow_control_window > CONNECTION_CREDIT // 2


def test_a_head_over_the_limit_is_reported_with_its_path() -> None:
    client = Client(head_bytes=1000)
    number = client.request([*GET, (b"a", b"x" * 1000)])
    assert client.talk() == [(TOO_LARGE, number, b"GET / HTTP/1.1\r\nhost: a.example\r\n\r\n")]
    number = client.request([*GET[:3], (b":path", b"/" + b"x" * 1500)])
    assert client.talk() == [(TOO_LARGE, number, b"GET /" + b"x" * 999 + b" HTTP/1.1\r\nhost: a.example\r\n\r\n")]
    assert client.session.respond(number, OK, b"", True, b"") == 0
    client.talk()
    assert client.responses[number].ended


@pytest.mark.parametrize(
    "fields",
    [[(b"a%d" % number, b"1") for number in range(6)], [(b"cookie", b"a=1")] * 1001],
    ids=["fields", "cookies"],
)
def test_a_head_with_too_many_fields_counts_as_over_the_limit(fields: Fields) -> None:
    client = Client(header_count=5)
    number = client.request([*GET, *fields])
    assert client.talk()[0][:2] == (TOO_LARGE, number)


def test_a_head_far_over_the_limit_ends_the_connection() -> None:
    """Heads are compressed, so a client could make the balancer read a thousand times as many bytes as it sends."""
    client = Client(head_bytes=1000)
    client.request([*GET, *[(b"a", b"x" * 500)] * 10])
    with pytest.raises(ConnectionError) as caught:
        client.send()
    assert caught.value.args == (ENHANCE_YOUR_CALM,)


def test_trailer_fields_over_the_limit_reset_the_stream() -> None:
    client = Client(head_bytes=1000)
    number = client.request(POST, end=False)
    client.talk()
    client.h2.send_headers(number, [(b"a", b"x" * 1000)], end_stream=True)
    assert client.talk()[-1] == (CLOSED, number, ENHANCE_YOUR_CALM)


def test_content_that_is_not_as_long_as_announced_resets_the_stream() -> None:
    client = Client()
    number = client.request([*POST, (b"content-length", b"3")], end=False)
    client.talk()
    client.session.take(number)
    client.h2.send_data(number, b"x", end_stream=True)
    client.talk()
    assert client.session.take(number) == (b"", False)
    assert client.responses[number].reset == PROTOCOL_ERROR


def test_another_frame_inside_a_request_head_ends_the_connection() -> None:
    client = Client()
    client.request(GET)
    client.h2.clear_outbound_data_buffer()
    cut = HeadersFrame(1, b"\x82").serialize() + RstStreamFrame(1, CANCEL).serialize()
    assert client.session.feed(cut) == []
    client.receive()
    assert client.end is not None
    assert client.end.error_code == PROTOCOL_ERROR
    assert client.session.over


def test_no_request_begins_after_the_end_of_the_connection() -> None:
    """GOAWAY says that later requests were not processed, so a client may send them again."""
    client = Client()
    first = client.request(GET)
    client.talk()
    client.session.announce_end()
    (announced,) = frames_of(client.session.pull(1000))
    client.session.end(0)
    client.request(GET)
    assert client.send() == []
    ended, *resets = frames_of(client.session.pull(1000))  # newer versions of libnghttp2 send no reset
    assert isinstance(announced, GoAwayFrame)
    assert isinstance(ended, GoAwayFrame)
    assert ended.last_stream_id == first
    assert [reset.error_code for reset in resets] in ([], [REFUSED_STREAM])
    assert not client.session.over
    client.session.respond(first, OK, b"", True, b"")
    client.session.pull(1000)
    assert client.session.over
