"""Requests and responses between the extension and a real client."""

from collections.abc import Iterator
from unittest.mock import patch

import pytest
from aioquic.h3.connection import encode_frame
from aioquic.quic.packet import QuicTransportParameters

from balancer.protocols.http2 import session
from balancer.protocols.http2.misuse import Counts
from balancer.protocols.http2.session import CLOSED, DATA, MALFORMED, REQUEST, TOO_LARGE
from balancer.transport.quic.server import GONE, SENT
from tests.support.clients import http3_client as h3
from tests.support.clients.http3_client import Http3Client
from tests.support.network.quic_site import OK, QuicSite, needs_http3, pattern

pytestmark = needs_http3


@pytest.fixture
def site() -> Iterator[QuicSite]:
    with QuicSite(max_streams=4, head_bytes=2000, header_count=10) as site:
        yield site


@pytest.fixture
def client(site: QuicSite) -> Iterator[Http3Client]:
    with site.client() as client:
        client.wait(lambda: site.server.counters().connections)
        yield client


def exchange_until_silent(site: QuicSite, client: Http3Client) -> None:
    """Let paced packets, acknowledgements and probes pass, which would give the connection further turns."""
    before = None
    while before != (before := site.server.counters()):
        for _ in range(5):
            client.step(0.01)


def test_heads_have_the_form_of_http1(site: QuicSite, client: Http3Client) -> None:
    stream = client.begin("/a?b", fields=[(b"cookie", b"a=1"), (b"x", b"y"), (b"cookie", b"b=2")])
    head = b"GET /a?b HTTP/1.1\r\nhost: localhost\r\nx: y\r\ncookie: a=1; b=2\r\n\r\n"
    assert site.expect(client, REQUEST) == (1, head)
    site.connection.respond(1, b"HTTP/1.1 103 Early Hints\r\n\r\n", b"", False, b"")
    head = b"HTTP/1.1 200 OK\r\nCut: 1\r\nConnection: close\r\nX-Y: z\r\n\r\none "
    site.connection.respond(1, head, b"two ", False, b"", [(15, 23)])
    site.expect(client, SENT)
    site.connection.send(1, b"three", True, b"Sum: 6\r\n")
    expected = h3.Response(
        200, [(b"x-y", b"z")], bytearray(b"one two three"), [(b"sum", b"6")], [(103, [])], complete=True
    )
    assert client.response(stream) == expected
    assert site.connection.completed == 1


@pytest.mark.parametrize("size", [0, 1, 1_200_000])
def test_a_response_arrives_whole_and_leaves_nothing(site: QuicSite, client: Http3Client, size: int) -> None:
    response = client.request(f"/{size}")
    assert response.complete
    assert response.body == pattern(size)
    client.wait(lambda: not site.connection.unacknowledged)
    assert site.connection.unread == site.connection.unsent == 0


def test_the_end_of_a_response_can_come_alone(site: QuicSite, client: Http3Client) -> None:
    stream = client.begin()
    site.expect(client, REQUEST)
    site.connection.respond(1, OK, b"all", False, b"")
    client.wait(lambda: client.responses[stream].body and not site.connection.unacknowledged)
    site.connection.send(1, b"", True, b"")
    assert client.response(stream).complete


@pytest.fixture
def late_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients announce slow acknowledgements. This delays the server's probes, which ignore the congestion window."""
    monkeypatch.setattr(
        "aioquic.quic.connection.QuicTransportParameters",
        lambda **given: QuicTransportParameters(**given | {"max_ack_delay": 1000}),
    )


@pytest.mark.usefixtures("late_probes")
@pytest.mark.parametrize("uploading", [False, True])
def test_the_end_of_a_response_outlasts_a_full_congestion_window(
    site: QuicSite, client: Http3Client, uploading: bool
) -> None:
    """The content is acknowledged while the end still waits."""
    response = client.responses[client.begin(last=not uploading)]
    client.begin()
    client.wait(lambda: len(site.seen(REQUEST)) == 2)
    exchange_until_silent(site, client)
    site.connection.respond(1, OK, b"all", False, b"")
    acknowledgements: list[bytes] = []
    with patch.object(client, "transmit", acknowledgements.append):
        client.wait(lambda: response.body and acknowledgements)
    site.connection.respond(2, OK, pattern(200_000), True, b"")
    with patch.object(client, "arrived", list):
        client.wait(lambda: site.connection.unacknowledged > 1000)
        exchange_until_silent(site, client)
    site.connection.reset(2, session.CANCEL)  # its packets still fill the window
    site.connection.send(1, b"", True, b"")
    site.pump()
    for packet in acknowledgements:
        client.transmit(packet)
    site.pump()
    client.wait(lambda: response.complete and site.connection.unread == 0)
    assert response.body == b"all"


def test_a_stream_without_content_holds_up_no_other(site: QuicSite, client: Http3Client) -> None:
    responses = [client.responses[client.begin()] for _ in range(4)]
    client.wait(lambda: len(site.seen(REQUEST)) == 4)
    for number in range(1, 5):
        site.connection.respond(number, OK, b"", False, b"")
    client.wait(lambda: all(response.status for response in responses))
    exchange_until_silent(site, client)
    for number in range(1, 4):
        site.connection.send(number, b"", False, b"")
    site.connection.send(4, b"all", True, b"")
    client.wait(lambda: responses[3].complete, seconds=15)  # after 20 s, a ping would wake the connection


def test_a_closed_stream_makes_room_for_one_more(site: QuicSite, client: Http3Client) -> None:
    for _ in range(10):
        client.begin()
    for answered in range(6):
        client.wait(lambda: len(site.seen(REQUEST)) == 4 + answered)  # noqa: B023
        site.connection.respond(answered + 1, OK, b"", True, b"")


def test_an_upload_waits_until_it_is_taken_and_stops_no_other_request(site: QuicSite, client: Http3Client) -> None:
    stream = client.begin("/", "PUT", last=False)
    assert site.expect(client, REQUEST)[1].endswith(b"transfer-encoding: chunked\r\n\r\n")
    assert site.connection.has_body(1) is None
    client.send(stream, pattern(1_200_000), trailers=[(b"sum", b"7")])
    client.wait(lambda: client.quic._streams[stream].sender.highest_offset == session.STREAM_CREDIT)
    assert client.request("/1").complete
    assert site.connection.has_body(1)
    parts, last = [], False
    while not last:
        site.expect(client, DATA)
        part, last = site.connection.take(1)
        parts.append(part)
    assert len(parts[0]) < session.STREAM_CREDIT
    assert b"".join(parts) == pattern(1_200_000)
    assert site.connection.trailers(1) == b"sum: 7\r\n"


def test_an_early_response_arrives_and_the_upload_is_discarded(site: QuicSite, client: Http3Client) -> None:
    stream = client.begin("/50000", "PUT", [(b"content-length", b"9000000")], last=False)
    response = client.response(stream)
    client.send(stream, bytes(1_200_000))  # more than the credit of the connection, but less than announced
    client.wait(lambda: site.connection.discarded > 1_200_000)
    assert client.request("/1").complete
    assert (response.stopped, response.complete, response.body) == (None, True, pattern(50_000))
    assert not site.seen(DATA)


def test_a_broken_response_is_delivered_before_its_reset(site: QuicSite, client: Http3Client) -> None:
    stream = client.begin()
    site.expect(client, REQUEST)
    site.connection.respond(1, OK, pattern(90_000), False, b"")
    site.connection.reset(1, session.INTERNAL_ERROR)
    response = client.response(stream)
    assert (response.reset, response.complete, response.body) == (h3.INTERNAL_ERROR, False, pattern(90_000))


def test_a_refusing_server_sends_its_clients_to_tcp(site: QuicSite, client: Http3Client) -> None:
    site.server.refuse(True)
    assert client.request("/1").fields == [(b"alt-svc", b"clear")]


def test_a_refusal_has_the_code_of_http3(site: QuicSite, client: Http3Client) -> None:
    stream = client.begin()
    site.expect(client, REQUEST)
    site.connection.reset(1, session.REFUSED_STREAM)
    assert client.response(stream).reset == h3.REJECTED
    assert site.connection.respond(1, OK, b"", True, b"") == -1


@pytest.mark.parametrize("complete", [False, True])
def test_a_cancelled_request_is_reported_and_counted(site: QuicSite, client: Http3Client, complete: bool) -> None:
    stream = client.begin(last=complete)
    site.expect(client, REQUEST)
    (client.quic.stop_stream if complete else client.quic.reset_stream)(stream, h3.CANCELLED)
    assert site.expect(client, CLOSED) == (1, session.CANCEL)
    assert Counts(*site.connection.counts()).resets == 1


def test_a_client_without_credit_is_stalled(site: QuicSite, monkeypatch: pytest.MonkeyPatch) -> None:
    with site.client(max_stream_data=1000) as client:
        monkeypatch.setattr(client.quic, "_write_stream_limits", lambda **_: None)
        client.begin("/5000")
        site.expect(client, SENT)
        connection = site.connection
        client.wait(lambda: connection.credit(1) == 0 and connection.stalled() == [1])
        assert 4000 < connection.queued(1) == connection.unsent < 4100
        assert [(credit, number) for credit, _, number in connection.waiting()] == [(0, 1)]
        connection.reset(1, session.CANCEL)
        assert connection.unread == 0


def test_the_cancellation_of_a_complete_response_is_reported_if_content_waits(
    site: QuicSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    with site.client(max_stream_data=1000) as client:
        monkeypatch.setattr(client.quic, "_write_stream_limits", lambda **_: None)
        stream = client.begin("/5000")
        site.expect(client, SENT)
        client.quic.stop_stream(stream, 0x10C)  # H3_REQUEST_CANCELLED
        site.expect(client, session.CLOSED)
        assert site.connection.unsent == 0


@pytest.mark.parametrize("fields", [[(b"x", b"y" * 2000)], [(b"x", b"y")] * 11])
def test_a_head_over_a_limit_is_cut(site: QuicSite, client: Http3Client, fields: h3.Fields) -> None:
    client.begin(fields=fields)
    assert site.expect(client, TOO_LARGE) == (1, b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n")


def test_an_endless_head_ends_the_connection(site: QuicSite, client: Http3Client) -> None:
    client.request(fields=[(b"x", b"y")] * 1000)
    assert (client.closed, site.connection.fault) == (h3.EXCESSIVE_LOAD, session.ENHANCE_YOUR_CALM)


def begin_heads(client: Http3Client, count: int, size: int) -> list[int]:
    """Send heads with a cookie of this size, each without its last byte."""
    pseudo = [(b":method", b"GET"), (b":scheme", b"https"), (b":authority", b"localhost"), (b":path", b"/1")]
    frame = h3.fields_frame([*pseudo, (b"cookie", b"x" * size), (b"last", b"y")])
    streams = [4 * number for number in range(count)]
    for stream in streams:
        client.quic.send_stream_data(stream, frame[:-1])
    return streams


def test_all_requests_of_a_page_may_interleave_heads_of_half_the_limit() -> None:
    with QuicSite(head_bytes=2000) as site, site.client() as client:
        streams = begin_heads(client, 100, 800)
        exchange_until_silent(site, client)
        for stream in streams:
            client.quic.send_stream_data(stream, b"y", True)
        assert {client.response(stream).status for stream in streams} == {200}


def test_the_incomplete_heads_of_a_connection_have_a_limit() -> None:
    with QuicSite(head_bytes=2000) as site, site.client() as client:
        begin_heads(client, 100, 1600)
        client.wait(lambda: client.closed)
        assert client.closed == h3.EXCESSIVE_LOAD


@pytest.mark.parametrize("field", [(b"transfer-encoding", b"chunked"), (b"Upper", b"x"), (b"content-length", b"5")])
def test_a_malformed_request_is_not_passed_on(site: QuicSite, client: Http3Client, field: tuple[bytes, bytes]) -> None:
    assert (client.request(fields=[field]).reset or client.closed) == h3.MESSAGE_ERROR
    assert site.seen(MALFORMED)
    assert not site.seen(REQUEST)


def test_a_line_break_in_a_field_never_reaches_the_head(site: QuicSite, client: Http3Client) -> None:
    values = [b"\n", b"\r", b"\0", b"y\r\nz: 1", b"y" * 40 + b"\n" + b"y" * 40]
    fields = [(b"x\r\nz", b"1"), *((b"x", value) for value in values)]
    client.send(client.begin(fields=fields, last=False), b"", trailers=fields)
    assert site.expect(client, REQUEST)[1] == b"GET / HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n"
    client.wait(lambda: site.connection.take(1)[1])
    assert site.connection.trailers(1) == b""


def test_a_priority_update_may_arrive_byte_by_byte(client: Http3Client) -> None:
    for byte in encode_frame(0xF0700, b"\0u=1"):
        client.quic.send_stream_data(h3.CONTROL, bytes([byte]))
        assert client.request("/1").complete


@pytest.mark.parametrize("flood", [encode_frame(0x21, b"") * 21_000, encode_frame(0x21, bytes(90_000))], ids=len)
def test_a_flood_of_control_frames_ends_the_connection(client: Http3Client, flood: bytes) -> None:
    client.quic.send_stream_data(h3.CONTROL, flood)
    client.wait(lambda: client.closed == h3.EXCESSIVE_LOAD)


def test_the_end_in_two_steps_loses_no_request(site: QuicSite, client: Http3Client) -> None:
    first = client.begin()
    site.expect(client, REQUEST)
    site.connection.announce_end()
    assert client.request("/1").complete
    site.connection.end()
    assert client.request("/1").reset == h3.REJECTED
    site.connection.respond(1, OK, pattern(100_000), True, b"")
    assert client.response(first).body == pattern(100_000)
    assert site.expect(client, GONE) == (0, "")
    client.wait(lambda: client.closed == h3.NO_ERROR)
    assert client.goaways == [2**62 - 4, 8]
