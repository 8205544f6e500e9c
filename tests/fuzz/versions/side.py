"""One of the two versions: a real daemon with one worker, its backends, and its access log."""

import json
import re
import socket
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from tests.fuzz.versions.idleness import Idleness
from tests.fuzz.versions.player import Player
from tests.fuzz.versions.requests import make_session
from tests.fuzz.versions.site import BACKENDS, configuration
from tests.fuzz.versions.transcript import ComparisonError, Transcript, plain
from tests.fuzz.versions.wire import PATIENCE, Network, shrink_buffers
from tests.support.daemons.daemon import Daemon, wait_until

_END = b"GET /end HTTP/1.1\r\nHost: end\r\n\r\n"  # its line in the access log follows those of a session
_own_address = re.compile(rb"127\.0\.0\.[23]|7f00:[23]")
_SIZES = ("bytes_in", "bytes_out")


@dataclass(frozen=True, slots=True)
class Setup:
    """`source` has the package. Both sides have the same `ports`, each on its own loopback `address`."""

    source: Path
    address: str
    ports: Mapping[str, int]
    folder: Path


class Side:
    """Everything that it opens is closed with `stack`."""

    def __init__(self, setup: Setup, stack: ExitStack) -> None:
        self._setup = setup
        self._network = Network()
        stack.callback(self._network.close)
        self._player: Player | None = None
        self._dropped_at: dict[str, float] = {}
        for name in (*BACKENDS, "collector"):
            sock = stack.enter_context(socket.socket())
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if name.startswith("slow"):
                shrink_buffers(sock)
            sock.bind((setup.address, setup.ports[name]))
            if not name.endswith(("/down", "collector")):
                sock.listen()
                self._network.watch(sock, partial(self._accept, name, sock))
        own = setup.folder / setup.address
        own.mkdir()
        settings = configuration(setup.address, setup.ports, setup.folder, own / "access.log")
        environ = {"PYTHONPATH": str(setup.source)}
        self._daemon = stack.enter_context(Daemon(settings, own, environ=environ, current_folder=setup.source))
        worker = self._daemon.workers()[0]
        if f"{setup.source}/balancer/" not in Path(f"/proc/{worker}/maps").read_text():
            raise ComparisonError(f"the daemon does not run the code in {setup.source}")
        self._idleness = Idleness(worker, self._daemon.pid)
        stack.callback(self._idleness.close)
        self._log = stack.enter_context((own / "access.log").open("rb"))
        self._marker = stack.enter_context(socket.create_connection((setup.address, setup.ports["plain"]), PATIENCE))

    def _accept(self, name: str, listener: socket.socket) -> None:
        assert self._player is not None
        self._player.accept(name, listener.accept()[0])

    def play(self, seed: int, numbers: range, repetition: int) -> list[Transcript]:
        """Play the sessions with these numbers. Raises ComparisonError if the daemon fails."""
        transcripts = []
        for number in numbers:
            session = make_session(seed, number, repetition)
            address = (self._setup.address, self._setup.ports[session.listener])
            self._player = Player(self._network, self._idleness, address, f"{seed}:{number}", self._dropped_at)
            try:
                transcripts.append(self._player.play(session))
                self._marker.sendall(_END)
                self._marker.recv(1000)
            except (ComparisonError, OSError) as error:
                raise ComparisonError(f"--replay {seed}:{number}\n{error}\n{self._errors()}") from error
        self._add_log(transcripts)
        if errors := self._errors():
            raise ComparisonError(f"in the sessions {numbers.start} to {numbers.stop - 1}: {errors}")
        for transcript in transcripts:
            transcript.seen = {place: _own_address.sub(b"(own)", text) for place, text in transcript.seen.items()}
        return transcripts

    def _errors(self) -> str:
        errors = [event for event in self._daemon.events() if event.get("level") in ("error", "critical")]
        self._daemon.forget()
        return f"{self._setup.source.name} logged {len(errors)} errors, first {errors[0]}" if errors else ""

    def _add_log(self, transcripts: list[Transcript]) -> None:
        text = bytearray()

        def is_whole() -> bool:
            text.extend(self._log.read())
            return text.count(b'"route":"end"') == len(transcripts) and text.endswith(b"\n")

        if not wait_until(is_whole, PATIENCE):
            raise ComparisonError(f"lines are missing in the access log of {self._setup.source.name}")
        at = 0
        for line in map(json.loads, text.splitlines()):
            if line.get("route") == "end":
                at += 1
            else:
                _add_line(transcripts[at], line)


def _add_line(transcript: Transcript, line: dict[str, Any]) -> None:
    """Of a time, only its presence is compared."""
    kept = {name: value is not None if name.endswith("_ms") else value for name, value in line.items()}
    has_sizes = line.get("case") in transcript.exact_sizes or line["protocol"] == "TCP"
    left_out = ("time", "ts") if has_sizes else ("time", "ts", *_SIZES)
    text = " ".join(f"{name}={value}" for name, value in kept.items() if name not in left_out)
    place = f"request {line.get('case') or '?':>2} ({line.get('route')}), log"
    transcript.seen[place] = transcript.seen.get(place, b"") + plain(text.encode(errors="replace")) + b"\n"
    transcript.counts[f"log: reason {line.get('reason')}"] += 1
    transcript.counts[f"log: cache {line.get('cache')}"] += 1
    transcript.counts[f"log: attempts {line.get('attempts')}"] += 1
