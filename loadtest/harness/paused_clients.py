"""wrk and h2load as the clients of `slices`. Between its slices a client is stopped, so its connections stay open.

Both report only at their end. So the requests of a slice are counted elsewhere, and callers compare the two totals.
"""

import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from loadtest.harness.processes import RunError, running, said, tree, wait_quiet
from loadtest.harness.slices import Contestant, Cost, take_turns

SLICE_SECONDS = 0.1
WRK_SECONDS = 3600  # longer than any row; a signal ends wrk
WRK_TIMEOUT = ("--timeout", "30s")  # a request also waits through the slices of the others
_WARM_UP_SLICES = 4  # a server catches up in each pause, and a handshake needs three flights
_PATIENCE_SECONDS = 60.0
_POLL_SECONDS = 0.02


@dataclass(frozen=True, slots=True)
class Schedule:
    """Each client sends for `seconds` in a round, in slices of about `slice_seconds`."""

    rounds: int
    seconds: float
    slice_seconds: float = SLICE_SECONDS

    @property
    def slices(self) -> int:
        """Those of one client in one round."""
        return max(1, round(self.seconds / self.slice_seconds))

    @property
    def all_slices(self) -> int:
        return _WARM_UP_SLICES + self.rounds * self.slices


@dataclass(frozen=True, slots=True, kw_only=True)
class Client:
    """A command that loads the process `server`.

    `count` returns its requests so far. Without it, each write of the client is one, as with a GET of wrk without TLS.
    With a `quota`, a slice has so many requests instead of a time, and the client ends by itself.
    """

    argv: Sequence[str]
    server: int
    env: Mapping[str, str] | None = None
    count: Callable[[], int] | None = None
    quota: int = 0
    keeps_connections: bool = True


@dataclass(frozen=True, slots=True)
class Outcome:
    """`counted` are the requests of all slices, with the warm-up. `void` says why the `costs` do not count."""

    costs: list[Cost]
    counted: int
    printed: str
    void: str | None


def run_clients(clients: Sequence[Client], schedule: Schedule) -> list[Outcome]:
    """Let the clients take turns, on the cores of the caller. Raises RunError."""
    with ExitStack() as stack:
        paused = [_Paused(client, schedule.seconds / schedule.slices, stack) for client in clients]
        contestants = [one.contestant() for one in paused]
        costs = take_turns(contestants, rounds=schedule.rounds, slices=schedule.slices, warm_up=_WARM_UP_SLICES)
        return [one.finish(own) for one, own in zip(paused, costs, strict=True)]


class _Paused:
    """The process of a client. It ends with `stack` at the latest."""

    def __init__(self, client: Client, slice_seconds: float, stack: ExitStack) -> None:
        self._client = client
        self._slice_seconds = slice_seconds
        self._count = client.count or self._writes
        self._counted = 0
        self._due = 0
        self._warm_sockets: set[str] = set()
        self._servers = list(tree(client.server))
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="client-")))
        self._process = stack.enter_context(
            running(client.argv, core=None, folder=self._folder, stdout=self._folder / "out", env=client.env)
        )
        stack.callback(self._process.kill)  # a stopped process would not act on SIGTERM
        self._process.send_signal(signal.SIGSTOP)

    def contestant(self) -> Contestant:
        return Contestant(self._client.server, self._play)

    def _play(self, number: int) -> int:
        if number == 0:
            self._warm_sockets = self._sockets()
        self._process.send_signal(signal.SIGCONT)
        if self._client.quota:
            self._due += self._client.quota
            self._wait_for(self._due)
        else:
            time.sleep(SLICE_SECONDS if number < 0 else self._slice_seconds)
            self._wait_for(self._counted + 1)
        self._process.send_signal(signal.SIGSTOP)
        wait_quiet(self._servers)
        before, self._counted = self._counted, self._count()
        return self._counted - before

    def _wait_for(self, requests: int) -> None:
        deadline = time.monotonic() + _PATIENCE_SECONDS
        while self._process.poll() is None and self._count() < requests:
            if time.monotonic() > deadline:
                raise self._failure("makes no progress")
            time.sleep(_POLL_SECONDS)

    def finish(self, costs: list[Cost]) -> Outcome:
        void = None
        if not all(cost.requests for cost in costs):
            void = "a round has no request"
        elif self._client.keeps_connections and self._sockets() - self._warm_sockets:
            void = "the client opened connections after the warm-up"
        self._process.send_signal(signal.SIGCONT)
        deadline = time.monotonic() + _PATIENCE_SECONDS
        while self._process.poll() is None and time.monotonic() < deadline:
            if not self._client.quota:
                self._process.send_signal(signal.SIGINT)  # repeated, because it must reach wrk's main thread
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(_POLL_SECONDS)
        if self._process.returncode != 0:
            raise self._failure("did not end properly")
        return Outcome(costs, self._counted, self._printed(), void)

    def _writes(self) -> int:
        if self._process.returncode is not None:
            raise self._failure("ended early")
        words = Path(f"/proc/{self._process.pid}/io").read_text(encoding="ascii").split()
        return int(words[words.index("syscw:") + 1])

    def _sockets(self) -> set[str]:
        names = set()
        for link in Path(f"/proc/{self._process.pid}/fd").glob("*"):
            with suppress(FileNotFoundError):  # closed just before the client stopped
                names.add(str(link.readlink()))
        return {name for name in names if name.startswith("socket:")}

    def _printed(self) -> str:
        return (self._folder / "out").read_text(encoding="utf-8")

    def _failure(self, what: str) -> RunError:
        return RunError(f"{self._client.argv[0]} {what}: {said(self._folder)}\n{self._printed()}")
