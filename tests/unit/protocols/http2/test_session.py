"""The session: its arguments, its limits, and its state after an error."""

import pytest
from h2.errors import ErrorCodes
from hyperframe.frame import DataFrame, Frame, GoAwayFrame, HeadersFrame, PingFrame, RstStreamFrame, SettingsFrame

from balancer.protocols.http2 import _session as compiled
from balancer.protocols.http2 import session
from balancer.protocols.http2.session import CANCEL, ENHANCE_YOUR_CALM, PREFACE, PROTOCOL_ERROR, Session, goaway
from tests.support.clients.session_client import GET, POST, Client

OK = b"HTTP/1.1 200 OK\r\n\r\n"


@pytest.mark.parametrize("number", [-1, 0, 2, 3, 2**31, 2**32 + 1, 2**64 + 1, -(2**70)])
def test_unknown_stream_numbers_are_treated_as_closed_streams(number: int) -> None:
    client = Client()
    client.request(GET)
    client.talk()  # stream 1 is open now, and 2 ** 32 + 1 must not be read as 1
    session = client.session
    assert session.take(number) == (b"", False)
    assert session.trailers(number) == b""
    assert session.queued(number) == 0
    assert session.respond(number, OK, b"x", True, b"") == -1
    assert session.send(number, b"x", True, b"") == -1
    session.reset(number, CANCEL)
    assert session.pull(1000) == b""


def test_arguments_of_wrong_types_are_refused() -> None:
    session = Client().session
    for call in (session.take, session.trailers, session.queued, session.pull, session.end, session.feed):
        with pytest.raises(TypeError):
            call("1")  # type: ignore[operator]


def test_bytes_of_another_protocol_end_the_session() -> None:
    session = Session(100, 65535, 65535, 1000, 100)
    with pytest.raises(ConnectionError) as caught:
        session.feed(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
    assert caught.value.args == (PROTOCOL_ERROR,)


def test_error_codes_have_their_registered_numbers_and_names() -> None:
    assert [code.name for code in sorted(ErrorCodes)] == list(session.ERRORS)
    codes = {name: value for name, value in vars(session).items() if name in session.ERRORS}
    assert codes == {name: ErrorCodes[name] for name in codes}


def test_a_goaway_frame_names_the_last_stream_and_the_error() -> None:
    expected = GoAwayFrame(0, last_stream_id=2**31 - 1, error_code=PROTOCOL_ERROR).serialize()
    assert goaway(2**31 - 1, PROTOCOL_ERROR) == expected


@pytest.mark.parametrize(("stream", "fault"), [(0, 0), (1, PROTOCOL_ERROR)])
def test_the_goaway_with_which_grpc_go_closes_is_no_fault(stream: int, fault: int) -> None:
    client = Client()
    client.talk()
    frame = goaway(2**31 - 1, 0)
    client.session.feed(frame[:5] + stream.to_bytes(4) + frame[9:])
    client.receive()
    assert (client.session.over, client.session.fault) == (True, fault)


def test_after_an_error_a_session_does_nothing() -> None:
    client = Client()
    number = client.request(POST, end=False)
    client.talk()
    pings = PingFrame(0, b"12345678").serialize() * 200
    for _ in range(2):
        with pytest.raises(ConnectionError) as caught:
            client.session.feed(pings)
        assert caught.value.args == (ENHANCE_YOUR_CALM,)
    session = client.session
    assert session.over
    assert (session.take(number), session.respond(number, OK, b"", True, b"")) == ((b"", False), -1)
    session.reset(number, CANCEL)
    session.announce_end()
    session.end(0)
    assert session.pull(1000) == b""


@pytest.mark.parametrize(
    "frames",
    [
        [PingFrame(0, b"12345678")] * 200,
        [SettingsFrame(0)] * 200,
        [frame for number in range(3, 4003, 2) for frame in (HeadersFrame(number, b"\x82", flags=["END_HEADERS"]),)],
    ],
    ids=["PING", "SETTINGS", "refused requests"],
)
def test_the_queue_for_a_client_that_does_not_read_is_limited(frames: list[Frame]) -> None:
    session = Session(1, 65535, 65535, 1000, 100)
    session.feed(PREFACE + SettingsFrame(0).serialize())
    with pytest.raises(ConnectionError) as caught:
        session.feed(b"".join(frame.serialize() for frame in frames))
    assert caught.value.args == (ENHANCE_YOUR_CALM,)


def test_the_number_of_interim_responses_is_limited() -> None:
    client = Client()
    number = client.request(GET)
    client.talk()
    for _ in range(10_000):
        client.session.respond(number, b"HTTP/1.1 102 Processing\r\n\r\n", b"", False, b"")
    client.session.respond(number, OK, b"", True, b"")
    client.talk()
    assert 100 < len(client.responses[number].interim) < 1000
    assert client.responses[number].ended


def test_a_head_in_several_frames_is_one_request_however_the_frames_are_split() -> None:
    client = Client()
    number = client.request([*GET, (b"a", b"x" * 60_000)])  # HEADERS and CONTINUATION frames
    data = client.h2.data_to_send()
    events = [event for at in range(len(data)) for event in client.session.feed(data[at : at + 1])]
    assert [event[1] for event in events] == [number]


def test_resets_are_counted() -> None:
    client = Client()
    client.request(GET)
    client.talk()
    client.session.feed(RstStreamFrame(1, CANCEL).serialize())
    assert client.session.counts()[1] == 1


def test_only_libnghttp2_can_be_loaded() -> None:
    with pytest.raises(OSError, match="cannot open"):
        compiled.load("/nowhere/libnghttp2.so.14")
    with pytest.raises(OSError, match="nghttp2_version is missing"):
        compiled.load("libc.so.6")
    Client()  # the library that was loaded first is still in use


def test_invalid_settings_are_refused() -> None:
    with pytest.raises(ValueError, match="refuses the settings"):
        Session(100, 2**31, 65535, 1000, 100)


def test_many_frames_are_read_in_steps() -> None:
    """Otherwise a client could stop the event loop for many milliseconds."""
    client = Client()
    number = client.request(POST, end=False)
    client.talk()
    frames = DataFrame(number, b"x").serialize() * 5001
    session = client.session
    session.feed(frames[:-3])
    taken = [len(session.take(number)[0])]
    while session.behind:
        session.feed(b"")
        taken.append(len(session.take(number)[0]))
    session.feed(frames[-3:])
    assert taken == [2000, 2000, 1000]
    assert session.take(number) == (b"x", False)


def test_waiting_frames_are_processed_before_new_frames() -> None:
    client = Client()
    number = client.request(POST, end=False)
    client.talk()
    client.session.feed(b"".join(DataFrame(number, b"%d" % (at % 10)).serialize() for at in range(2005)))
    client.session.feed(DataFrame(number, b"end", flags=["END_STREAM"]).serialize())
    content, last = client.session.take(number)
    assert (content[-8:], last) == (b"01234end", True)


def test_a_session_can_still_be_closed_after_a_lack_of_memory() -> None:
    """In each turn of the loop, another allocation of a Python object fails."""
    testcapi = pytest.importorskip("_testcapi")
    raised = 0
    for number in range(1, 60):
        client = Client()
        first, second = client.request(POST, end=False), client.request(GET)
        client.h2.send_data(first, b"x" * 100)
        client.h2.reset_stream(second, CANCEL)
        data, more = client.h2.data_to_send(), DataFrame(first, b"y" * 1000).serialize()
        session = client.session
        testcapi.set_nomemory(number, number + 1)
        try:
            session.feed(data)
            session.feed(more)
            session.take(first)
            session.respond(first, OK, b"x" * 1000, False, b"")
            session.send(first, b"y" * 1000, True, b"A: b\r\n")
            session.pull(100_000)
        except MemoryError:
            raised += 1
        finally:
            testcapi.remove_mem_hooks()
        session.reset(first, CANCEL)
        session.end(0)
        session.pull(100_000)
    assert raised > 5
