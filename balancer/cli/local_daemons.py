"""Finds the daemon that a command without `--admin` means, and the written token of a local daemon.

A daemon is known by its runtime folder, never by its address alone: two files often have the same default address.

Invariant: a token goes only to an address of this machine, and only if a trusted file names both. Its author must be
root, this account, or the owner of the token. The listener must belong to the account that has started the daemon.
"""

import os
import shlex
import socket
import stat
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from itertools import chain
from pathlib import Path
from typing import Literal, NamedTuple
from urllib.parse import urlsplit

import msgspec

from balancer.cli.config_argument import DEFAULT_FILE
from balancer.cli.daemon_processes import started_in
from balancer.cli.socket_owners import files_of_owners, listening_accounts
from balancer.cluster_token import parse_token
from balancer.config.reading.files import BYTES_MAX
from balancer.daemon.privileges.daemon_record import DaemonRecord
from balancer.daemon.privileges.runtime_dir import (
    ADMIN_URL,
    LOCK,
    RECORD,
    SYSTEM,
    digest_of,
    is_guarded,
    temporary_folder,
)
from balancer.errors import BalancerError
from balancer.transport.api.blocking_client import Connection
from balancer.transport.api.connection_names import peer_uid
lazy from balancer.cli.admin_settings import AdminSettings, admin_settings
lazy from balancer.text_encoding import EncodingError, decoded

SYSTEM_FILE = "/etc/balancer/balancer.yaml"
_SMALL_FILE_MAX = 16384  # bytes; enough for three paths, or for a token

type Intent = Literal["read", "change", "stop"]


class NoDaemonError(BalancerError):
    """No daemon was found or reached, or it is unclear which one is meant."""


class Directories(NamedTuple):
    url: str  # the admin address
    runtime: Path
    state: Path


class WrittenToken(NamedTuple):
    value: str
    accounts: frozenset[int]  # those that may have opened the daemon's admin address
    newer: str = ""  # during a rotation of the cluster token; the daemon may need a moment to accept it

    def may_go_to(self, connection: Connection) -> bool:
        """Another account may listen at the address while the daemon is down, or at [::1] for `localhost`."""
        if connection.socket.family == socket.AF_UNIX:
            return peer_uid(connection.socket) in self.accounts
        listeners = listening_accounts(*connection.peer[:2])
        return bool(listeners) and listeners <= self.accounts


class _Daemon(NamedTuple):
    folder: Path
    record: DaemonRecord
    author: int  # the owner of the file from which `record` comes
    pid: int = 0  # 0 if unknown

    @property
    def may_run(self) -> bool:
        """A killed daemon leaves its folder behind."""
        try:
            os.kill(self.pid, 0)
        except PermissionError:
            return True
        except ProcessLookupError, OverflowError:
            return False
        return True


class LocalDaemons:
    """The daemons that the account `uid` can find. Default runtime folders are in XDG_RUNTIME_DIR or in `bases`."""

    def __init__(self, environ: Mapping[str, str], uid: int, bases: Iterable[str]) -> None:
        self._environ = environ
        self._uid = uid
        self._given_bases = bases
        self.notes: list[str] = []  # about the choice, for the user

    @classmethod
    def of_this_account(cls) -> LocalDaemons:
        return cls(os.environ, os.geteuid(), _bases())

    @cached_property
    def _bases(self) -> list[Path]:
        """Many commands with --admin search no folder, and the one for temporary files is costly to find."""
        bases = (self._environ.get("XDG_RUNTIME_DIR", ""), *self._given_bases)
        return [Path(base) for base in dict.fromkeys(bases) if base]

    def directories(self) -> list[Directories]:
        """Return those of the running daemons whose runtime directory this account may read."""
        running = (each for each in self._running() if each.record.state_dir)
        found = (Directories(each.record.url, each.folder, Path(each.record.state_dir)) for each in running)
        return list(dict.fromkeys(found))

    def choose(self, intent: Intent = "read") -> str:
        """Return the admin address of the daemon of ./balancer.yaml, or else of the only one. Raises NoDaemonError."""
        found = self._in_default_folders()
        if main := self._environ.get("MAINPID"):  # systemd names the service's process for `ExecReload`
            for daemon in self._running():
                if str(daemon.pid) == main:
                    return daemon.record.url
        if own := self._of_file(DEFAULT_FILE, found):
            return own.record.url
        running = [each for each in found if each.may_run]
        if not running and (of_system := self._of_file(SYSTEM_FILE, found)):
            running = [of_system]
        by_url = {each.record.url: each for each in running or found}
        if not by_url:
            raise NoDaemonError(
                "no running balancer found; start one with `balancer run CONFIG`. If its file has `runtime_dir` and is "
                "not ./balancer.yaml, add --admin URL, with the address in `admin.bind`. If another account runs it, "
                "use sudo"
            )
        listed = "\n".join(
            f"  --admin {shlex.quote(url)}  ({each.record.config or each.folder})" for url, each in by_url.items()
        )
        if len(by_url) > 1:
            raise NoDaemonError(f"several balancers run here; choose one:\n{listed}")
        [only] = by_url.values()
        if doubt := self._doubt_about(only, intent):
            other = f". This one was found:\n{listed}" if running else ""
            raise NoDaemonError(f"{doubt}, so name the daemon with --admin{other}")
        if intent != "read" and only.record.config and os.path.lexists(DEFAULT_FILE):
            self.notes.append(f"the daemon runs with {only.record.config}, and not with ./{DEFAULT_FILE}")
        return only.record.url

    def _doubt_about(self, only: _Daemon, intent: Intent) -> str:
        """Return why the user may mean another daemon than the only one that was found, or ""."""
        if intent == "read":
            return ""
        # A file alone is no doubt for other commands: scripts copy it to /etc from their folder, and then reload.
        if intent == "stop" and os.path.lexists(DEFAULT_FILE) and not self._is_copy_for(only, DEFAULT_FILE):
            return f"no daemon of ./{DEFAULT_FILE} was found"
        others = started_in(os.curdir) - {only.pid} if only.pid else None
        if not others:
            return ""
        doubt = f"another balancer was started in this folder (process {min(others)})"
        if intent == "change" and _lies_here(only.record.config):  # as with ./balancer.yaml, the file decides
            self.notes.append(f"{doubt}; this command goes to the daemon of {only.record.config}")
            return ""
        return doubt

    def _is_copy_for(self, daemon: _Daemon, path: str) -> bool:
        """A copy that also leads to the daemon's admin address cannot have run beside it, as a trial does."""
        try:
            copy, _ = read_regular_file(os.path.realpath(path), BYTES_MAX)
            original, _ = read_regular_file(os.path.realpath(daemon.record.config), BYTES_MAX)
            return copy == original and self._settings_in(path)[0].url == daemon.record.url
        except OSError:
            return False

    def token_for(self, url: str) -> WrittenToken | None:
        """Return the best written token of the daemon at `url` that this account may read."""
        urls = {by_loopback(url).replace("//localhost:", f"//{host}:") for host in ("127.0.0.1", "[::1]")}
        for daemon in chain(self._running(), self._listening_at(urls)):
            if by_loopback(daemon.record.url) not in urls or not is_local(daemon.record.url):
                continue
            if daemon.record.cluster_token:
                with suppress(OSError, ValueError):
                    content, owner = read_regular_file(os.path.realpath(daemon.record.cluster_token))
                    if daemon.author in (0, self._uid, owner):
                        derived = parse_token(content, "").admin_tokens
                        return WrittenToken(derived[-1], self._accounts_of(daemon), newer=derived[0])
            for path in daemon.record.token_files:
                with suppress(OSError, ValueError, EncodingError):  # the command then asks for --token-file
                    content, owner = read_regular_file(os.path.realpath(path))
                    token = decoded(content).strip()
                    if daemon.author in (0, self._uid, owner) and token and token.isprintable():
                        return WrittenToken(token, self._accounts_of(daemon))
        return None

    def _accounts_of(self, daemon: _Daemon) -> frozenset[int]:
        """The author of the record binds ports, and the daemon's `user` binds Unix sockets."""
        accounts = {0, self._uid, daemon.author}
        if daemon.record.url.startswith("unix:") or not daemon.pid:  # without a pid, the author is that of the file
            with suppress(PermissionError):  # this account may not enter its parent
                accounts.add(daemon.folder.stat().st_uid)
        return frozenset(accounts)

    def _running(self) -> Iterator[_Daemon]:
        found = self._in_default_folders()
        yield from (each for each in found if each.may_run)
        for path in (DEFAULT_FILE, SYSTEM_FILE):
            if daemon := self._of_file(path, found):
                yield daemon

    def _listening_at(self, urls: Iterable[str]) -> Iterator[_Daemon]:
        """This finds a daemon with any `runtime_dir`, because its supervisor keeps the lock of that folder open."""
        for url in filter(is_local, urls):
            for file in files_of_owners(url):
                if file.name == LOCK and self._trusts(file.parent):
                    with suppress(OSError):  # another program has a file of this name
                        yield _daemon_in(file.parent)

    def _default_folders(self) -> list[Path]:
        return [folder for base in self._bases for folder in sorted(base.glob("balancer*")) if self._trusts(folder)]

    def _trusts(self, folder: Path) -> bool:
        """If other users may write to the parent, one of them could have faked the folder."""
        try:
            return is_guarded(folder.parent, self._uid) or folder.lstat().st_uid in (0, self._uid)
        except OSError:
            return False

    def _in_default_folders(self) -> list[_Daemon]:
        found = []
        for folder in self._default_folders():
            with suppress(OSError):  # its daemon has ended, or belongs to another account
                daemon = _daemon_in(folder)
                if is_guarded(folder.parent, self._uid) or daemon.author in (0, self._uid):
                    found.append(daemon)
        return found

    def _of_file(self, path: str, found: Iterable[_Daemon]) -> _Daemon | None:
        """Return the running daemon that was started with this file."""
        if not os.path.exists(path):
            return None
        for daemon in found:
            if daemon.may_run and _is_same_file(daemon.record.config, path):
                return daemon
        for folder in self._folders_of(path):
            try:
                daemon = _daemon_in(folder)
            except PermissionError:
                configured = self._as_configured(path, folder)
                return next((each for each in configured if each.author in (0, self._uid)), None)
            except OSError:
                continue
            # A copy of a file can have the same `runtime_dir`.
            if daemon.may_run and _is_same_file(daemon.record.config or path, path):
                return daemon
        return None

    def _folders_of(self, path: str) -> Iterator[Path]:
        digest = digest_of(os.path.realpath(path))
        yield from (folder for folder in self._default_folders() if folder.name.endswith(digest))
        with suppress(OSError):
            settings, author = self._settings_in(path)
            folder = Path(settings.runtime_dir)
            if settings.runtime_dir and (author in (0, self._uid) or self._trusts(folder)):
                yield folder

    def _as_configured(self, path: str, folder: Path) -> Iterator[_Daemon]:
        """Yield the daemon as its file describes it, if this account may read that."""
        with suppress(OSError):
            settings, author = self._settings_in(path)
            if settings.url:
                yield _Daemon(
                    folder,
                    DaemonRecord(settings.url, path, settings.token_files, cluster_token=settings.cluster_token),
                    author,
                )

    def _settings_in(self, path: str) -> tuple[AdminSettings, int]:
        content, author = read_regular_file(os.path.realpath(path), BYTES_MAX)
        return admin_settings(content, path, self._environ), author


def _bases() -> Iterator[str]:
    """Yield the folders in which `runtime_dir.default_path` creates the runtime folders."""
    yield from (SYSTEM, f"/run/user/{os.geteuid()}", temporary_folder())


def _lies_here(path: str) -> bool:
    return bool(path) and _is_same_file(os.path.dirname(path), os.curdir)


def _daemon_in(folder: Path) -> _Daemon:
    """Raises OSError. The record may be missing, or be that of a killed daemon."""
    content, author = read_regular_file(folder / ADMIN_URL)
    daemon = _Daemon(folder, DaemonRecord(content.decode("utf-8", "replace").strip()), author)
    with suppress(OSError, ValueError, msgspec.DecodeError):
        content, author = read_regular_file(folder / RECORD)
        record = msgspec.json.decode(content, type=DaemonRecord)
        if record.url == daemon.record.url:
            daemon = _Daemon(folder, record, author)
    with suppress(OSError, ValueError):
        content, _ = read_regular_file(folder / LOCK)
        daemon = daemon._replace(pid=int(content))
    return daemon


def read_regular_file(path: str | Path, size_max: int = _SMALL_FILE_MAX) -> tuple[bytes, int]:
    """Return the content and the owner. Raises OSError, also for a FIFO or a link, which another user may have made."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        found = os.fstat(descriptor)
        if not stat.S_ISREG(found.st_mode):
            raise OSError("not a file")
        return os.read(descriptor, size_max), found.st_uid
    finally:
        os.close(descriptor)


def _is_same_file(one: str, other: str) -> bool:
    try:
        return os.path.samefile(one, other)
    except OSError, ValueError:
        return False


def by_loopback(url: str) -> str:
    return url.replace("//0.0.0.0:", "//127.0.0.1:").replace("//[::]:", "//[::1]:")


def is_local(url: str) -> bool:
    return url.startswith("unix:") or is_own_address(urlsplit(url).hostname)


def is_own_address(host: str | None) -> bool:
    """Only an address of this machine can be bound. A name does not count, because its address can change."""
    try:
        family, _, _, _, address = socket.getaddrinfo(host, 0, flags=socket.AI_NUMERICHOST)[0]
        with socket.socket(family) as sock:
            sock.bind(address)
    except OSError:
        return False
    return True
