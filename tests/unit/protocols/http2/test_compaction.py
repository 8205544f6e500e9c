"""Idle sessions return memory to the kernel, and go on as if nothing had happened."""

import mmap
from pathlib import Path

import pytest

from balancer.protocols.http2.session import CONNECTION_CREDIT, REQUEST, STREAM_CREDIT, Session
from tests.support.clients.session_client import GET, Client

HEAD = b"HTTP/1.1 200 OK\r\nServer: origin\r\nX-Large: %b\r\n\r\n"
STATM = Path("/proc/self/statm")


def compact_all() -> None:
    Session.compact_idle(0, 1_000_000)


def test_both_compression_tables_survive() -> None:
    client = Client()
    for _ in range(3):
        number = client.request([*GET, (b"user-agent", b"a browser")])
        compact_all()
        assert client.talk() == [
            (REQUEST, number, b"GET / HTTP/1.1\r\nhost: a.example\r\nuser-agent: a browser\r\n\r\n")
        ]
        compact_all()
        client.session.respond(number, HEAD % b"x", b"content", True, b"")
        compact_all()
        client.talk()
        assert client.responses[number].head == [(b":status", b"200"), (b"server", b"origin"), (b"x-large", b"x")]


def test_a_frame_that_waits_in_the_buffer_of_the_library_survives() -> None:
    client = Client()
    number = client.request(GET)
    client.talk()
    value = b"0123456789~" * 4000  # several frames
    client.session.respond(number, HEAD % value, b"content", True, b"")
    assert client.session.pull(0) == b""
    compact_all()
    client.talk()
    response = client.responses[number]
    assert (response.head[-1], response.content, response.ended) == ((b"x-large", value), b"content", True)


def test_streams_survive_after_their_table_has_grown() -> None:
    client = Client(streams=300)
    numbers = [client.request(GET) for _ in range(300)]
    client.talk()
    compact_all()
    for number in numbers:
        client.session.respond(number, HEAD % b"x", b"%d" % number, True, b"")
    client.talk()
    assert [int(client.responses[number].content) for number in numbers] == numbers


@pytest.mark.skipif(mmap.PAGESIZE != 4096 or not STATM.exists(), reason="needs Linux with pages of 4 KiB")
def test_only_sessions_that_were_idle_long_enough_return_their_pages() -> None:
    def resident_pages() -> int:
        return int(STATM.read_text(encoding="ascii").split()[1])

    sessions = [Session(100, STREAM_CREDIT, CONNECTION_CREDIT, 65536, 100) for _ in range(4000)]
    compact_all()
    before = resident_pages()
    for _ in range(5):
        assert all(session.pending for session in sessions)  # a use
        assert Session.compact_idle(2, len(sessions))
    in_use = resident_pages()
    assert in_use > before + len(sessions) // 2
    Session.compact_idle(2, len(sessions))
    Session.compact_idle(2, len(sessions))
    assert resident_pages() < in_use - len(sessions) // 2
