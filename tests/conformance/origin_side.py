"""The parts of a run that are the same for HTTP/1.1 and HTTP/2: some steps, and what the origin received."""

import ssl
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from tests.conformance.model import AwaitOrigin, Finish, Mode, Reset, Send
from tests.support.clients.raw_client import Pulse, Wire
from tests.support.clients.raw_messages import Message
from tests.support.origins.raw_origin import PROBE_TARGET, OriginConnection, RawOrigin, Reply
from tests.support.real_parts.peers import Lane as Addresses

PATIENCE = 4.0
"""Seconds to wait for an expected event. All targets need much less, and all default timeouts are much longer."""

PROBE = b"GET /probe HTTP/1.1\r\nHost: probe\r\n\r\n"


@dataclass
class Lane:
    """An origin, and the addresses of the proxy that lead to it. Only one case at a time uses a lane."""

    origin: RawOrigin
    addresses: Addresses


@dataclass
class Arrived:
    """One request that arrived at the origin."""

    connection: int
    message: Message


@dataclass(kw_only=True)
class OriginSide:
    """What arrived at the origin, and how the proxy treated its connections to the origin."""

    arrived: list[Arrived]
    fragments: dict[int, bytes]  # by connection: bytes after its last request, or all bytes if there is no request
    connections: int  # the number of connections to the origin, without one that carried only the probe
    ended_upstream: list[bool]  # for each connection, whether the proxy ended it
    probe_connection: int  # the connection on which the probe arrived, or -1 if it did not arrive
    probes: int  # the number of probes that reached the origin
    values: dict[bytes, bytes] = field(default_factory=dict)


class OriginRun:
    """Lets the origin play its script, and finds out what arrived there."""

    def __init__(self, lane: Lane, variant: str, mode: Mode, tls: ssl.SSLContext) -> None:
        self.lane = lane
        self.mode = mode
        self.address = lane.addresses[variant, mode.tls]
        self.tls = tls if mode.tls else None
        self.pulse: Pulse = lane.origin.pulse
        self._sent = 0  # the number of bytes that the client has sent

    async def take(self, step: object, wire: Wire) -> bool:
        """Do a step that exists for both protocols. Return False if `step` is of another kind."""
        if isinstance(step, Send):
            start, self._sent = self._sent, self._sent + len(step.data)
            await wire.send(step.data, self.mode.request_cuts(start, len(step.data)))
        elif isinstance(step, AwaitOrigin):
            await self.pulse.until(self.origin_has(step.data), PATIENCE)
        elif isinstance(step, Finish):
            await wire.consumed()
            wire.finish()
        elif isinstance(step, Reset):
            await wire.consumed()
            wire.reset()
        else:
            return False
        return True

    def play(self, script: Iterable[Reply]) -> None:
        """Let the origin answer as in `script`. The mode decides where these answers are cut."""
        sent_replies = 0

        def cuts(data: bytes) -> Iterable[int]:
            nonlocal sent_replies
            start = sent_replies
            sent_replies += len(data)
            return self.mode.reply_cuts(start, len(data))

        self.lane.origin.begin(script, cuts)

    def upstream_is_over(self) -> bool:
        """Whether the proxy has ended all its connections to the origin."""
        return all(connection.wire.ended for connection in self.lane.origin.connections)

    def origin_has(self, data: bytes) -> Callable[[], bool]:
        """Whether the origin has received `data`, on any connection."""
        return lambda: any(data in connection.wire.received for connection in self.lane.origin.connections)

    async def probe_apart(self) -> bool:
        """Send a request on a new connection, and return whether it was answered. Everything that was forwarded earlier
        has then arrived.
        """
        probe = await Wire.connect(self.lane.addresses["plain", False], self.pulse)
        try:
            await probe.send(PROBE)
            await self.pulse.until(lambda: bool(probe.ended) or probe.received.endswith(b"\r\n\r\nprobe"), PATIENCE)
            return probe.received.endswith(b"\r\n\r\nprobe")
        finally:
            probe.close()

    async def upstream_ends(self) -> None:
        """Wait until the proxy has ended the connections to the origin that served this case."""
        probes = {id(c) for c, start in self.lane.origin.arrivals if _is_probe(c, start)}
        others = [c for c in self.lane.origin.connections if id(c) not in probes]
        await self.pulse.until(lambda: all(c.wire.ended for c in others), PATIENCE)

    def origin_side(self) -> OriginSide:
        """Return everything that the origin has received so far."""
        origin = self.lane.origin
        number = {id(connection): index for index, connection in enumerate(origin.connections)}
        arrived, probe, probes = [], -1, 0
        last: dict[int, Message] = {}
        for connection, start in origin.arrivals:
            message = connection.at(start)
            assert message is not None
            index = number[id(connection)]
            last[index] = message
            if message.target == PROBE_TARGET:
                probe = index
                probes += 1
            else:
                arrived.append(Arrived(index, message))
        fragments = {}
        for index, connection in enumerate(origin.connections):
            latest = last.get(index)
            if latest is None:
                fragments[index] = bytes(connection.wire.received)
            elif latest.complete and not latest.broken:
                fragments[index] = bytes(connection.wire.received[latest.end :])
        used = {entry.connection for entry in arrived}
        return OriginSide(
            arrived=arrived,
            fragments={index: data for index, data in fragments.items() if data},
            connections=sum(1 for index in range(len(origin.connections)) if index in used or index != probe),
            ended_upstream=[connection.peer_left for connection in origin.connections],
            probe_connection=probe,
            probes=probes,
            values={
                b"<port>": b"443" if self.mode.tls else b"80",
                b"<proto>": b"https" if self.mode.tls else b"http",
                b"<client>": b"127.0.0.1",
                b"<backend>": b"127.0.0.1:%d" % origin.port,
            },
        )


def _is_probe(connection: OriginConnection, start: int) -> bool:
    message = connection.at(start)
    return message is not None and message.target == PROBE_TARGET
