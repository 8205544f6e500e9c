"""The private folder of the daemon. A lock makes sure that only one daemon uses the folder.

CLI commands read the admin address of the daemon from a file in the folder.
"""

import errno
import fcntl
import hashlib
import os
import stat
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

from balancer.clock import monotonic
from balancer.daemon.privileges.privileges import as_starter, give_file, is_out_of_reach, make_folder
from balancer.disk.atomic_file import replacing
from balancer.errors import BalancerError

LOCK = "lock"
ADMIN_URL = "admin.url"
RECORD = "daemon.json"  # see `daemon_record`
# If root starts the daemon, the runtime folder is created here. Only root can create a folder in this place.
SYSTEM = "/run"
# This file exists while a daemon runs. If a starting daemon finds the file, the previous daemon did not end in an
# orderly way.
RUNNING = "running"
# The number of attempts to create and lock the folder. An attempt fails if another daemon ends and removes the folder
# at this moment.
_TRIES = 5
FOLLOWS_WITHIN = 2.0  # a supervisor ends within this number of seconds after the death of its keeper
_LOOK_EVERY = 0.01
# The files of the state folder, which is this folder if the configuration has `runtime_dir`:
LIVE_CHANGES = "live-changes.json"
SHARED_CHANGES = "cluster-changes.json"
DEPLOYMENT_MARKS = "cluster-deployments.json"  # up to 0.10.0; `old_formats` reads it
HISTORY = "history.json"  # the local entries of `balancer history`
REVOCATIONS = "revoked-credentials.json"
SESSION_HISTORY = "session-history.json"  # the former names of the backends of sticky pools
SESSION_SECRET = "session-secret"  # the secret for the cookies of sticky sessions
GENERATED_TOKEN = "generated-token"  # the admin token, unless the configuration names one
EARLIER_MEMBER = "member-data-dir"  # the path of the data directory of the last cluster member that served
_SAVED = (DEPLOYMENT_MARKS, SESSION_HISTORY, EARLIER_MEMBER, REVOCATIONS)
# Caches, which the next daemon uses until their sources answer:
REGISTERED_BACKENDS = "registered-backends.json"
KNOWN_NAMES = "known-names.json"
KNOWN_CONTAINERS = "containers.json"
KNOWN_PODS = "kubernetes.json"
KNOWN_PROVIDERS = "providers.json"
_CACHES = (REGISTERED_BACKENDS, KNOWN_NAMES, KNOWN_CONTAINERS, KNOWN_PODS, KNOWN_PROVIDERS)


class RuntimeDirError(BalancerError):
    """The folder cannot be used, or another daemon uses it."""


def default_path(config_path: str, environ: Mapping[str, str], uid: int) -> Path:
    """Return the default runtime folder. It depends on the user and on the configuration file, so that each daemon has
    its own folder.

    For root, the folder is in /run. Commands that root runs can find the folder there, even after the configured `user`
    has become its owner. For other users, or if /run cannot be used, the folder is in the first of these places that
    can be used: XDG_RUNTIME_DIR, /run/user/UID, and the folder for temporary files.
    """
    name = f"balancer-{uid}-{digest_of(os.path.realpath(config_path))}"
    if uid == 0 and is_guarded(SYSTEM, uid) and os.access(SYSTEM, os.W_OK):
        return Path(SYSTEM) / name
    for base in (environ.get("XDG_RUNTIME_DIR", ""), f"/run/user/{uid}"):
        if base and os.path.isdir(base) and os.access(base, os.W_OK):
            return Path(base) / name
    return Path(temporary_folder()) / name


def digest_of(config_path: str) -> str:
    return hashlib.sha256(config_path.encode()).hexdigest()[:12]


def temporary_folder() -> str:
    try:
        return tempfile.gettempdir()
    except FileNotFoundError:
        return "/dev/shm"  # a container with a read-only root can still write here


def is_guarded(folder: str | Path, uid: int) -> bool:
    """Whether only root and the user `uid` can create entries in `folder`.

    If so, the daemon can trust every entry in the folder. Even an entry with another owner must have come from `uid` or
    from root.
    """
    try:
        found = os.stat(folder)
    except OSError:
        return False
    return stat.S_ISDIR(found.st_mode) and found.st_uid in (uid, 0) and not found.st_mode & 0o022


class RuntimeDir:
    """The locked runtime folder. The lock ends with this process, because child processes do not inherit it."""

    def __init__(self, path: Path, lock: int, *, after_crash: bool, inherited: bool = False) -> None:
        self.path = path
        # Whether to remove the folder when the daemon ends. A folder with files for the next daemon is never removed.
        self.temporary = False
        self.inherited = inherited
        """Whether another supervisor still uses the folder. If so, the files in the folder must not change."""
        self.lock = lock
        """The descriptor that holds the lock. A process with a copy of this descriptor also holds the lock."""
        # Whether the last daemon with this folder was killed, so that its workers may still be running.
        self.after_crash = after_crash

    @classmethod
    def take(cls, path: Path, pid: int | None = None) -> RuntimeDir:
        """Create the folder with mode 0700 if it does not exist, check that no other user can write to it, and lock it.

        `pid` is the process id of the daemon; the default is the id of this process.

        Usually, the folder belongs to root or to the current user. It may also belong to another user, for example to
        the `user` of an earlier start. Such a folder is accepted if only root or the current user can have created it.
        The current user then becomes its owner.
        """
        for tries_left in reversed(range(_TRIES)):
            try:
                lock, foreign = _open_lock(path)
            except RuntimeDirError as error:
                if tries_left and isinstance(error.__cause__, FileNotFoundError):
                    continue
                raise
            if not _lock(lock):
                holder = _holder(lock)
                os.close(lock)
                raise RuntimeDirError(
                    f"runtime_dir {path}: another balancer uses it{f' (process {holder})' if holder else ''}; "
                    "`balancer upgrade` replaces it by the installed version without losing a connection; otherwise "
                    "stop it and wait until it has ended, or set another runtime_dir for this one"
                )
            if os.fstat(lock).st_nlink:
                break
            os.close(lock)  # another process has just removed the lock file, so other daemons would not see this lock
        else:
            raise RuntimeDirError(f"runtime_dir {path}: other balancers keep starting and ending in it")
        pid = pid or os.getpid()
        try:
            os.ftruncate(lock, 0)
            os.pwrite(lock, f"{pid}\n".encode(), 0)
            if foreign:
                _make_ours(path)
            after_crash = (path / RUNNING).exists()
            runtime = cls(path, lock, after_crash=after_crash)
            runtime.write(RUNNING, f"{pid}\n")
        except OSError as error:
            os.close(lock)
            remedy = "; make room on its disk" if error.errno == errno.ENOSPC else ""
            raise RuntimeDirError(f"runtime_dir {path}: {error.strerror}{remedy}") from error
        return runtime

    @classmethod
    def inherit(cls, path: Path, lock: int) -> RuntimeDir:
        """Use the folder of the supervisor in charge. `lock` is a copy of the descriptor that holds the lock."""
        if os.geteuid() not in (0, os.fstat(lock).st_uid) and not _is_shared(path):
            os.close(lock)
            raise RuntimeDirError(
                f"runtime_dir {path}: it belongs to the running daemon's user; to change `user`, restart the daemon"
            )
        return cls(path, lock, after_crash=False, inherited=True)

    def own(self) -> None:
        """Record that no other supervisor uses the folder any more."""
        self.inherited = False

    def leave(self) -> None:
        """Close the descriptor of the lock. The files stay for the successor, which also holds the lock."""
        if self.lock >= 0:
            os.close(self.lock)
            self.lock = -1

    def write(self, name: str, text: str) -> None:
        """Write `text` to the file `name` with mode 0600. If this fails, the old file stays complete.

        A file that already has this content is not written again, so that an upgrade succeeds on a full disk.
        """
        with suppress(FileNotFoundError):
            if (self.path / name).read_bytes() == text.encode():
                return
        with replacing(self.path / name, durable=False, temporary=self.path / f".{name}.new") as file:
            file.write(text.encode())

    def close(self) -> None:
        """Remove this daemon's files and unlock the folder. The folder stays if the configuration names it."""
        if self.lock >= 0 and not self.inherited:
            for name in (ADMIN_URL, RECORD, RUNNING):
                (self.path / name).unlink(missing_ok=True)
            if self.temporary:
                (self.path / KNOWN_NAMES).unlink(missing_ok=True)
                with suppress(FileNotFoundError):  # the system has deleted the folder, as at a logout
                    if os.listdir(self.path) == [LOCK]:
                        (self.path / LOCK).unlink()
                        self._remove_folder()
        self.leave()

    def _remove_folder(self) -> None:
        """Remove the folder, unless another daemon has begun to use it."""
        with suppress(OSError):
            try:
                self.path.rmdir()
            # Only root may remove the folder, because root created it in a folder that belongs to root.
            except PermissionError:
                with _as_root_in(self.path.parent):
                    self.path.rmdir()


def folder_problem(path: Path) -> str:
    """Return why the daemon cannot use `path` as its `runtime_dir`, or "". Raises OSError if the path does not exist,
    or if the current user has no access to it.
    """
    found = os.lstat(path)
    if not stat.S_ISDIR(found.st_mode):
        return "it is not a folder (links are not followed); choose another path"
    if found.st_uid not in (0, os.geteuid()) and not _is_shared(path) and not is_guarded(path.parent, os.geteuid()):
        return "it belongs to another user"
    if found.st_mode & stat.S_IWOTH or (found.st_mode & stat.S_IWGRP and not _has_own_group(found)):
        return f"others may write to it (mode {stat.S_IMODE(found.st_mode):o}); chmod 700 it"
    return ""


def _has_own_group(found: os.stat_result) -> bool:
    """Kubernetes lets a pod's `fsGroup` write to all of its volumes, at each mount."""
    return found.st_gid in (os.getegid(), *os.getgroups())


def _is_shared(path: Path) -> bool:
    """Whether the folder and its parent are open to one of our groups, and no further. Then any owner will do."""
    both = (os.lstat(path), os.stat(path.parent))
    return all(_has_own_group(each) and each.st_mode & 0o022 == stat.S_IWGRP for each in both)


def _is_foreign(path: Path) -> bool:
    return os.geteuid() not in (0, os.lstat(path).st_uid) and not _is_shared(path)


def claim(path: Path) -> None:
    """Create or take over a private folder by the rules of `RuntimeDir.take`, but without a lock. Raises OSError."""
    make_folder(str(path))
    if problem := folder_problem(path):
        raise PermissionError(errno.EACCES, problem, str(path))
    if _is_foreign(path):
        _make_ours(path)


def _open_lock(path: Path) -> tuple[int, bool]:
    """Create and check the folder. Returns the descriptor of its lock file, and whether another user owns it."""
    try:
        make_folder(str(path))
        problem = folder_problem(path)
        if problem:
            raise RuntimeDirError(f"runtime_dir {path}: {problem}")
        foreign = _is_foreign(path)
        with _as_root_in(path) if foreign else nullcontext():
            return os.open(path / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600), foreign
    except PermissionError:
        raise RuntimeDirError(
            f"runtime_dir {path}: this user may not write to it; change its owner or choose another folder"
        ) from None
    except OSError as error:
        remedy = "; mount a tmpfs or a volume, and name it in runtime_dir" if error.errno == errno.EROFS else ""
        raise RuntimeDirError(f"runtime_dir {path}: {error.strerror}{remedy}") from error


def _lock(descriptor: int) -> bool:
    """Lock the file. Returns False if another daemon holds the lock.

    If the keeper of another daemon was killed, the supervisor of that daemon still holds the lock for a moment. In this
    case, wait until that supervisor has ended.
    """
    until = monotonic() + FOLLOWS_WITHIN
    while True:
        with suppress(OSError):
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        holder = _holder(descriptor)
        if monotonic() > until or not holder or _lives(holder):
            return False
        time.sleep(_LOOK_EVERY)


def _holder(lock: int) -> str:
    """Return the process id in the lock file, or "" if there is none."""
    text = os.pread(lock, 32, 0).decode("ascii", "replace").strip()
    return text if text.isdigit() else ""


def _lives(pid: str) -> bool:
    try:
        return Path("/proc", pid, "stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


@contextmanager
def _as_root_in(path: Path) -> Iterator[None]:
    """Act as root inside the `with` block, if root started the daemon.

    Raises PermissionError if the daemon's user could redirect `path` to another place.
    """
    with as_starter():
        if not is_out_of_reach(str(path)):
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))
        yield


def _make_ours(path: Path) -> None:
    """Make the current user the owner of the folder and of the daemon's files in it. Other files are not changed.

    Neither are those of `root_secrets`, or a file that the folder's former owner has moved or linked there.
    """
    with _as_root_in(path):
        former = os.lstat(path).st_uid
        for name in (LOCK, RUNNING, ADMIN_URL, HISTORY, *_SAVED, *_CACHES):
            give_file(str(path / name), owners={former, 0} if name == LOCK else {former})
        os.chown(path, os.getuid(), os.getgid())
