"""`python -m tests.fuzz.quic_connections`: fuzz the extension for HTTP/3 through a socket on loopback.

An input is one connection with random steps of a real client, and random calls on the server's side. Some inputs add
damaged packets, odd frames of HTTP/3, or odd frames of QUIC. The seed determines the steps, but not keys and timing.
`python -m tests.fuzz.sanitized --peer quic` runs this with the sanitizers.
"""

import contextlib
import logging
import random
import socket
import sys
from collections import defaultdict
from typing import Any

from aioquic.buffer import encode_uint_var
from aioquic.h3.connection import encode_frame

from balancer.protocols.http2.session import REQUEST
from balancer.transport.quic.server import GONE
from tests.fuzz.numbered import Campaign
from tests.support.clients.http3_client import CONTROL, Http3Client, fields_frame
from tests.support.network.quic_site import OK, QuicSite, pattern

KINDS = ("valid", "packets", "http3", "quic")
_SIZES = (0, 1, 5, 100, 1200, 5000, 30_000)
_NAMES = (b":path", b":method", b"host", b"cookie", b"content-length", b"priority", b"te", b"x", b"X", b"", b"x\r\ny")
_VALUES = (b"", b"0", b"5", b"/", b"u=1, i", b"u=9", b"u=", b" a", b"a\r\nsmuggled: 1", b"\0", b"v" * 3000)
# Types of QUIC frames, and how many integers follow (RFC 9000 section 19).
_QUIC_FRAMES = ((2, 4), (4, 3), (5, 2), (6, 3), (11, 2), (15, 3), (16, 1), (17, 2), (21, 2), (25, 1), (26, 8))


def damaged(rng: random.Random, data: bytes) -> bytes:
    at = min(rng.randrange(rng.choice((8, 60, 1200))), len(data))
    return data[:at] + rng.randbytes(rng.randrange(3)) + data[at + rng.choice((1, 1, 2, 2000)) :]


class Client(Http3Client):
    noise: random.Random | None = None
    _delayed = b""

    def transmit(self, packet: bytes) -> None:
        if self.noise is not None:
            super().transmit(damaged(self.noise, packet))
            if self.connected and self.noise.random() < 0.2:
                packet, self._delayed = self._delayed, packet
        super().transmit(packet)

    def move(self, place: int) -> None:
        """Continue from another address, which may be an earlier one."""
        port = self.socket.getsockname()[1]
        moved = socket.socket(type=socket.SOCK_DGRAM)
        with contextlib.suppress(OSError):  # if the address is taken, `connect` chooses another port
            moved.bind((f"127.0.66.{place + 1}", port))
        moved.connect(self.socket.getpeername())
        self.socket.close()
        self.socket = moved

    def inject(self, kind: int, content: bytes) -> None:
        """Put a frame of QUIC into the next packet."""

        def write(builder: Any, **_: object) -> None:
            builder.start_frame(kind, capacity=len(content) + 1).push_bytes(content)
            del self.quic._write_connection_limits

        vars(self.quic)["_write_connection_limits"] = write


class Run:
    def __init__(self, rng: random.Random, site: QuicSite, client: Client) -> None:
        self.rng, self.site, self.client = rng, site, client
        self.streams = [client.begin(last=False)]
        self.given: defaultdict[int, bytes] = defaultdict(bytes)

    def valid(self) -> None:
        rng, client = self.rng, self.client
        stream, last = rng.choice(self.streams[-4:]), rng.random() < 0.4
        match rng.randrange(12):
            case 0 | 1 | 2 | 3:
                self.streams.append(client.begin("/", rng.choice(("GET", "POST")), last=last))
            case 4 | 5 | 6 | 7:
                trailers = [(b"t", b"v" * rng.choice(_SIZES[:6]))] * (last and rng.random() < 0.5)
                client.send(stream, pattern(rng.choice(_SIZES)), last=last, trailers=trailers)
            case 8 | 9:
                rng.choice((client.quic.reset_stream, client.quic.stop_stream))(stream, 0x10C)
            case 10:
                client.quic.change_connection_id()
            case _:
                client.move(rng.randrange(3))

    packets = valid

    def http3(self) -> None:
        rng, quic = self.rng, self.client.quic
        fields = [(rng.choice(_NAMES), rng.choice(_VALUES)) for _ in range(rng.randrange(4))]
        stream = rng.choice((*self.streams[-2:], quic.get_next_available_stream_id(), CONTROL, 6, 10))
        match rng.randrange(5):
            case 0 | 1:
                self.streams.append(self.client.begin(fields=fields, last=rng.random() < 0.5))
                return
            case 2:
                stream, frame = CONTROL, encode_frame(0xF0700, bytes([4 * rng.randrange(5)]) + rng.choice(_VALUES))
            case 3:
                frame = fields_frame(fields)
            case _:
                frame = encode_frame(rng.choice((0, 1, 2, 3, 4, 7, 13, 33)), rng.randbytes(rng.choice((0, 1, 2, 9))))
        frame = damaged(rng, frame) if rng.random() < 0.3 else frame
        cut = rng.randrange(10)
        quic.send_stream_data(stream, frame[:cut])
        self.client.flush()
        quic.send_stream_data(stream, frame[cut:], rng.random() < 0.2)

    def quic(self) -> None:
        kind, count = self.rng.choice(_QUIC_FRAMES)
        numbers = self.rng.choices((0, 0, 0, 0, 1, 2, 3, 4, 6, 7, 8, 12, 1000, 2**62 - 1), k=count)
        self.client.inject(kind, b"".join(map(encode_uint_var, numbers)))

    def call(self) -> None:
        rng, connection = self.rng, self.site.connection
        number = rng.choice((*(stream // 4 + 1 for stream in self.streams[-4:]), rng.choice((0, -1, 2**70))))
        content, last = rng.randbytes(rng.choice(_SIZES)), rng.random() < 0.4
        trailers = rng.choice((b"", b"T: 1\r\n"))
        match rng.randrange(12):
            case 0 | 1 | 2:
                self.given[number] += content * (connection.respond(number, OK, content, last, trailers) >= 0)
            case 3 | 4 | 5:
                self.given[number] += content * (connection.send(number, content, last, trailers) >= 0)
            case 6:
                connection.respond(number, b"HTTP/1.1 100 Continue\r\n\r\n", b"", False, b"")
            case 7:
                connection.reset(number, rng.choice((2, 2, 7, 8)))
            case 8:
                if rng.random() < 0.2:
                    rng.choice((connection.announce_end, connection.end, lambda: connection.close(0)))()
            case 9:
                rng.choice((connection.stalled, connection.waiting, connection.counts))()
            case _:
                rng.choice((connection.take, connection.has_body, connection.trailers, connection.credit))(number)
        assert b"\nsmuggled" not in connection.trailers(number)
        assert 0 <= connection.queued(number) <= connection.unsent < 2**30

    def check(self) -> None:
        site = self.site
        for stream, response in self.client.responses.items():
            given = self.given[stream // 4 + 1]
            assert given.startswith(response.body)
            assert not response.complete or response.reset is not None or given == response.body
        requests = site.seen(REQUEST)
        assert len(dict(requests)) == len(requests)
        assert not any(b"\nsmuggled" in head or b"\0" in head for _, head in requests), requests
        assert site.events[-1][0] == GONE
        assert site.connection.unread == site.connection.unsent == 0
        assert site.server.counters()[:2] == (0, 0)


def judge(seed: int, number: int) -> str:
    rng = random.Random(f"{seed}:{number}")
    kind = KINDS[number % len(KINDS)]
    with QuicSite(max_streams=rng.choice((4, 100)), head_bytes=2000, retry_above=rng.choice((0, 64))) as site:
        credit: dict[str, Any] = {name: rng.choice((100, 5000, 10**6)) for name in ("max_data", "max_stream_data")}
        client = Client(site.port, pump=site.pump, **credit)
        client.noise = random.Random(rng.random()) if kind == "packets" else None
        with contextlib.closing(client):
            for _ in range(50):
                client.step(0.001)
                if hasattr(site, "connection"):
                    break
            else:
                return f"{kind}: no handshake"
            run = Run(rng, site, client)
            for _ in range(rng.randrange(10, 80)):
                with contextlib.suppress(AssertionError, ValueError, RuntimeError):  # aioquic refuses ended streams
                    getattr(run, kind if rng.random() < 0.15 else "valid")()
                if rng.random() < 0.7:
                    client.step()
                run.call()
            label = f"{kind}: {site.seen(GONE)[0][1] or 'closed' if site.seen(GONE) else 'open'}"
    run.call()
    run.check()
    return label


logging.getLogger("quic").setLevel(logging.ERROR)
CAMPAIGN = Campaign("tests.fuzz.quic_connections", judge)

if __name__ == "__main__":
    sys.exit(CAMPAIGN.main(__doc__))
