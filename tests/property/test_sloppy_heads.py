"""A sloppy form of a valid message is refused, or arrives as one message in which h11 finds the same meaning.

Only a form with a doubtful end may be refused.
"""

from random import Random
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

import h11
import pytest

from balancer.errors import ProtocolError
from balancer.protocols.http1.repair import repair_request, repair_response
from tests.fuzz.grammar import pieces
from tests.fuzz.in_memory import Proxy, end_wire, run, wire_of
from tests.fuzz.plain_heads import make_head
from tests.fuzz.requests import RequestRun
from tests.support.running.tiers import others_in_full, scaled

NEXT = b"GET /next HTTP/1.1\r\nHost: a\r\n\r\n"
BODIES = (b"", b"hello", b"\n\na\n", b"\r\n\r\n", NEXT)
SIZES = others_in_full([500, scaled(20_000)])


class Sloppy(NamedTuple):
    data: bytes
    body: bytes
    has_bare_lf: bool
    is_doubtful: bool


def spaces(rng: Random, least: int = 1) -> bytes:
    return b" " * (least + rng.choice((0, 0, 1, 3)))


def sloppy(rng: Random, first: bytes, *more: bytes) -> Sloppy:
    body = rng.choice(BODIES)
    is_chunked = rng.random() < 0.4
    if is_chunked:
        framing = b"Transfer-Encoding: chunked"
        framed = b"".join(b"%x%b\r\n%b\r\n" % (len(part), spaces(rng, 0), part) for part in dict.fromkeys((body, b"")))
    else:
        framing = b"Content-Length:%b%0*d%b" % (spaces(rng, 0), rng.choice((1, 4, 25)), len(body), spaces(rng, 0))
        framed = body
    fields = [framing, b"X-Note: a  \xe9\\ 007", *more]
    rng.shuffle(fields)
    ends = rng.choice(([b"\r\n"], [b"\n"], [b"\r\n", b"\n"]))
    head = b"".join(line + rng.choice(ends) for line in (first, *fields, b""))
    return Sloppy(head + framed, body, b"\n" in head.replace(b"\r\n", b""), is_chunked and len(ends) > 1)


def only_message(reader: h11.Connection, data: bytes, sent: Sloppy):
    assert b"\n" not in data.partition(b"\r\n\r\n")[0].replace(b"\r\n", b""), "h11 would accept a bare LF"
    reader.receive_data(data)
    head = reader.next_event()
    body = b""
    while isinstance(event := reader.next_event(), h11.Data):
        body += event.data
    assert isinstance(event, h11.EndOfMessage), sent
    assert (body, reader.trailing_data[0]) == (sent.body, b""), sent
    assert (b"x-note", b"a  \xe9\\ 007") in head.headers, sent
    return head


@pytest.mark.parametrize("count", SIZES)
def test_a_sloppy_request_keeps_its_meaning(count: int) -> None:
    async def story(proxy: Proxy) -> None:
        for rng in map(Random, range(count)):
            method = rng.choice((b"POST", b"LIST", b"RPC_IN_DATA"))
            target = b"/" + b"".join(
                rng.choices((b"a", b"b/", b"\\", b"?", b"%41", b"\xc3\xa9", b"\x85", b"\xff"), k=5)
            )
            origin = rng.choice((b"", b"", b"http://a:80", b"https://A:443", b"ws://a"))
            first = method + spaces(rng) + origin + target + spaces(rng) + b"HTTP/1.1" + spaces(rng, 0)
            sent = sloppy(rng, first, b"Host: a", *rng.choice(((), (b"Expect:",))))
            play = RequestRun(proxy, proxy.connect("plain"))
            play.feed(pieces(rng, sent.data + NEXT), eager=rng.random() < 0.5)
            rest, told = play.finish()
            proxy.gone(play.client)
            assert not rest, sent
            if sent.is_doubtful and told.startswith(b"HTTP/1.1 400"):
                assert not play.sent, sent
                continue
            assert len(play.sent) == (1 if sent.has_bare_lf else 2), sent
            head = only_message(h11.Connection(h11.SERVER), play.sent[0], sent)
            assert (head.method, unquote_to_bytes(head.target)) == (method, unquote_to_bytes(target)), sent
            assert (b"host", b"a") in head.headers, sent

    run(story)


@pytest.mark.parametrize("count", SIZES)
def test_a_sloppy_response_keeps_its_meaning(count: int) -> None:
    async def story(proxy: Proxy) -> None:
        for rng in map(Random, range(count)):
            version = rng.choice((b"1.1", b"1.1", b"1.0", b"2.0", b"2"))
            status = rng.choice((200, 404))
            sent = sloppy(rng, b"HTTP/%b%b%d%b" % (version, spaces(rng), status, rng.choice((b"", b" So", b"\tSo"))))
            upstream, client = proxy.idle_upstream(), proxy.connect("plain")
            client.data_received(NEXT)
            for piece in pieces(rng, sent.data):
                upstream.data_received(piece)
            reader = h11.Connection(h11.CLIENT)
            reader.send(h11.Request(method="GET", target="/next", headers=[("Host", "a")]))
            assert only_message(reader, bytes(wire_of(client).written), sent).status_code == status
            assert upstream.closed == (sent.has_bare_lf or version != b"1.1"), sent
            proxy.gone(client)
            if upstream.closed:
                end_wire(upstream)

    run(story)


@pytest.mark.parametrize("count", others_in_full([3000, scaled(200_000)]))
@pytest.mark.parametrize("repair", [repair_request, repair_response])
def test_the_repair_of_any_bytes_gives_one_head_or_a_refusal(repair, count: int) -> None:
    rng = Random(1)
    for _ in range(count):
        raw = make_head(rng, is_request=repair is repair_request).replace(b"\r\n", b"\n", rng.randrange(4))
        try:
            head = repair(raw).raw
        except ProtocolError:
            continue
        assert head.index(b"\r\n\r\n") == len(head) - 4, raw
        assert head.count(b"\n") == head.count(b"\r\n") <= raw.count(b"\n"), raw
        assert repair(head).raw == head, raw
