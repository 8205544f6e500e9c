"""Keeps one target running and sends cases through its lanes, several at a time."""

import asyncio
import random
import ssl
import tempfile
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.conformance.http2.judge import Http2Verdict
from tests.conformance.http2.model import Http2Case
from tests.conformance.http2.runner import Http2Run
from tests.conformance.judge import Verdict, describe
from tests.conformance.model import Case, Mode, every_mode
from tests.conformance.origin_side import Lane
from tests.conformance.runner import Run
from tests.support.origins.raw_origin import RawOrigin
from tests.support.real_parts.peers import Target
from tests.support.running.tiers import sampled

LANES = 12
"""The number of cases that run at the same time. Each lane has its own origin and listeners."""

BUSY = 1.0
"""The shortest timeout of the balancer that no case waits for, in seconds: after this time, it sends its own 100
(Continue).
"""

PAUSES = (0.0, 1.0, 4.0, 16.0)
"""Seconds before each repetition of a case that had a problem and took longer than BUSY. The reason may be that our own
client or origin was too slow on a busy machine, so that a timeout of the balancer passed.
"""

type AnyCase = Case | Http2Case


@dataclass
class Judged:
    """The result of one run. `otherwise` describes how nginx or HAProxy refused the request, if this was not the
    expected way.
    """

    problems: list[str]
    did: str
    otherwise: str = ""


type Modes = Callable[[AnyCase], list[Mode]]
"""Chooses the modes in which a test runs a case."""


def plain_mode(_: AnyCase) -> list[Mode]:
    """Return the simplest mode: whole over TCP."""
    return [Mode()]


def further_modes(case: AnyCase) -> list[Mode]:
    """Return a few more of the modes in `every_mode`: byte by byte over TCP, and a random one.

    The random mode is whole over TLS, or cut once in the request or in the reply. Its seed is the name of the case, so
    it is always the same. Cases of HTTP/2 have at most one further mode.
    """
    draw = random.Random(case.name)
    others = [Mode(tls=True)] if case.tls else []
    if isinstance(case, Http2Case):  # frames contain their length, so it matters less where the bytes are cut
        ways = [mode for mode in (*others, Mode("bytes")) if case.splits or mode.kind == "whole"]
        return draw.sample(ways, min(1, len(ways)))
    if case.splits:
        others += [Mode("request", draw.randrange(1, case.request_bytes))] if case.request_bytes > 1 else []
        others += [Mode("reply", draw.randrange(1, case.reply_bytes))] if case.reply_bytes > 1 else []
    return [*([Mode("bytes")] if case.splits else []), *draw.sample(others, min(1, len(others)))]


class Session:
    """A running target. Use this object as a context manager. It has its own event loop."""

    def __init__(self, target: Target, lanes: int = LANES) -> None:
        self.target = target
        self.strict = target.name == "balancer"
        self._count = lanes
        self._loop = asyncio.new_event_loop()
        self._folder = tempfile.TemporaryDirectory(prefix="conformance-")
        self._lanes: list[Lane] = []
        self._ahead: dict[tuple[str, tuple[Mode, ...]], asyncio.Task[list[str]]] = {}
        self._free: asyncio.Queue[Lane] = asyncio.Queue()
        self._tls = _tls_client("http/1.1")
        self._tls_http2 = _tls_client("h2")

    def __enter__(self) -> Session:
        self._run(self._start())
        return self

    def __exit__(self, *_: object) -> None:
        self._run(self._stop())
        self._loop.close()
        self._folder.cleanup()

    def _run[Result](self, coroutine: Coroutine[Any, Any, Result]) -> Result:
        return self._loop.run_until_complete(coroutine)

    async def _start(self) -> None:
        origins = [RawOrigin() for _ in range(self._count)]
        addresses = self.target.start([origin.port for origin in origins], Path(self._folder.name))
        for origin, lane in zip(origins, addresses, strict=True):
            origin.start()
            self._lanes.append(Lane(origin, lane))
            self._free.put_nowait(self._lanes[-1])

    async def _stop(self) -> None:
        for task in self._ahead.values():
            task.cancel()
        await asyncio.gather(*self._ahead.values(), return_exceptions=True)
        for lane in self._lanes:
            await lane.origin.stop()
        self.target.stop()

    async def _one(self, case: AnyCase, mode: Mode) -> Judged:
        for pause in (*PAUSES, None):
            began = self._loop.time()
            judged = await self._observed(case, mode)
            if pause is None or not self.strict or not judged.problems or self._loop.time() - began < BUSY:
                break
            await asyncio.sleep(pause)
        return judged

    async def _observed(self, case: AnyCase, mode: Mode) -> Judged:
        lane = await self._free.get()
        try:
            if isinstance(case, Http2Case):
                of_frames = Http2Verdict(
                    case, await Http2Run(lane, case, mode, self._tls_http2).observe(), strict=self.strict
                )
                return Judged(of_frames.judge(), of_frames.did(), "another error" if of_frames.otherwise else "")
            seen = await Run(lane, case, mode, self._tls).observe()
        except OSError as error:
            problem = f"no connection: {error}"
            return Judged([problem], problem)
        finally:
            self._free.put_nowait(lane)
        verdict = Verdict(case, seen, strict=self.strict)
        address = seen.values[b"<backend>"].decode()  # it differs in each run
        problems = [problem.replace(address, "(the backend's address)") for problem in verdict.judge()]
        return Judged(problems, describe(seen), str(verdict.other_status or ""))

    def problems(self, case: AnyCase, modes: list[Mode]) -> list[str]:
        """Run `case` in all `modes`, several at the same time. Return each problem with its mode."""
        task = self._ahead.pop((case.name, tuple(modes)), None)
        return self._run(self._wait(task) if task else self._case(case, modes))

    @staticmethod
    async def _wait(task: asyncio.Task[list[str]]) -> list[str]:
        return await task

    def run_ahead(self, cases: Iterable[AnyCase], choose: Modes) -> None:
        """Begin to run these cases in order. They continue whenever `problems` waits for a case, so that no lane is
        idle.
        """
        for case in cases:
            modes = choose(case)
            self._ahead[case.name, tuple(modes)] = self._loop.create_task(self._case(case, modes))

    async def _case(self, case: AnyCase, modes: list[Mode]) -> list[str]:
        results = await asyncio.gather(*(self._one(case, mode) for mode in modes))
        return [f"[{mode}] {text}" for mode, judged in zip(modes, results, strict=True) for text in judged.problems]

    def failures(self, cases: Iterable[AnyCase], choose: Modes) -> list[str]:
        """Run `cases` in the chosen modes, and report each case that had a problem."""
        found = []
        for case in cases:
            modes = choose(case)
            problems = self.problems(case, modes)
            if problems:
                found.append(report(case, problems, modes))
        return found

    def judgements(self, cases: Iterable[AnyCase], done: Callable[[AnyCase], None]) -> list[tuple[AnyCase, Judged]]:
        """Run each case once over TCP, without splitting its bytes, and several cases at the same time."""

        async def one(case: AnyCase) -> tuple[AnyCase, Judged]:
            judged = await self._one(case, Mode())
            done(case)
            return case, judged

        async def run() -> list[tuple[AnyCase, Judged]]:
            return await asyncio.gather(*(one(case) for case in cases))

        return self._run(run())


def by_rule[SomeCase: (Case, Http2Case)](cases: Iterable[SomeCase]) -> dict[str, list[SomeCase]]:
    """Return the cases by the id of their rule. A case with several rules belongs to the first of them."""
    found: dict[str, list[SomeCase]] = {}
    for case in cases:
        found.setdefault(case.rows[0], []).append(case)
    return found


def all_modes(case: AnyCase) -> list[Mode]:
    """Return all modes for `case`."""
    return list(every_mode(case))


def sampled_modes(case: AnyCase) -> list[Mode]:
    """Return the modes of the full tier: all without a cut, and a sample of the cuts that is always the same."""
    cuts = [mode for mode in every_mode(case) if mode.offset]
    random.Random(case.name).shuffle(cuts)
    return [mode for mode in every_mode(case) if not mode.offset] + sampled(cuts, 25)


def _tls_client(protocol: str) -> ssl.SSLContext:
    """Return the context of a client that accepts any certificate, and offers only `protocol` with ALPN."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols([protocol])
    return context


def report(case: AnyCase, problems: list[str], modes: list[Mode]) -> str:
    """Describe the problems of a case, for the message of a failed test."""
    shown = "\n".join(problems[:6])
    return f"{case.name} ({', '.join(case.rows)}): {len(problems)} problems in {len(modes)} runs\n{shown}"
