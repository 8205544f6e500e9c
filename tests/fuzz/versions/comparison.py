"""Builds two versions, plays the same sessions against both, and compares the transcripts."""

import multiprocessing
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from multiprocessing.connection import Connection
from pathlib import Path
from tempfile import TemporaryDirectory

from loadtest.harness.source_copies import CHECKOUT, copy_source
from tests.fuzz.versions.side import Setup, Side
from tests.fuzz.versions.site import BACKENDS, LISTENERS, write_files
from tests.fuzz.versions.transcript import ComparisonError, Result, Transcript
from tests.support.network.ports import free_ports

BATCH = 200  # sessions; after each batch, the sides wait for their access logs and for each other
REPETITIONS = 5
DIFFERENCES_MAX = 5
WORKING_TREE = str(CHECKOUT)


class Pair:
    """The old and the new version, each driven by a process of its own."""

    def __init__(self, pipes: list[Connection]) -> None:
        self._pipes = pipes

    def play(self, seed: int, numbers: range, repetition: int = 0) -> list[tuple[Transcript, Transcript]]:
        """Raises ComparisonError if a daemon fails."""
        for pipe in self._pipes:
            pipe.send((seed, numbers, repetition))
        answers = [pipe.recv() for pipe in self._pipes]
        for name, answer in zip(("old", "new"), answers, strict=True):
            if isinstance(answer, ComparisonError):
                raise ComparisonError(f"the {name} version failed: {answer}")
        return list(zip(*answers, strict=True))

    def compare(self, seed: int, requests: int, most: int = DIFFERENCES_MAX) -> Result:
        """Play sessions until they had so many requests, or until `most` of them differ."""
        result, first = Result(), 0
        while result.counts["requests"] < requests and len(result.differences) < most:
            numbers = range(first, first + min(BATCH, (requests - result.counts["requests"]) // 8 + 1))
            for number, (old, new) in zip(numbers, self.play(seed, numbers), strict=True):
                result.counts.update(new.counts)
                self._judge(result, seed, number, old, new)
            first = numbers.stop
        del result.differences[most:]
        return result

    def _judge(self, result: Result, seed: int, number: int, old: Transcript, new: Transcript) -> None:
        """Only a stall excuses a difference. Otherwise a repetition would hide what one request leaves to the next."""
        for repetition in range(1, REPETITIONS + 1):
            if old.seen == new.seen or not (old.stalled or new.stalled):
                break
            result.counts["sessions played again after a stall"] += 1
            ((old, new),) = self.play(seed, range(number, number + 1), repetition)
        if old.seen != new.seen:
            result.differences.append("\n".join((f"--replay {seed}:{number}", *list(old.differences(new))[:4])))


@contextmanager
def running(old: str, new: str = WORKING_TREE, *, compiled: bool = False) -> Iterator[Pair]:
    """Start two versions. Each is a commit, or the path of a checkout."""
    names = (*LISTENERS, *BACKENDS, "collector")
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    context = multiprocessing.get_context("spawn")
    with TemporaryDirectory(prefix="versions-") as name, ExitStack() as stack:
        folder = Path(name).resolve()
        write_files(folder)
        pipes = []
        for side, version, address in (("old", old, "127.0.0.2"), ("new", new, "127.0.0.3")):
            ours, theirs = context.Pipe()
            setup = Setup(folder / side, address, ports, folder)
            process = context.Process(target=_serve, args=(version, compiled, setup, theirs))
            process.start()
            theirs.close()
            stack.callback(process.join)
            pipes.append(stack.enter_context(ours))
        yield Pair(pipes)


def _serve(version: str, compiled: bool, setup: Setup, pipe: Connection) -> None:
    """Run one side until the pipe is closed."""
    copy_source(version, setup.source, interpreted=not compiled)
    with ExitStack() as stack:
        side = Side(setup, stack)
        while True:
            try:
                order = pipe.recv()
            except EOFError:
                return
            try:
                pipe.send(side.play(*order))
            except ComparisonError as error:
                pipe.send(error)
