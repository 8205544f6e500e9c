"""Plays the cases of a seed against a program, one at a time, and notes what backends, clients and the log got.

Invariant: programs run one after the other with the same ports, and the same file apart from the steps of an upgrade.
So only times and ids are masked, and the framing of compressed content, which depends on the library.
"""

import gzip
import json
import re
import socket
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random

from hpack import Decoder

from loadtest.harness.certificate import trusting
from tests.fuzz.random_sites.cases import STICKY, Case, make_case
from tests.fuzz.random_sites.sites import LISTENERS, Settings, configuration
from tests.fuzz.twin_http2 import literal_field
from tests.fuzz.versions.transcript import ComparisonError, Result, Transcript, plain
from tests.support.clients.frames import DATA, END_HEADERS, END_STREAM, HEADERS, OPENING, RST_STREAM, SETTINGS, frame
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.scripted import PATIENCE, CutError, Message, Origin, Talk
from tests.support.network.ports import free_ports

_ACK = 1
_TIMES = re.compile(
    rb'\d{4}-\d\d-\d\dT[\d:.]{12}Z|\d\d/\w{3}/\d{4}:[\d:]{8}|(?:(?<=_ms":)|(?<=_ms=))[\d.]+|(?i:(?<=retry-after: ))\d+'
)
_FRAMING = re.compile(rb"(?i)\r\n(?:content-length|transfer-encoding):[^\r]*")
_ENCODING = re.compile(rb"(?i)\r\ncontent-encoding: (\w+)")
_STICKY_COOKIE = re.compile(rb"(?i)\r\nset-cookie: (stay[\w-]*)=([\w-]{16});")


@dataclass(frozen=True, slots=True)
class Answer:
    """`forwarded` has the heads that backends got, and `head` is what the client got."""

    status: int
    forwarded: bytes
    head: bytes = b""


type Corrections = Mapping[str, Callable[[Case, Answer, Answer], bool]]
"""For each wrong result of the old program: whether a case, with its old and its new answer, shows the correction."""

type Steps = Callable[[Settings], None]
"""Edits the file for the new program."""


@dataclass(slots=True)
class Outcome:
    answers: list[Answer] = field(default_factory=list)
    transcript: Transcript = field(default_factory=Transcript)
    log: Counter[bytes] = field(default_factory=Counter)

    def differences(self, new: Outcome) -> Iterator[str]:
        yield from self.transcript.differences(new.transcript)
        yield from (f"only in the old log: {line!r}" for line in self.log - new.log)
        yield from (f"only in the new log: {line!r}" for line in new.log - self.log)


def masked(text: bytes) -> bytes:
    return _TIMES.sub(b"(time)", plain(text))


class Client(Talk):
    """A connection for the cases with the listener, the address and the protocol of `case`."""

    def __init__(self, case: Case, port: int) -> None:
        sock = socket.create_connection(("127.0.0.1", port), PATIENCE, (case.source, 0))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._scheme = "https" if case.listener == "secure" else "http"
        if self._scheme == "https":
            sock = trusting("h2" if case.http2 else "http/1.1").wrap_socket(sock)
        super().__init__(sock)
        self._decoder, self._stream = Decoder(), -1
        if case.http2:
            self.send(OPENING)

    def ask(self, case: Case, cookies: str) -> tuple[bytes, bytes]:
        """The head and the body of the response."""
        fields = [(name, value.replace(STICKY, cookies)) for name, value in case.fields]
        if case.http2:
            start = {":method": case.method, ":scheme": self._scheme, ":authority": case.host, ":path": case.target}
            return self._ask_in_stream([*start.items(), *fields])
        lines = "".join(f"{name}: {value}\r\n" for name, value in [("Host", case.host), *fields])
        response = self.send(f"{case.method} {case.target} HTTP/1.1\r\n{lines}\r\n").response(case.method)
        return response.raw_head, response.body

    def _ask_in_stream(self, fields: Sequence[tuple[str, str]]) -> tuple[bytes, bytes]:
        self._stream += 2
        block = b"".join(literal_field(name.encode(), value.encode("latin-1")) for name, value in fields)
        self.send(frame(HEADERS, END_HEADERS | END_STREAM, self._stream, block))
        head = body = b""
        while True:
            start = self.exactly(9)
            kind, flags, payload = start[3], start[4], self.exactly(int.from_bytes(start[:3]))
            if kind == HEADERS:
                head += b"".join(b"%b: %b\r\n" % tuple(one) for one in self._decoder.decode(payload, raw=True))
            elif kind == DATA:
                body += payload
            elif kind == SETTINGS and not flags & _ACK:
                self.send(frame(SETTINGS, _ACK))
            elif kind == RST_STREAM and int.from_bytes(start[5:]) == self._stream:
                return head + b"stream reset " + payload, body
            if kind in (HEADERS, DATA) and flags & END_STREAM:
                return head, body


class RandomSite:
    """The backends, the configuration and the cases of a seed. The backends are closed with `stack`."""

    def __init__(self, seed: int, requests: int, folder: Path, stack: ExitStack) -> None:
        draw = Random(seed)
        backends = [stack.enter_context(Origin()) for _ in range(2)]
        for number, backend in enumerate(backends):
            backend.fallback = partial(self._serve, number)
        self._folder = folder
        self._ports = dict(zip(LISTENERS, free_ports(len(LISTENERS)), strict=True))
        self.settings = configuration(draw, self._ports, [backend.port for backend in backends], folder)
        self.cases = [make_case(draw, backends[0].port) for _ in range(requests)]
        self._reply = self._forwarded = b""

    def _serve(self, backend: int, talk: Talk, request: Message) -> bool:
        self._forwarded += b"backend %d: %b" % (backend, request.raw_head)
        talk.sock.settimeout(None)  # a connection that ends by time would show in the log
        talk.send(self._reply)
        return True

    def compare(self, old: Sequence[str], new: Sequence[str], corrections: Corrections, steps: Steps | None) -> Result:
        """Play both programs. `counts` also has the number of cases for each correction.

        A corrected request changes what later ones find: connections, cookies and rate limits. So such cases are
        removed, and the others are played again. These must then be equal in every respect.
        """
        corrected: Counter[str] = Counter()
        while True:
            before = self.play(old)
            after = self.play(new, steps)
            remaining = []
            for case, *answers in zip(self.cases, before.answers, after.answers, strict=True):
                names = [name for name, applies in corrections.items() if applies(case, *answers)]
                corrected.update(names)
                if not names:
                    remaining.append(case)
            if len(remaining) == len(self.cases):
                return Result(after.transcript.counts + corrected, list(before.differences(after)))
            self.cases = remaining

    def play(self, program: Sequence[str] = (), steps: Steps | None = None) -> Outcome:
        """Without `program`, the checkout runs. Raises ComparisonError if it fails."""
        without_aliases = json.loads(json.dumps(self.settings))
        if steps is not None:
            steps(without_aliases)
        with Daemon(without_aliases, self._folder, program=program) as daemon:
            try:
                outcome = self._ask_all()
            except ComparisonError as error:
                raise ComparisonError(f"{error}\n{daemon.stderr[-3000:]}") from error
            daemon.stop()
            if errors := daemon.events(level="error"):
                raise ComparisonError(f"{len(errors)} errors were logged, first {errors[0]}")
        log = self._folder / "access.log"
        outcome.log.update(masked(log.read_bytes()).splitlines())
        outcome.transcript.counts["log lines"] = outcome.log.total()
        log.unlink()
        return outcome

    def _ask_all(self) -> Outcome:
        answers = []
        transcript, cookies = Transcript(), {b"stay": b"none"}
        clients: dict[tuple[str, str, bool], Client] = {}
        with ExitStack() as stack:
            for number, case in enumerate(self.cases):
                self._reply, self._forwarded = case.reply, b""
                key = case.listener, case.source, case.http2
                if key not in clients:
                    clients[key] = stack.enter_context(Client(case, self._ports[case.listener]))
                try:
                    head, body = clients[key].ask(case, b"; ".join(map(b"=".join, cookies.items())).decode())
                except (CutError, OSError) as error:
                    raise ComparisonError(f"request {number} failed with {error!r}: {case}") from error
                if b"\r\nconnection: close" in head.lower():
                    clients.pop(key).close()
                cookies.update(_STICKY_COOKIE.findall(head))
                if encoding := _ENCODING.search(head):
                    head = _FRAMING.sub(b"", head)
                    body = gzip.decompress(body) if encoding[1] == b"gzip" else b""
                place = f"request {number:5} ({case.listener}, {case.host}{case.target})"
                transcript.seen[f"{place}, backend"] = masked(self._forwarded)
                transcript.seen[f"{place}, client"] = masked(head + body)
                status = int(head.split()[1])
                answers.append(Answer(status, self._forwarded, head))
                transcript.counts[str(status)] += 1
                transcript.counts.update(forwarded=bool(self._forwarded), compressed=bool(encoding))
        return Outcome(answers, transcript)
