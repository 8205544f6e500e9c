"""A real etcd on loopback for the client's tests: `with Etcd(folder, members=3) as etcd: etcd.urls ...`."""

import os
import shutil
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.support.daemons.pausing import pause, resume
from tests.support.etcd.etcd_versions import require_etcd
from tests.support.network.certificates import Pair
from tests.support.network.ports import free_ports

START_SECONDS = 100.0
STOP_SECONDS = 60.0
_TRIES = 3  # a free port may be taken before etcd binds it
_POLL = 0.02


class EtcdFailedError(AssertionError):
    """It did not start. Carries the end of its log."""


@dataclass
class _Member:
    name: str
    client: str
    peer: str
    process: subprocess.Popen[bytes] | None = None


class Etcd:
    """An etcd of so many members that serves when the block is entered; its data lies in `folder`.

    Timeouts are short, so that the least TTL is one second. Nothing is synced to the disk. `advertised`: what members
    say of where clients reach them, else the truth. `certificate`: clients are served by TLS with it. `options` are
    further ones of the command line.
    """

    def __init__(
        self,
        folder: Path,
        members: int = 1,
        *,
        program: Path | None = None,
        advertised: str | None = None,
        certificate: Pair | None = None,
        options: Sequence[str] = (),
    ) -> None:
        self._advertised = advertised
        self._certificate = certificate
        self._options = [*options]
        self._program = program or require_etcd("3.4")
        self._folder = folder
        self._size = members
        self._members: list[_Member] = []

    @property
    def urls(self) -> list[str]:
        """The members' client addresses."""
        return [member.client for member in self._members]

    def __enter__(self) -> Self:
        for left in reversed(range(_TRIES)):
            try:
                self._start()
            except EtcdFailedError:
                self._stop()
                if not left:
                    raise
            else:
                return self
        raise AssertionError

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stop()

    def kill(self, number: int = 0) -> None:
        """End a member at once."""
        process = self._process(number)
        process.kill()
        process.wait()

    def restart(self, number: int = 0) -> None:
        """Start a member again, which is killed if it runs; it serves when this returns."""
        self.kill(number)
        self._run(self._members[number], "existing")
        self._wait_until_healthy([self._members[number]])

    def backup(self) -> Path:
        """A snapshot of the store as it is."""
        saved = self._folder / "backup.db"
        _tool("etcdctl", "--endpoints", self._members[0].client, "snapshot", "save", str(saved))
        return saved

    def restore(self, saved: Path) -> None:
        """End an etcd of one member, and start it again with an older store, as its documentation says."""
        (member,) = self._members
        self.kill()
        shutil.rmtree(self._data_of(member))
        _tool(
            *("etcdutl", "snapshot", "restore", str(saved), "--data-dir", str(self._data_of(member))),
            *("--name", member.name, "--initial-cluster", f"{member.name}={member.peer}"),
            *("--initial-advertise-peer-urls", member.peer),
        )
        self.restart()

    def pause(self, number: int = 0) -> None:
        """Stop a member in its tracks (SIGSTOP)."""
        pause(self._process(number).pid)

    def resume(self, number: int = 0) -> None:
        """Let it go on."""
        resume(self._process(number).pid)

    def _process(self, number: int) -> subprocess.Popen[bytes]:
        process = self._members[number].process
        assert process is not None
        return process

    def _data_of(self, member: _Member) -> Path:
        return self._folder / f"{member.name}-{member.peer[-5:]}"

    def _start(self) -> None:
        ports = free_ports(2 * self._size)
        urls = [f"http://127.0.0.1:{port}" for port in ports]
        clients = [url.replace("http:", "https:") if self._certificate else url for url in urls[::2]]
        self._members = [
            _Member(f"n{number + 1}", client, peer)
            for number, (client, peer) in enumerate(zip(clients, urls[1::2], strict=True))
        ]
        for member in self._members:
            self._run(member, "new")
        self._wait_until_healthy(self._members)

    def _run(self, member: _Member, state: str) -> None:
        # Few members on a busy machine: an election takes longer than a heartbeat by far.
        beat = ["--heartbeat-interval", "20", "--election-timeout", "200"]
        if self._size > 1:
            beat = ["--heartbeat-interval", "50", "--election-timeout", "500"]
        addresses = [
            *("--listen-client-urls", member.client, "--advertise-client-urls", self._advertised or member.client),
            *("--listen-peer-urls", member.peer, "--initial-advertise-peer-urls", member.peer),
            *("--initial-cluster", ",".join(f"{other.name}={other.peer}" for other in self._members)),
        ]
        tls: list[str] = []
        if self._certificate is not None:
            tls = ["--cert-file", str(self._certificate.cert_path), "--key-file", str(self._certificate.key_path)]
        with (self._folder / f"{member.name}.log").open("ab") as log:
            member.process = subprocess.Popen(
                [
                    str(self._program),
                    *("--name", member.name, "--data-dir", str(self._data_of(member))),
                    *("--initial-cluster-state", state, "--unsafe-no-fsync", *beat, *addresses),
                    *(*tls, *self._options),
                ],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={name: value for name, value in os.environ.items() if not name.startswith("ETCD")},
            )

    def _wait_until_healthy(self, members: list[_Member]) -> None:
        until = time.monotonic() + START_SECONDS
        for member in members:
            while not _healthy(member.client, self._certificate):
                ended = member.process is not None and member.process.poll() is not None
                if ended or time.monotonic() > until:
                    log = (self._folder / f"{member.name}.log").read_text(errors="replace")
                    raise EtcdFailedError(f"{member.name} does not serve:\n{log[-2000:]}")
                time.sleep(_POLL)

    def _stop(self) -> None:
        for member in self._members:
            if member.process is not None and member.process.poll() is None:
                member.process.kill()  # also one that is stopped
                member.process.wait(STOP_SECONDS)


def _healthy(url: str, certificate: Pair | None) -> bool:
    context = None
    if certificate is not None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.load_cert_chain(certificate.cert_path, certificate.key_path)
    try:
        with urllib.request.urlopen(f"{url}/health", timeout=1.0, context=context) as answer:
            return b"true" in answer.read()
    except OSError, urllib.error.URLError:
        return False


def _tool(name: str, *arguments: str) -> None:
    """One of those that come with etcd 3.5."""
    done = subprocess.run(
        [require_etcd("3.5").with_name(name), *arguments], capture_output=True, text=True, timeout=30, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
