"""Runs an original product and the import of its configuration side by side, and sends both the same requests."""

import json
import shutil
import socket
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from types import ModuleType

from balancer.migration.importing import Imported, import_file
from tests.integration.imports import caddy, haproxy, nginx, traefik
from tests.integration.imports.judge import Result, Seen, compare, seen
from tests.integration.imports.sites import KEY, LONGER, RELEASE, USER, Asked, Site, Surroundings
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.scripted import PATIENCE, CutError, Message, Origin, Talk, ok
from tests.support.network.ports import free_ports
from tests.support.real_parts.php_fpm import PhpFpm

PRODUCTS: dict[str, ModuleType] = {"nginx": nginx, "haproxy": haproxy, "caddy": caddy, "traefik": traefik}
SITES = 50  # in one file


@dataclass(frozen=True)
class Difference:
    """A request that the import does not serve as the original does."""

    asked: Asked
    result: Result
    original: Seen
    ours: Seen


@dataclass
class Verdict:
    """The results of all requests for one site. `notes` is what the import reports about the site, and `remarks` what
    it reports about the whole file.
    """

    site: Site
    served: int = 0  # by the original
    same: int = 0
    differences: list[Difference] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)

    @property
    def is_explained(self) -> bool:
        """Whether the notes of the import name all differences."""
        remarks = " ".join(self.remarks)
        return bool(self.notes) or all(
            ("longer names" in remarks and _is_longer(each.asked.target))
            or ("upper and lower case" in remarks and each.asked.target.isupper())
            for each in self.differences
        )

    def add(self, asked: Asked, original: Seen, ours: Seen) -> None:
        """Count a request."""
        refuses_methods = any("return 405" in part for part in self.site.parts)
        result = compare(original, ours, asked.target, refuses_methods=refuses_methods)
        self.served += result not in (Result.REFUSED, Result.OPENED)
        self.same += result is Result.SAME
        if result not in (Result.SAME, Result.REFUSED):
            self.differences.append(Difference(asked, result, original, ours))


def _is_longer(target: str) -> bool:
    """Whether the path begins like a part of the site, and continues without a slash."""
    return target.partition("?")[0].endswith(LONGER)


def run(product: str, seed: int, count: int = SITES) -> list[Verdict]:
    """Try one file with random sites. The same seed gives the same sites."""
    made = PRODUCTS[product]
    folder = Path(tempfile.mkdtemp(prefix="imports-"))
    try:
        with Origin() as first, Origin() as second, Origin() as login, PhpFpm(folder):
            first.fallback = second.fallback = _tell
            login.fallback = _login
            around = Surroundings(free_ports(1)[0], (first.port, second.port), login.port, folder)
            around.fill()
            rng = Random(f"{product} {seed}")
            sites = [made.site(rng, number, around) for number in range(count)]
            return list(_tried(made, sites, around))
    finally:
        shutil.rmtree(folder)


def _tell(talk: Talk, request: Message) -> bool:
    """Answer with the request that arrived, or release a file."""
    target = request.line.split()[1]
    if target.startswith(f"{RELEASE}/"):
        talk.send(ok(b"", f"X-Accel-Redirect: {target.removeprefix(RELEASE)}", "Content-Type: text/plain"))
        return True
    told = json.dumps({"line": request.line, "fields": request.fields}).encode()
    fields = ("Content-Type: application/json", "X-Connection: 1", "Content-Security-Policy: sandbox")
    talk.send(ok(b"" if request.method == "HEAD" else told, *fields))
    return True


def _login(talk: Talk, request: Message) -> bool:
    """Accept clients that send the key or the password."""
    allowed = request.field("x-key") == KEY or request.field("authorization") == USER
    talk.send(ok(b"", status="200 OK" if allowed else "401 Unauthorized"))
    return True


def _tried(made: ModuleType, sites: Sequence[Site], around: Surroundings) -> Iterator[Verdict]:
    theirs, (ours,) = around.port, free_ports(1)
    path = around.folder / made.FILE
    texts = made.files(sites, around)
    for name, text in texts.items():
        (around.folder / name).write_text(text)
    imported = import_file(str(path), "", {})
    process = made.start(path)
    daemon = None
    try:
        daemon = Daemon(imported.text.replace(f":{theirs}", f":{ours}"), around.folder)
        assert wait_until(lambda: process.poll() is not None or _listens(theirs), PATIENCE)
        assert process.poll() is None, f"the original refuses its file: {_log(around.folder)}"
        clients = _Client(theirs), _Client(ours)
        for site in sites:
            verdict = Verdict(site, notes=_notes(imported, site, texts), remarks=imported.remarks)
            for asked in site.requests:
                found = [client.ask(site.host, asked) for client in clients]
                if any(asked.slashed.target == each.location for each in found):  # clients follow such redirects
                    found = [client.ask(site.host, asked.slashed) for client in clients]
                verdict.add(asked, *found)
            yield verdict
    finally:
        if daemon is not None:
            daemon.kill()
        process.terminate()
        process.wait(PATIENCE)


def _log(folder: Path) -> str:
    log = folder / "log"
    return log.read_text()[-1000:] if log.exists() else ""


def _notes(imported: Imported, site: Site, texts: Mapping[str, str]) -> list[str]:
    """Return the notes about the lines of a site."""
    places = set()
    for name, text in texts.items():
        for part in [part for part in site.parts if part and part in text]:
            first = text[: text.index(part)].count("\n") + 1
            places |= {f"{name}:{line}" for line in range(first, first + part.count("\n"))}
    notes = [note for notes in imported.omissions.values() for note in notes]
    return [note for note in notes if note.partition(" ")[0] in places]


def _listens(port: int) -> bool:
    with suppress(OSError):
        socket.create_connection(("127.0.0.1", port), PATIENCE).close()
        return True
    return False


class _Client:
    """Clients of one server. They keep their connections."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._talks: dict[str, Talk] = {}  # by the address of the client

    def ask(self, host: str, asked: Asked) -> Seen:
        """Return what the client sees."""
        while True:
            fresh = asked.source not in self._talks
            if fresh:
                address = ("127.0.0.1", self._port)
                self._talks[asked.source] = Talk(socket.create_connection(address, PATIENCE, (asked.source, 0)))
            talk = self._talks[asked.source]
            try:
                answer = talk.send(asked.text(host)).response(asked.method)
            except (CutError, OSError):  # perhaps the server has closed an idle connection
                self._talks.pop(asked.source).close()
                if fresh:
                    return seen(None)
                continue
            if talk.ended or answer.field("connection").lower() == "close":
                self._talks.pop(asked.source).close()
            return seen(answer, asked.method)
