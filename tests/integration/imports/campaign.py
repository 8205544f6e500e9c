"""Runs an original product and the import of its configuration side by side, and sends both the same requests."""

import json
import re
import socket
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from random import Random
from types import ModuleType

from balancer.migration.importing import Imported, import_file
from tests.integration.imports import applications, caddy, empty, haproxy, nginx, traefik
from tests.integration.imports.closed_parts import offending, opened
from tests.integration.imports.judge import Result, Seen, compare, is_named, seen, with_arrivals
from tests.integration.imports.sites import (
    FAULT,
    KEY,
    LONGER,
    NEAR,
    RELEASE,
    USER,
    Asked,
    Site,
    Surroundings,
    unusual_requests,
)
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.scripted import PATIENCE, CutError, Message, Origin, Talk, ok
from tests.support.network.ports import free_ports
from tests.support.real_parts.php_fpm import PhpFpm

PRODUCTS: dict[str, ModuleType] = {"nginx": nginx, "haproxy": haproxy, "caddy": caddy, "traefik": traefik}
SITES = 50  # in one file
_LAST_SLASH = re.compile(r"/(?=[? ]|$)")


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
        return all(
            any(is_named(each.original, each.ours, note) for note in self.notes)
            or _is_remarked(each, remarks)
            or ("longer names" in remarks and _is_longer(each.asked.target))
            or ("upper and lower case" in remarks and each.asked.target.partition("?")[0].isupper())
            or ("in any letter case" in remarks and is_guarded_case(each))
            or ("Listings answer only GET" in remarks and _is_refused_listing(each))
            for each in self.differences
        )

    def add(self, asked: Asked, original: Seen, ours: Seen, *, is_missing: bool = False) -> None:
        """Count a request. `is_missing`: no rule of the original has refused it, but a file is missing."""
        refuses_methods = any("return 405" in part for part in self.site.parts)
        result = compare(original, ours, asked.target, refuses_methods=refuses_methods)
        self.served += result not in (Result.REFUSED, Result.OPENED)
        self.same += result is Result.SAME
        if result is Result.OPENED and is_missing:
            result = Result.FOUND
        if result not in (Result.SAME, Result.REFUSED):
            self.differences.append(Difference(asked, result, original, ours))


def _by_guarded_spelling(asked: Asked, found: list[Seen], ask_original: Callable[[Asked], Seen]) -> list[Seen]:
    """An access rule covers its path with and without a last slash. So if the import gives the answer that the original
    has for the other spelling, return that as both answers.
    """
    original, ours = found
    if compare(original, ours, asked.target) not in (Result.CLOSED, Result.CHANGED):
        return found
    path, mark, query = asked.target.partition("?")
    other = ask_original(
        replace(asked, target=f"{path[:-1]}{mark}{query}") if path[1:].endswith("/") else asked.slashed
    )

    def without_slash(seen: Seen) -> Seen:
        fields = tuple((name, _LAST_SLASH.sub("", value)) for name, value in seen.fields)
        return replace(seen, fields=fields, received=_LAST_SLASH.sub("", seen.received), backend=None)

    is_alike = compare(without_slash(other), without_slash(ours), asked.target) is Result.SAME
    return [ours, ours] if is_alike or (other.is_refused and other.status == ours.status != 404) else found


def _is_remarked(found: Difference, remarks: str) -> bool:
    """Whether a remark about the whole file names this difference of an application."""
    path, ours = found.asked.target.partition("?")[0], found.ours
    is_fallback = ours.backend is not None or " /html/index.php " in ours.received or ours.body == b"file photo.jpg"
    if found.result is Result.FOUND and found.original.status == 403:
        return is_fallback and "A folder without an index counts as a missing file" in remarks
    if found.original.body.startswith(b"<?php"):
        return (ours.is_refused or is_fallback) and "source of PHP scripts are never sent" in remarks
    if ".php" in path and ours.status == 404 and " /html/index.php " in found.original.received:
        is_path_info = ".php/" in path and "/info.php/x gets 404" in remarks
        return is_path_info or (path != "/index.php" and "ran no script" in remarks)
    if ".php/" in path and f"/html{path.rpartition('/')[0]} " in ours.received:
        return "/info.php/x runs info.php" in remarks
    normalised = found.original.received.replace(path, re.sub(r"/[^/]+/\.\./", "/", path))
    is_normalised = (ours.status, ours.body, ours.received) == (found.original.status, found.original.body, normalised)
    return "/../" in path and is_normalised and "Ambiguous requests are normalised" in remarks


def is_guarded_case(found: Difference) -> bool:
    """Whether the capitals of a path may have led to the route that guards it in lower case."""
    path = found.asked.target.partition("?")[0]
    return found.result is not Result.OPENED and re.search(r"/[A-Z]{3}|/\.[A-Z]", path) is not None


def _is_refused_listing(found: Difference) -> bool:
    return found.asked.method not in ("GET", "HEAD") and (found.original.body, found.ours.status) == (b"listing", 405)


def _is_longer(target: str) -> bool:
    """Whether the path begins like a part of the site, and continues without a slash."""
    return target.partition("?")[0].endswith(LONGER)


def run(product: str, seed: int, count: int = SITES, *, closes: bool = False) -> list[Verdict]:
    """Try one file with random sites. The same seed gives the same sites.

    With `closes`, the import gets each site with a line that closes a part of it, and these parts are then opened.
    """
    made, rng = PRODUCTS[product], Random(f"{product} {seed}")
    with _surroundings() as (around, backends), PhpFpm(around.folder):
        around.fill()
        sites = [made.site(rng, number, around) for number in range(count)]
        sites = [replace(site, requests=site.requests + unusual_requests(site)) for site in sites]
        texts = made.files(sites, around)
        imported = _imported(made, texts, around)
        text = imported.text
        if closes and "-closed" in text:  # opening would also affect the parts that were closed without such lines
            notes = {site.host: " ".join(_notes(imported, site, texts)) for site in sites}
            sites = [site for site in sites if "stays closed" not in notes[site.host]]
        if closes:
            changed = made.files([offending(product, site, rng) for site in sites], around)
            text = opened(_imported(made, changed, around).text)
            _write(texts, around)
        verdicts = [Verdict(site, notes=_notes(imported, site, texts), remarks=imported.remarks) for site in sites]
        _try(made, text, verdicts, around, backends)
        return verdicts


def run_applications(product: str, seed: int, count: int = SITES) -> list[Verdict]:
    """Try one file with random sites that have the forms of real applications."""
    made, rng = PRODUCTS[product], Random(f"{product} {seed}")
    with _surroundings() as (around, backends), PhpFpm(around.folder):
        around.fill()
        applications.fill(around)
        sites = [applications.APPLICATIONS[product](rng, number, around) for number in range(count)]
        texts = made.files(sites, around)
        imported = _imported(made, texts, around)
        verdicts = [Verdict(site, notes=_notes(imported, site, texts), remarks=imported.remarks) for site in sites]
        _try(made, imported.text, verdicts, around, backends, of_applications=True)
        return verdicts


def run_empty(product: str, *, waits: bool = False) -> list[Verdict]:
    """Try a file that names only a port and a backend. With `waits`, one answer takes more than a minute."""
    made = PRODUCTS[product]
    with _surroundings() as (around, backends):
        texts = empty.files(product, around)
        site = Site("s0.example", tuple(texts.values()), empty.REQUESTS + empty.SLOW * waits)
        verdicts = [Verdict(site)]
        _try(made, _imported(made, texts, around).text, verdicts, around, backends)
        return verdicts


def run_given(product: str, build: Callable[[Surroundings], tuple[str, list[Site]]]) -> list[Verdict]:
    """Try the file that `build` returns, with the requests of its sites."""
    made = PRODUCTS[product]
    with _surroundings() as (around, backends):
        around.fill()
        text, sites = build(around)
        imported = _imported(made, {made.FILE: text}, around)
        verdicts = [Verdict(site, notes=_notes(imported, site, {made.FILE: text})) for site in sites]
        _try(made, imported.text, verdicts, around, backends)
        return verdicts


@contextmanager
def _surroundings() -> Iterator[tuple[Surroundings, list[Origin]]]:
    """Yield what sites can use, and its two backends."""
    with (
        tempfile.TemporaryDirectory(prefix="imports-") as folder,
        Origin() as first,
        Origin() as second,
        Origin() as login,
    ):
        first.fallback = second.fallback = _tell
        login.fallback = _login
        around = Surroundings(free_ports(1)[0], (first.port, second.port), login.port, Path(folder))
        yield around, [first, second]


def _tell(talk: Talk, request: Message) -> bool:
    """Answer with the request that arrived, release a file, or fail as the request says."""
    fault = request.field(FAULT)
    if fault == "reset":
        talk.reset()
        return False
    if fault.isdecimal():
        talk.send(ok(b"", status=f"{fault} Failed"))
        return True
    if fault:
        time.sleep(float(fault.removesuffix("s")))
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


def _write(texts: Mapping[str, str], around: Surroundings) -> None:
    for name, text in texts.items():
        (around.folder / name).write_text(text)


def _imported(made: ModuleType, texts: Mapping[str, str], around: Surroundings) -> Imported:
    _write(texts, around)
    return import_file(str(around.folder / made.FILE), "", {})


def _try(
    made: ModuleType,
    text: str,
    verdicts: list[Verdict],
    around: Surroundings,
    backends: list[Origin],
    *,
    of_applications: bool = False,
) -> None:
    """Start the original and a balancer with the configuration `text`, and fill the verdicts."""
    theirs, (ours,) = around.port, free_ports(1)
    process = made.start(around.folder / made.FILE)
    daemon = None
    try:
        daemon = Daemon(text.replace(f":{theirs}", f":{ours}"), around.folder)
        assert wait_until(lambda: process.poll() is not None or _listens(theirs), PATIENCE)
        assert process.poll() is None, f"the original refuses its file: {_log(around.folder)[-1000:]}"
        clients = _Client(theirs, backends), _Client(ours, backends)
        if made is traefik:  # it listens before it has read its routers
            assert wait_until(lambda: clients[0].ask(traefik.READY, Asked("/", NEAR)).status != 404, PATIENCE)
        for verdict in verdicts:
            host = verdict.site.host
            for asked in verdict.site.requests:
                logged = _log(around.folder)
                found = [client.ask(host, asked) for client in clients]
                if any(asked.slashed.target == each.location for each in found):  # clients follow such redirects
                    found = [client.ask(host, asked.slashed) for client in clients]
                found = _by_guarded_spelling(asked, found, partial(clients[0].ask, host))
                if not of_applications:  # their pools may have several
                    found = [replace(each, backend=None) for each in found]
                news = _log(around.folder).removeprefix(logged)
                is_missing = of_applications and _is_missing(asked, found, news, partial(clients[0].ask, host))
                verdict.add(asked, *found, is_missing=is_missing)
    finally:
        if daemon is not None:
            daemon.kill()
        process.terminate()
        process.wait(PATIENCE)


def _is_missing(asked: Asked, found: list[Seen], log: str, ask_original: Callable[[Asked], Seen]) -> bool:
    """Whether nginx has only missed a file or an index, and lets this client run the script that we ran."""
    original, ours = found
    script = next((word.removeprefix("/html") for word in ours.received.split() if word.startswith("/html/")), "")
    if "directory index of" in log:
        return script in ("", "/index.php")
    if original.status != 404 or not script:
        return False
    return script == "/index.php" or not ask_original(replace(asked, target=script)).is_refused


def _log(folder: Path) -> str:
    log = folder / "log"
    return log.read_text() if log.exists() else ""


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

    def __init__(self, port: int, backends: Sequence[Origin]) -> None:
        self._backends = backends
        self._port = port
        self._talks: dict[str, Talk] = {}  # by the address of the client

    def ask(self, host: str, asked: Asked) -> Seen:
        """Return what the client and the backends see."""
        known = [len(backend.requests) for backend in self._backends]
        found = self._answer(host, asked)
        arrived: list[Message] = []
        for position, backend in enumerate(self._backends):
            new = backend.requests[known[position] :]
            if probes := [each for each in new if each.field("x-probe")]:  # health checks lack it
                arrived += probes
                found = replace(found, backend=position)
        return with_arrivals(found, arrived)

    def _answer(self, host: str, asked: Asked) -> Seen:
        asked = replace(asked, fields=(*asked.fields, ("X-Probe", "1")))
        while True:
            fresh = asked.source not in self._talks
            if fresh:
                address = ("127.0.0.1", self._port)
                self._talks[asked.source] = Talk(
                    socket.create_connection(address, PATIENCE, (asked.source, 0)), 3 * PATIENCE
                )
            talk = self._talks[asked.source]
            try:
                answer = talk.send(asked.text(host)).response(asked.method)
            except CutError, OSError:  # perhaps the server has closed an idle connection
                self._talks.pop(asked.source).close()
                if fresh:
                    return seen(None)
                continue
            if talk.ended or answer.field("connection").lower() == "close":
                self._talks.pop(asked.source).close()
            return seen(answer, asked.method)
