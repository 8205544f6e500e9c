"""Runs one case of HTTP/2 in one mode, and records what the client and the origin received."""

import ssl
from collections.abc import Callable
from dataclasses import dataclass

from tests.conformance.http2.frames import get
from tests.conformance.http2.model import (
    AwaitContent,
    AwaitEnd,
    AwaitSettings,
    ConnectionFault,
    Http2Case,
    Result,
    Sent,
)
from tests.conformance.http2.view import ServerView
from tests.conformance.model import Mode, Partial
from tests.conformance.origin_side import PATIENCE, Lane, OriginRun, OriginSide
from tests.support.clients.raw_client import Wire

PROBE_STREAM = 2**31 - 1
"""The highest stream number, so that cases can use all other numbers."""


@dataclass(kw_only=True)
class Http2Observation(OriginSide):
    """Everything that a verdict needs."""

    view: ServerView
    client_end: str
    probe_answered: bool
    probed_on_client: bool


class Http2Run(OriginRun):
    """One run of a case, in one mode."""

    def __init__(self, lane: Lane, case: Http2Case, mode: Mode, tls: ssl.SSLContext) -> None:
        super().__init__(lane, case.variant, mode, tls)
        self.case = case
        self.view = ServerView()

    async def observe(self) -> Http2Observation:
        """Run the case. Raises OSError if the target cannot be reached."""
        self.play(self.case.script)
        wire = await Wire.connect(self.address, self.pulse, self.tls)
        self.lane.origin.client = wire
        try:
            await self._steps(wire)
            await self._until(wire, lambda: all(self._has(result, wire) for result in self.case.results))
            on_client = await self._probe_on(wire)
            answered = on_client or await self.probe_apart()
            if self.case.upstream == "closed" or any(isinstance(entry, Partial) for entry in self.case.forwarded):
                await self.upstream_ends()
            side = self.origin_side()
            side.arrived.sort(key=lambda entry: entry.message.target)  # requests on several streams arrive in any order
            return Http2Observation(
                **vars(side),
                view=self.view.read(wire.received),
                client_end=wire.ended,
                probe_answered=answered,
                probed_on_client=on_client,
            )
        finally:
            wire.close()
            await self.lane.origin.settle()

    async def _until(self, wire: Wire, holds: Callable[[], bool]) -> None:
        """Wait until `holds()` is true or the connection has ended."""

        def over() -> bool:
            self.view.read(wire.received)
            return bool(wire.ended) or holds()

        await self.pulse.until(over, PATIENCE)

    async def _steps(self, wire: Wire) -> None:
        for step in self.case.steps:
            if await self.take(step, wire):
                continue
            assert isinstance(step, AwaitSettings | AwaitContent | AwaitEnd)
            await self._until(wire, self._awaited(step))
            if isinstance(step, AwaitContent) and len(self.view.stream(step.stream).content) > step.size:
                self.view.faults.append("sent more than the window allows")

    def _awaited(self, step: AwaitSettings | AwaitContent | AwaitEnd) -> Callable[[], bool]:
        if isinstance(step, AwaitSettings):
            return lambda: self.view.settings
        stream = self.view.stream(step.stream)
        if isinstance(step, AwaitEnd):
            return lambda: stream.over
        return lambda: bool(stream.final) and len(stream.content) >= step.size

    def _has(self, result: Result, wire: Wire) -> bool:
        if isinstance(result, ConnectionFault):
            return bool(wire.ended)
        if isinstance(result, Sent):
            return result.frame in self.view.frames
        return self.view.stream(result.stream).over

    async def _probe_on(self, wire: Wire) -> bool:
        """Send one more request on the same connection. Return whether it was answered."""
        if self.case.ends or not self.case.probed or wire.ended:
            return False
        await wire.send(get(path="/probe", authority="probe", stream=PROBE_STREAM))
        probe = self.view.stream(PROBE_STREAM)
        await self._until(wire, lambda: probe.over)
        return probe.content == b"probe"
