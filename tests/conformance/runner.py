"""Runs one case in one mode with one lane of a target, and records what the client and the origin received."""

import functools
import ssl
from collections.abc import Iterable
from dataclasses import dataclass

from tests.conformance.model import (
    AwaitClient,
    Case,
    Interim,
    Mode,
    Relayed,
)
from tests.conformance.origin_side import PATIENCE, PROBE, Lane, OriginRun, OriginSide
from tests.support.clients.raw_client import Wire
from tests.support.clients.raw_messages import Message, read_response


@dataclass(kw_only=True)
class Observation(OriginSide):
    """Everything that a verdict needs."""

    responses: list[Message]
    leftover: bytes
    received: bytes
    client_end: str
    probe_answered: bool
    probed_on_client: bool
    lingering: bool  # the connection is still open after `Connection: close`, as `Case.lingers` allows


def read_responses(data: bytes, methods: Iterable[str], ended: bool) -> tuple[list[Message], int]:
    """Return all responses that begin in `data`, and the offset after the last complete one."""
    found: list[Message] = []
    at = 0
    methods = list(methods)
    final = 0
    while at < len(data):
        method = methods[final] if final < len(methods) else "GET"
        message = read_response(data, at, method, ended)
        if message is None:
            break
        found.append(message)
        if not message.complete:
            break
        at = message.end
        if message.status == 101:
            break
        if not message.interim:
            final += 1
    return found, at


class Run(OriginRun):
    """One run of a case, in one mode."""

    def __init__(self, lane: Lane, case: Case, mode: Mode, tls: ssl.SSLContext) -> None:
        super().__init__(lane, case.variant, mode, tls)
        self.case = case
        self.methods = [answer.method for answer in case.answers if not isinstance(answer, Interim)]

    async def observe(self) -> Observation:
        """Run the case. Raises OSError if the target cannot be reached."""
        origin = self.lane.origin
        self.play(self.case.script)
        wire = await Wire.connect(self.address, self.pulse, self.tls)
        origin.client = wire
        try:
            await self._steps(wire)
            await self._answers(wire)
            if self.case.upstream == "closed" and self.mode.kind in ("bytes", "reply"):
                # If the probe overtook extra bytes behind the reply, no proxy could tell them from its answer.
                await self.upstream_ends()
            on_client = await self._probe_on(wire) if self._expects_more(wire) else False
            answered = on_client or await self.probe_apart()
            await self._upstream_ends()
            return self._note(wire, answered, on_client)
        finally:
            wire.close()
            await origin.settle()

    async def _steps(self, wire: Wire) -> None:
        for step in self.case.steps:
            if await self.take(step, wire):
                continue
            if isinstance(step, AwaitClient):
                await self.pulse.until(functools.partial(_has, wire, step.data), PATIENCE)
            else:
                await self.pulse.until(self.upstream_is_over, PATIENCE)

    def _responses(self, wire: Wire) -> tuple[list[Message], int]:
        return read_responses(bytes(wire.received), self.methods, bool(wire.ended))

    def _finals(self, wire: Wire) -> int:
        return sum(1 for message in self._responses(wire)[0] if message.complete and not message.interim)

    async def _answers(self, wire: Wire) -> None:
        """Wait for the expected answers and, if the case expects it, for the end of the connection."""
        wanted = len(self.methods)
        if self.case.end == "closed":
            await self.pulse.until(lambda: bool(wire.ended) or self._may_linger(wire), PATIENCE)
            if not wire.ended and self._may_linger(wire):
                await wire.send(PROBE)  # the proxy must ignore it: the verdict counts the probes at the origin
                await wire.consumed()
            return
        if self.case.end == "broken":
            await self.pulse.until(lambda: bool(wire.ended) or self._is_502(wire), PATIENCE)
            return
        raw = b"".join(answer.raw for answer in self.case.answers if isinstance(answer, Relayed))

        def enough() -> bool:
            if wire.ended:
                return True
            found, at = self._responses(wire)
            finals = sum(1 for message in found if message.complete and not message.interim)
            return finals >= wanted and len(wire.received) - at >= len(raw)

        await self.pulse.until(enough, PATIENCE)
        for forwarded in self.case.forwarded:
            following = getattr(forwarded, "raw", b"")
            if following:
                await self.pulse.until(self.origin_has(following), PATIENCE)
        if self.case.end == "stated" and self._says_close(wire) and not self._may_linger(wire):
            await self.pulse.until(lambda: bool(wire.ended), PATIENCE)

    def _may_linger(self, wire: Wire) -> bool:
        """Whether all answers have arrived, and the connection may stay open for a while (see `Case.lingers`)."""
        lingers = self.mode.tls and self.case.lingers
        return lingers and self._finals(wire) >= len(self.methods) and self._says_close(wire)

    def _says_close(self, wire: Wire) -> bool:
        found = [message for message in self._responses(wire)[0] if not message.interim]
        return bool(found) and any(b"close" in value.lower() for value in found[-1].values(b"connection"))

    def _expects_more(self, wire: Wire) -> bool:
        if self.case.end == "kept":
            return True
        stated = self.case.end == "stated" or (self.case.end == "broken" and self._is_502(wire))
        return stated and not self._says_close(wire) and not wire.ended

    def _is_502(self, wire: Wire) -> bool:
        return any(message.status == 502 and message.complete for message in self._responses(wire)[0])

    async def _probe_on(self, wire: Wire) -> bool:
        """Send one more request on the same connection. Return whether it was answered."""
        if wire.ended or not await wire.send(PROBE):
            return False
        wanted = len(self.methods) + 1
        await self.pulse.until(lambda: bool(wire.ended) or self._finals(wire) >= wanted, PATIENCE)
        return self._finals(wire) >= wanted and wire.received.endswith(b"\r\n\r\nprobe")

    async def _upstream_ends(self) -> None:
        """If the proxy must end its connections to the origin in this case, wait until it has done so."""
        partial = any(not hasattr(forwarded, "raw") for forwarded in self.case.forwarded)
        if partial or self.case.upstream == "closed":
            await self.upstream_ends()

    def _note(self, wire: Wire, answered: bool, on_client: bool) -> Observation:
        found, at = self._responses(wire)
        return Observation(
            **vars(self.origin_side()),
            responses=found,
            leftover=bytes(wire.received[at:]) if not found or found[-1].complete else b"",
            received=bytes(wire.received),
            client_end=wire.ended,
            probe_answered=answered,
            probed_on_client=on_client,
            lingering=not wire.ended and self._may_linger(wire),
        )


def _has(wire: Wire, data: bytes) -> bool:
    return data in wire.received or bool(wire.ended)
