"""Finds the daemons of this machine by the records in their runtime folders, and the one that a command means.

A daemon is known by its runtime folder, never by its address alone: two files often have the same default address.
"""

import os
import shlex
import socket
import stat
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Literal, NamedTuple
from urllib.parse import urlsplit

import msgspec
from msgspec.structs import replace

from balancer.cli.config_argument import DEFAULT_FILE
from balancer.cli.daemon_processes import started_in
from balancer.cli.socket_owners import files_of_owners
from balancer.config.reading.files import BYTES_MAX
from balancer.daemon.privileges.daemon_record import IN_MEMORY, DaemonRecord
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
from balancer.transport.api.connection_names import plain_ip
lazy from balancer.cli.admin_settings import AdminSettings, admin_settings

SYSTEM_FILE = "/etc/balancer/balancer.yaml"
_SMALL_FILE_MAX = 16384  # bytes; enough for a record, or for a token

type Intent = Literal["read", "change", "stop"]


class NoDaemonError(BalancerError):
    """No daemon was found or reached, or it is unclear which one is meant."""


class LocalDaemon(NamedTuple):
    folder: Path
    record: DaemonRecord
    author: int  # the owner of the file from which `record` comes
    pid: int = 0  # 0 if unknown
    is_trusted: bool = True  # False if any account could have made the folder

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
        self.uid = uid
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

    def running(self, files: Iterable[str] = ()) -> list[LocalDaemon]:
        """Return those with a default runtime folder, and those of ./balancer.yaml, the system's file and `files`."""
        found = [each for each in self._in_default_folders() if each.may_run]
        trusted = [each for each in found if each.is_trusted]
        of_files = (self._of_file(path, trusted) for path in (DEFAULT_FILE, SYSTEM_FILE, *files))
        return [*filter(None, of_files), *found]

    def choose(self, intent: Intent = "read") -> str:
        """Return the admin address of the daemon of ./balancer.yaml, or else of the only one. Raises NoDaemonError."""
        running = [each for each in self.running() if each.is_trusted]
        for daemon in running:
            if _is_same_file(daemon.record.config, DEFAULT_FILE):
                return daemon.record.url
        by_url = {each.record.url: each for each in running}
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
            raise NoDaemonError(f"{doubt}, so name the daemon with --admin. This one was found:\n{listed}")
        if intent != "read" and only.record.config and os.path.lexists(DEFAULT_FILE):
            self.notes.append(f"the daemon runs with {only.record.config}, and not with ./{DEFAULT_FILE}")
        return only.record.url

    def url_of_file(self, path: str) -> str | None:
        """Return the admin address of the daemon that was started with this file."""
        daemon = self._of_file(path, [each for each in self._in_default_folders() if each.may_run and each.is_trusted])
        return None if daemon is None else daemon.record.url

    def _doubt_about(self, only: LocalDaemon, intent: Intent) -> str:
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

    def _is_copy_for(self, daemon: LocalDaemon, path: str) -> bool:
        """A copy that also leads to the daemon's admin address cannot have run beside it, as a trial does."""
        try:
            copy, _ = read_regular_file(os.path.realpath(path), BYTES_MAX)
            original, _ = read_regular_file(os.path.realpath(daemon.record.config), BYTES_MAX)
            return copy == original and self._settings_in(path)[0].url == daemon.record.url
        except OSError:
            return False

    def _default_folders(self) -> list[Path]:
        return [folder for base in self._bases for folder in sorted(base.glob("balancer*"))]

    def _trusts(self, folder: Path) -> bool:
        """If other users may write to the parent, one of them could have faked the folder."""
        try:
            return is_guarded(folder.parent, self.uid) or folder.lstat().st_uid in (0, self.uid)
        except OSError:
            return False

    def _in_default_folders(self) -> list[LocalDaemon]:
        found = []
        for folder in self._default_folders():
            with suppress(OSError):  # its daemon has ended, or belongs to another account
                daemon = _daemon_in(folder)
                has_known_author = is_guarded(folder.parent, self.uid) or daemon.author in (0, self.uid)
                found.append(daemon._replace(is_trusted=has_known_author and self._trusts(folder)))
        return found

    def _of_file(self, path: str, found: Iterable[LocalDaemon]) -> LocalDaemon | None:
        """Return the running daemon that was started with this file."""
        if not os.path.exists(path):
            return None
        for daemon in found:
            if _is_same_file(daemon.record.config, path):
                return daemon
        for folder in self._folders_of(path):
            try:
                daemon = _daemon_in(folder)
            except PermissionError:
                configured = self._as_configured(path, folder)
                return next((each for each in configured if each.author in (0, self.uid)), None)
            except OSError:
                continue
            # A copy of a file can have the same `runtime_dir`.
            if daemon.may_run and _is_same_file(daemon.record.config or path, path):
                return daemon._replace(record=replace(daemon.record, config=daemon.record.config or path))
        return None

    def _folders_of(self, path: str) -> Iterator[Path]:
        digest = digest_of(os.path.realpath(path))
        yield from (
            folder for folder in self._default_folders() if folder.name.endswith(digest) and self._trusts(folder)
        )
        with suppress(OSError):
            settings, author = self._settings_in(path)
            folder = Path(settings.runtime_dir)
            if settings.runtime_dir and (author in (0, self.uid) or self._trusts(folder)):
                yield folder

    def _as_configured(self, path: str, folder: Path) -> Iterator[LocalDaemon]:
        """Yield the daemon as its file describes it, if this account may read that."""
        with suppress(OSError):
            settings, author = self._settings_in(path)
            if settings.url:
                yield LocalDaemon(
                    folder,
                    DaemonRecord(settings.url, path, settings.token_files, cluster_token=settings.cluster_token),
                    author,
                )

    def _settings_in(self, path: str) -> tuple[AdminSettings, int]:
        content, author = read_regular_file(os.path.realpath(path), BYTES_MAX)
        return admin_settings(content, path, self._environ), author


def held_by_listener(url: str) -> Iterator[LocalDaemon]:
    """Yield the records that the processes at this address hold open. So any `runtime_dir` will do, even a deleted one.

    Release 0.10 holds only its lock open, which lies beside the record.
    """
    for descriptor, name in files_of_owners(url):
        with suppress(OSError, ValueError, msgspec.DecodeError):  # the process has ended, or is no daemon
            if name.startswith(f"/memfd:{IN_MEMORY} "):
                content, author = read_regular_file(descriptor, follow_link=True)
                record = msgspec.json.decode(content, type=DaemonRecord)
                yield LocalDaemon(Path(record.runtime_dir), record, author, int(descriptor.parts[2]))
            elif os.path.basename(name) == LOCK:
                yield _daemon_in(Path(name).parent)


def _bases() -> Iterator[str]:
    """Yield the folders in which `runtime_dir.default_path` creates the runtime folders."""
    yield from (SYSTEM, f"/run/user/{os.geteuid()}", temporary_folder())


def _lies_here(path: str) -> bool:
    return bool(path) and _is_same_file(os.path.dirname(path), os.curdir)


def _daemon_in(folder: Path) -> LocalDaemon:
    """Raises OSError. The record may be missing, or be that of a killed daemon."""
    content, author = read_regular_file(folder / ADMIN_URL)
    daemon = LocalDaemon(folder, DaemonRecord(content.decode("utf-8", "replace").strip()), author)
    with suppress(OSError, ValueError, msgspec.DecodeError):
        content, author = read_regular_file(folder / RECORD)
        record = msgspec.json.decode(content, type=DaemonRecord)
        if record.url == daemon.record.url:
            daemon = LocalDaemon(folder, record, author)
    with suppress(OSError, ValueError):
        content, _ = read_regular_file(folder / LOCK)
        daemon = daemon._replace(pid=int(content))
    return daemon


def read_regular_file(
    path: str | Path, size_max: int = _SMALL_FILE_MAX, *, follow_link: bool = False
) -> tuple[bytes, int]:
    """Return the content and the owner. Raises OSError, also for a FIFO or a link, which another user may have made."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | (0 if follow_link else os.O_NOFOLLOW))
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


def local_addresses(host: str | None) -> list[IPv4Address | IPv6Address]:
    """A name such as localhost has several. The list is empty unless all belong to this machine."""
    try:
        found = [plain_ip(str(each[4][0])) for each in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
    except OSError, ValueError:  # the caller's connection reports this
        return []
    return found if all(each.is_loopback or is_own_address(str(each)) for each in found) else []


def is_own_address(host: str | None) -> bool:
    """Only an address of this machine can be bound. A name does not count, because its address can change."""
    try:
        family, _, _, _, address = socket.getaddrinfo(host, 0, flags=socket.AI_NUMERICHOST)[0]
        with socket.socket(family) as sock:
            sock.bind(address)
    except OSError:
        return False
    return True
