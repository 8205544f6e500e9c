"""Tracks when the certificates and authorities in use expire. Sets a metric, and warns in the log and the status."""

import asyncio
import binascii
import hashlib
from collections.abc import Iterator, Mapping

import msgspec

from balancer.admin.problems.kinds import FILE_NEEDS_CARE, Problem
from balancer.admin.status import time_text
from balancer.clock import wall
from balancer.config.model import Config
from balancer.daemon.loading.certificate_ends import End, end_of
from balancer.daemon.loading.tls_files import Purpose, tls_files
from balancer.daemon.part import Part, Stage, task
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.logs import get_logger
from balancer.transport.tls.key_pairs import misplaced
from balancer.transport.tls.x509 import Certificate, certificate_blocks, read_certificates

log = get_logger()

EVERY = 60.0  # seconds between two checks
FILES_PER_PAUSE = 10  # after this many files (2 ms), the event loop gets time for other work
_OF_MEMBER = (
    "Run `balancer cluster certificates CONFIG` where the authority's key is, or ask your own authority. Copy "
    "the new files to the members and to the clients. Members need no restart."
)

type _Key = tuple[str, Purpose]


class _InUse(msgspec.Struct, frozen=True):
    """A certificate file with one of its purposes. If a file has two purposes, there are two objects for it.

    `user` is the first listener or pool that uses the file. `end` is None if OpenSSL can read the file, but this
    program cannot find the expiry time in it. `leaf` is the first certificate of a chain.
    """

    content: bytes
    user: str
    end: End | None
    misplaced: str
    leaf: Certificate | None = None

    def warning(self, path: str, now: float) -> str:
        ending = "" if self.end is None else self.end.warning(now)
        return f"{path}: {ending}" if ending else self.misplaced


class CertificatesInUse(Part):
    """All certificate files of the configuration in use. `counted` receives the metric.

    `served` describes the certificates from files that listeners have for each host. A change makes a new object.
    """

    def __init__(self, counted: Aggregate) -> None:
        self.served: dict[str, str] = {}
        self._counted = counted
        self._files: dict[_Key, _InUse] = {}
        self._logged: dict[_Key, str] = {}

    def configure(self, config: Config, files: Mapping[str, bytes]) -> Iterator[None]:
        """Watch the certificates of `config`, whose contents are in `files`. Yields after every few files."""
        before, now = self._files, {}
        served: dict[str, set[str]] = {}
        for place, one in enumerate(tls_files(config), start=1):
            key = (one.certificates, one.purpose)
            if key in now:
                continue
            content = files[one.certificates]
            known = before.get(key)
            now[key] = known if known is not None and known.content == content else _read(*key, one.user, content)
            leaf = now[key].leaf
            if leaf is not None and one.purpose is Purpose.SERVER and one.key is not None and not one.automatic:
                description = _described(leaf)
                for host in leaf.names:
                    served.setdefault(host, set()).add(description)
            if place % FILES_PER_PAUSE == 0:
                yield
        self._files = now
        self.served = {host: " and ".join(sorted(each)) for host, each in served.items()}
        for path, purpose in before.keys() - now.keys():
            self._counted.remove(metrics.CERTIFICATE_END, (path, purpose))
        for (path, purpose), found in now.items():
            if found.end is not None:
                self._counted.set(metrics.CERTIFICATE_END, (path, purpose), found.end.ends)

    def warnings(self) -> list[str]:
        """Return one text for each problem with the certificates that an operator should correct now. O(files)."""
        now = wall()
        warned = ((found.user, found.warning(path, now)) for (path, _), found in self._files.items())
        return [f"{user}: {text}" for user, text in warned if text]

    def problems(self) -> list[Problem]:
        return [
            FILE_NEEDS_CARE.problem(text, remedy=_OF_MEMBER if text.startswith("member ") else "")
            for text in self.warnings()
        ]

    @task(Stage.SOLE, "certificate expiry")
    async def run(self) -> None:
        """Check the certificates regularly, and log each warning once. Runs until cancelled."""
        while True:
            self.look(wall())
            await asyncio.sleep(EVERY)

    def look(self, now: float) -> None:
        logged: dict[_Key, str] = {}
        for key, found in self._files.items():
            detail = found.warning(key[0], now)
            if not detail:
                continue
            expired = found.end is not None and now >= found.end.ends
            logged[key] = "expired" if expired else "needs care"
            if self._logged.get(key) == logged[key]:
                continue
            if expired:
                log.error(events.CERTIFICATE_EXPIRED, file=key[0], user=found.user, detail=detail)
            else:
                log.warning(events.CERTIFICATE_NEEDS_CARE, file=key[0], user=found.user, detail=detail)
        self._logged = logged


def _read(path: str, purpose: Purpose, user: str, content: bytes) -> _InUse:
    try:
        certificates = read_certificates(content)
    except ValueError:
        certificates = []
    if not certificates:
        return _InUse(content, user, None, "")
    chain = purpose in (Purpose.SERVER, Purpose.CLIENT)
    disorder = misplaced(path, certificates) if chain else ""
    return _InUse(content, user, end_of(certificates, purpose), disorder, certificates[0] if chain else None)


def _described(leaf: Certificate) -> str:
    """Return the start of the SHA-256 fingerprint, as browsers show it, and the day of the expiry."""
    _, encoded = certificate_blocks(leaf.pem)[0]
    fingerprint = hashlib.sha256(binascii.a2b_base64(encoded)).hexdigest()
    return f"{fingerprint[:8]} (expires {time_text(leaf.ends)[:10]})"
