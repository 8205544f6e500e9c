"""The limits for responses that clients do not read: a timeout for each one, and a maximum size for all together."""

import gc
import struct
from types import SimpleNamespace
from typing import Any, cast

import pytest
from structlog.testing import capture_logs

from balancer.errors import CLIENT_STALLED, UNREAD_FLOOD, Outcome
from balancer.protocols.http2.session import CANCEL, CONNECTION_CREDIT, STREAM_CREDIT, Session
from balancer.proxy.downstream import unread_responses
from balancer.proxy.downstream.floods import Floods
from balancer.proxy.downstream.unread_responses import Reader, UnreadResponses
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.timers import TimerWheel
from tests.support.clients.frame_client import INITIAL_WINDOW_SIZE, credit
from tests.support.clients.frames import HEADERS, PREFACE, SETTINGS, frame

PART = b"p" * 100_000
HEAD = b"HTTP/1.1 200 OK\r\n\r\n"


class Connection:
    """A session with `streams` responses. At first, the client reads none of them."""

    blocked = False
    peer = "192.0.2.1"

    def __init__(self, streams: int) -> None:
        self.session = Session(100, STREAM_CREDIT, CONNECTION_CREDIT, 65536, 100)
        self.listener: Any = SimpleNamespace(name="web", timeouts=SimpleNamespace(send=30.0))
        self.dropped: dict[int, Outcome] = {}
        data = PREFACE + frame(SETTINGS, payload=struct.pack(">HI", INITIAL_WINDOW_SIZE, 0))
        for number in range(1, 2 * streams, 2):
            data += frame(HEADERS, 5, number, b"\x82\x84\x86\x41\x01a")  # GET, /, http, and an authority
        self.session.feed(data)
        for number in range(1, 2 * streams, 2):
            self.session.respond(number, HEAD, PART, True, b"")
        self.session.pull(1 << 20)

    def take(self, stream: int, size: int = 10) -> None:
        """The client takes a part of a response."""
        self.session.feed(credit(0, size) + credit(stream, size))
        self.session.pull(1 << 20)

    def may_pause(self, number: int) -> bool:
        return False

    def drop(self, number: int, outcome: Outcome) -> None:
        self.dropped[number] = outcome
        self.session.reset(number, CANCEL)


@pytest.fixture
def responses(monkeypatch: pytest.MonkeyPatch) -> UnreadResponses:
    monkeypatch.setattr(unread_responses, "MOST", 2_000_000)
    monkeypatch.setattr(unread_responses, "RELIEF", 250_000)
    monkeypatch.setattr(unread_responses, "FAIR", 500_000)
    return UnreadResponses(TimerWheel(), Floods(Registry()))


def reader(connection: Connection, responses: UnreadResponses) -> Reader:
    made = Reader(cast(Any, connection), responses)
    made.wait(0.0)
    return made


def test_a_stream_without_progress_is_reset_after_the_timeout(responses: UnreadResponses) -> None:
    connection = Connection(3)
    watch = reader(connection, responses)
    while watch.deadline < 29.0:
        watch.on_deadline(watch.deadline)
    connection.take(3)
    while not connection.dropped:
        now = watch.deadline
        watch.on_deadline(now)
    assert 30.0 <= now < 35.0
    assert connection.dropped == {1: CLIENT_STALLED, 5: CLIENT_STALLED}
    while 3 not in connection.dropped:
        now = watch.deadline
        watch.on_deadline(now)
    assert 58.0 <= now < 65.0
    watch.on_deadline(watch.deadline)
    assert watch.deadline == float("inf"), "nothing waits any more"


def test_the_worker_resets_the_longest_stalled_responses_first(responses: UnreadResponses) -> None:
    greedy, modest = Connection(25), Connection(4)
    reader(greedy, responses)
    reader(modest, responses)
    greedy.take(1)
    assert greedy.session.unread > 2_000_000
    with capture_logs() as logged:
        responses.relieve()
    assert greedy.session.unread <= 1_750_000
    assert set(greedy.dropped.values()) == {UNREAD_FLOOD}
    assert 1 not in greedy.dropped, "the client has taken a part of it"
    assert modest.dropped == {}, "a client that holds little is safe"
    assert [line["client"] for line in logged] == ["192.0.2.1"]


def test_the_end_of_a_session_frees_its_memory(responses: UnreadResponses) -> None:
    gc.collect()  # sessions of earlier tests
    before = Connection(0).session.unread
    connection = Connection(10)
    assert connection.session.unread - before == 10 * len(PART)
    connection.take(1, len(PART))
    assert connection.session.unread - before == 9 * len(PART)
    del connection
    assert Connection(0).session.unread == before
