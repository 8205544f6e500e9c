"""Finds the file for a path. The rules are the same with both kinds of disk (see `disks`). The event loop calls
`Lookup.find_cached`. All other ways to a disk block, so they run in threads.

Invariants:
- Hidden names (`.git`, `.env`), links that lead out of the folder, and the source of PHP scripts are treated as if they
  did not exist. The folder `.well-known` is an exception (RFC 8615). With `links: owner`, some links may lead out.
- Each result records the *facts* that it depends on: the state of each file and folder that was examined. The result is
  valid as long as no fact has changed.
"""

import errno
import os
import re
import stat
import time
from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from balancer.proxy.files.disk import file_modes, links
from balancer.proxy.files.disk.disks import DISK, CachedDisk, Disk, Mount, Status, UncachedError
from balancer.proxy.files.disk.evicted_contents import EVICTED
from balancer.proxy.files.disk.known_tags import known_tag, remember_tag
from balancer.proxy.files.disk.media_types import media_type
from balancer.proxy.files.disk.precompressed import SUFFIXES
from balancer.proxy.files.disk.private_files import COPY, Inode, PrivateFiles, inode_at, original_of, still_lead_to
from balancer.proxy.files.disk.stored_file import (
    IN_MEMORY_MAX,
    StoredFile,
    entity_tag,
    entity_tag_of_large,
    is_older,
    keep_freed_memory,
)

_SETTLED_NS: Final = 2_000_000_000
"""Some file systems have coarse timestamps, so two changes within this many nanoseconds may get the same timestamp. A
file that is newer than this is therefore checked again later.
"""
_ABSENT: Final = (errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG, errno.ELOOP)
_HASHED_IN_LOOP: Final = 64 * 1024  # hashing more bytes takes about as long as the way through a thread
_START: Final = 64 * 1024  # the charset of a large file is detected from this many bytes at its start
_TRIES: Final = 5  # a deployment spoils one or two lookups in a row
_WELL_KNOWN: Final = b"/.well-known/"
_CONTROLS: Final = re.compile(rb"[\x00-\x1f\x7f]")
# Matches scripts, and their backup copies, as editors and people name them.
_SOURCE: Final = re.compile(rb"\.(?:php[0-9]?|phtml|phar|phps|pht)" + COPY + rb"*/?\Z", re.IGNORECASE)

type Fact = tuple[bytes, object]
"""A fact: the path of a file or folder, and its state. The state is None if the path does not exist."""


class Nothing(Enum):
    """Why a path has no file."""

    MISSING = auto()
    FORBIDDEN = auto()  # the file cannot be read, or it is a folder without an index
    FOLDER = auto()  # a folder with an index, and the path has no slash at its end
    BARE_FOLDER = auto()  # a folder without an index, and the path has no slash at its end


class Found:
    """A file, and its precompressed forms by content coding. `path` is its decoded path below the folder."""

    __slots__ = ("compressed", "file", "media_type", "path")

    def __init__(
        self, file: StoredFile, media_type: bytes, compressed: dict[bytes, StoredFile], path: bytes = b""
    ) -> None:
        self.path = path
        self.file = file
        self.media_type = media_type
        self.compressed = compressed

    def add(self, form: StoredFile) -> None:
        self.compressed[form.coding] = form

    def all_files(self) -> list[StoredFile]:
        return [self.file, *self.compressed.values()] if self.compressed else [self.file]


class Script(NamedTuple):
    """A PHP script: its path below the folder, and the part of the request's path that follows it."""

    path: bytes
    path_info: bytes


type Result = Found | Script | Nothing


class Look:
    """The result of a lookup for one path.

    `covered` is a prefix of the path, and usually the whole path. `covered` and all paths below it have this same
    result. `problem` explains why a file is not sent, if the reason is not obvious. After a lookup in a thread,
    `targets` says where the served folder and the links on the way have led.
    """

    __slots__ = ("covered", "facts", "problem", "result", "targets")

    def __init__(self, result: Result, facts: Sequence[Fact], covered: bytes, problem: str = "") -> None:
        self.result = result
        self.facts = facts
        self.covered = covered
        self.problem = problem
        self.targets: dict[bytes, Inode | None] | None = None

    def through(self, targets: dict[bytes, Inode | None]) -> Look:
        self.targets = targets
        return self

    def depending_on(self, facts: Sequence[Fact]) -> Look:
        self.facts = (*facts, *self.facts)
        return self

    def covering(self, covered: bytes | None) -> Look:
        if covered is not None:
            self.covered = covered
        return self


def _state_at(disk: Disk, path: bytes, now_ns: int) -> tuple[int, ...] | None:
    status = disk.stat(path)
    return None if status is None else _state(status, now_ns)


def _state(status: Status, now_ns: int) -> tuple[int, ...]:
    """Return the state of a file or folder. If two states are equal, nothing has changed."""
    new_at = 0 if _is_settled(status, now_ns) else now_ns
    return status.device, status.inode, status.size, status.modified_ns, status.changed_ns, new_at


def _is_settled(status: Status, now_ns: int) -> bool:
    return now_ns - status.changed_ns >= _SETTLED_NS


def find_public(find: Callable[[], Look], private: PrivateFiles) -> Look:
    """Return the result of `find` without private files. Raises OSError.

    If a folder or link is replaced meanwhile, look again: the private files of one release say nothing about another.
    """
    before = None
    for _ in range(_TRIES):
        look = find()
        targets = look.targets or {}
        private.follow(targets)
        look = without_private(look, private)
        if still_lead_to(targets):
            return look
        after = private.inodes(renew=True)
        if after == before:  # the link leads to no private file, as with the newest picture of a camera
            return look
        before = after
        _close(look, DISK)
    raise OSError("the served folder, or a link in it, is replaced again and again")


def _linked_files(facts: Sequence[Fact]) -> dict[bytes, Inode | None]:
    """Return the links among the files of a result, and among the originals of copies."""
    targets: dict[bytes, Inode | None] = {}
    for path, state in facts:
        original = original_of(path)
        if original is not None and os.path.islink(original):
            targets.setdefault(original, inode_at(original))
        if isinstance(state, tuple) and os.path.islink(path):
            targets[path] = (state[0], state[1])
    return targets


def _close(look: Look, disk: Disk) -> None:
    if isinstance(look.result, Found):
        for file in look.result.all_files():
            if file.descriptor >= 0:
                disk.close(file.descriptor)


def without_private(look: Look, private: PrivateFiles, disk: Disk = DISK) -> Look:
    """Return `look`, or the result for a missing file if the file that was found is one of `private`."""
    if not isinstance(look.result, Found) or not _has_private(disk, look.facts, private):
        return look
    _close(look, disk)
    return _refused(look.covered, look.facts[0][0], "it has settings, a secret or an access log of the balancer")


def _has_private(disk: Disk, facts: Sequence[Fact], private: PrivateFiles) -> bool:
    return any(
        isinstance(state, tuple) and private.include(path, (state[0], state[1]), is_new=state[-1] != 0, disk=disk)
        for path, state in facts
    )


def changed(looks: Iterable[Sequence[Fact]], private: PrivateFiles) -> Sequence[int]:
    """Return the indexes of the outdated results in `looks`. A result is outdated if one of its facts has changed, or
    if its file has become private.
    """
    now_ns, inodes = time.time_ns(), private.inodes()
    states: dict[bytes, object] = {}
    wrong = []
    for position, facts in enumerate(looks):
        for path, before in facts:
            if path not in states:
                found = _state_at(DISK, path, now_ns)
                states[path] = "private" if found is not None and found[:2] in inodes else found
            if states[path] != before:
                wrong.append(position)
                break
    return wrong


class Lookup:
    """Finds files below `root`. `scripts` means that PHP scripts are run. A request may omit `extension` at the end of
    a path. `by_owner` means that links may lead out of the folder if their owners allow it (see `links`).

    `exact` means that an application has chosen the file, and not a client. Then hidden files and the source of scripts
    are sent, too. Precompressed copies are not used in this mode, because they may belong to another user.

    `world_readable` means that files are forbidden unless every account can read them (see `file_modes`).
    """

    __slots__ = (
        "_by_owner",
        "_exact",
        "_extension",
        "_index",
        "_real_root",
        "_root",
        "_scripts",
        "_world_readable",
        "mount",
    )

    def __init__(
        self,
        root: str,
        index: Sequence[str],
        extension: str = "",
        *,
        scripts: bool,
        by_owner: bool = False,
        exact: bool = False,
        world_readable: bool = False,
    ) -> None:
        self._root = os.fsencode(os.path.abspath(root)).rstrip(b"/")
        self.mount = Mount(self._root)
        self._index = [os.fsencode(name) for name in index if scripts or not _SOURCE.search(os.fsencode(name))]
        self._extension = os.fsencode(extension)
        self._scripts = scripts
        self._by_owner = by_owner
        self._exact = exact
        self._world_readable = world_readable
        self._real_root = b"//"  # the path of the folder without links, and with a slash at the end; unknown at first

    @property
    def root(self) -> bytes:
        return self._root or b"/"

    def find(self, path: bytes) -> Look:
        """Return the result for `path`, which is normalised and decoded. An empty path is the folder itself, without a
        slash at the end. Raises OSError if the system cannot open more files, or if a disk fails.
        """
        self.mount.examine()
        folders = self._linked_folders(path)
        look = self._find(DISK, path)
        files = _linked_files(look.facts) if isinstance(look.result, Found) else look.targets or {}
        return look.through(files | folders)

    def _linked_folders(self, path: bytes) -> dict[bytes, Inode | None]:
        """Return where the served folder leads, and each link among the folders of `path`."""
        targets = {self.root: inode_at(self.root)}
        folder = self._root
        for name in path.split(b"/")[1:-1]:
            folder += b"/" + name
            try:
                if stat.S_ISLNK(os.lstat(folder).st_mode):
                    targets[folder] = inode_at(folder)
            except OSError, ValueError:
                targets[folder] = None  # a link may appear here meanwhile; `knows` needs no search for None
                break
        return targets

    def find_cached(self, path: bytes, private: PrivateFiles) -> Look | None:
        """Return what `find_public` would, or None if that needs a thread."""
        disk = self.mount.cached_disk()
        if disk is None:
            return None
        try:
            if not private.knows(self.root, disk.target):
                return None
            look = without_private(self._find(disk, path), private, disk)
            if not private.knows(self.root, disk.target):  # a thread has searched the next release meanwhile
                return None
            disk.keep_files()
        except UncachedError, OSError:
            return None
        finally:
            disk.end()
        return look

    def _find(self, disk: Disk, path: bytes) -> Look:
        look = self._named(disk, path)
        if not self._extension or path[-1:] in (b"", b"/") or not isinstance(look.result, Nothing):
            return look
        page = self._named(disk, path + self._extension)  # a page is preferred to a folder with the same name
        if not isinstance(page.result, Nothing):
            return Look(page.result, (*look.facts, *page.facts), path)
        return Look(look.result, (*look.facts, *page.facts), path, look.problem or page.problem)

    def _named(self, disk: Disk, path: bytes) -> Look:
        """Return the result for exactly this path, without adding the default extension."""
        if (path and not path.startswith(b"/")) or _CONTROLS.search(path):
            return Look(Nothing.MISSING, (), path)
        if not self._exact and _is_hidden(path):
            return self._hidden(disk, path)
        if self._scripts and b".php" in path:
            script = self._script(disk, path)
            if script is not None:
                return script
        whole = self._root + path or b"/"
        now_ns = time.time_ns()
        if not self._exact and _SOURCE.search(path):
            source = whole.rstrip(b"/")  # watch this path, so that the lookup is repeated if the script is created
            return Look(Nothing.MISSING, [(source, _state_at(disk, source, now_ns))] if self._scripts else (), path)
        if not self._world_readable:
            return self._opened(disk, path, now_ns, [])
        directories: list[Fact] = []
        problem = _closed_directory(disk, self._root, whole, now_ns, directories)
        look = Look(Nothing.FORBIDDEN, (), path, problem) if problem else self._opened(disk, path, now_ns, directories)
        return look.depending_on(directories)

    def _opened(self, disk: Disk, path: bytes, now_ns: int, directories: list[Fact]) -> Look:
        """Return the file or the index at `path`. `directories` gets those whose modes were checked."""
        whole = self._root + path or b"/"
        descriptor = disk.open(whole)
        if descriptor < 0:
            return self._unopened(disk, path, -descriptor)
        try:
            status = disk.fstat(descriptor)
            outside = self._leaves(disk, whole, status, descriptor)
            if outside:
                return _refused(path, whole, outside).through({whole: (status.device, status.inode)})
            fact = whole, _state(status, now_ns)
            if problem := self._denial(disk, whole, status, descriptor, directories):
                return Look(Nothing.FORBIDDEN, (fact,), path, problem)
            if not stat.S_ISREG(status.mode):
                is_folder = stat.S_ISDIR(status.mode)
                return self._folder(disk, path, fact) if is_folder else Look(Nothing.MISSING, (fact,), path)
            file = _stored(disk, descriptor, status, now_ns)
            found = Found(file, _media_type(disk, path, file, status), {}, path)
            if file.descriptor >= 0:
                descriptor = -1  # the descriptor stays open
        finally:
            if descriptor >= 0:
                disk.close(descriptor)
        return Look(found, (fact,), path) if self._exact else self._with_compressed(disk, path, found, fact, now_ns)

    def _hidden(self, disk: Disk, path: bytes) -> Look:
        """A hidden name is missing, unless it follows a script, as in `/remote.php/dav/.gitignore`."""
        stem, separator, _ = path.partition(b".php/")
        script = stem + b".php"
        if not self._scripts or not separator or _is_hidden(script) or b"/../" in path + b"/":
            return Look(Nothing.MISSING, (), path)
        look = self._named(disk, script)
        result: Result = Script(script, path[len(script) :]) if isinstance(look.result, Script) else Nothing.MISSING
        return Look(result, look.facts, path, look.problem)

    def _unopened(self, disk: Disk, path: bytes, error: int) -> Look:
        if error in (errno.EACCES, errno.EPERM):
            fact = self._root + path, _state_at(disk, self._root + path, time.time_ns())
            return Look(Nothing.FORBIDDEN, (fact,), path, os.strerror(error))
        if error not in _ABSENT:
            raise OSError(error, os.strerror(error), self._root + path)
        covered = self._absent(disk, path)
        if not self._exact and covered.count(b"/") <= 1 and disk.stat(self._root + b"/") is None:
            # This result never counts as fresh, so the problem is logged for as long as it lasts.
            return _refused(covered, self.root, f"the folder {os.fsdecode(self.root)} (`root`) does not exist")
        return Look(Nothing.MISSING, [(self._root + covered, None)], covered)

    def _absent(self, disk: Disk, path: bytes) -> bytes:
        """Return the shortest beginning of `path` that does not exist."""
        end = path.find(b"/", 1)
        while end > 0:
            if disk.stat(self._root + path[:end]) is None:
                return path[:end]
            end = path.find(b"/", end + 1)
        return path

    def refusal(self, path: bytes) -> str:
        """Return why the links in `path` are not followed, or "" if they are."""
        status = DISK.stat(self._root + path)
        return "" if status is None else self.outside(self._root + path, status)

    def _leaves(self, disk: Disk, path: bytes, status: Status, descriptor: int = -1) -> str:
        """Like `outside`. A CachedDisk reaches nothing outside of the folder."""
        return "" if isinstance(disk, CachedDisk) else self.outside(path, status, descriptor)

    def _denial(self, disk: Disk, path: bytes, status: Status, descriptor: int, directories: list[Fact]) -> str:
        """Return why others cannot use the open file or directory at `path`, or "". Call `_leaves` first."""
        if not self._world_readable or path.rstrip(b"/") == self._root:
            return ""
        problem = file_modes.denial(path, status)
        if problem or isinstance(disk, CachedDisk):  # it follows no link
            return problem
        real_root, real = self._real_root[:-1], _real_path(path, descriptor)
        if real == real_root + path[len(self._root) :].rstrip(b"/"):
            return ""
        return _closed_directory(disk, real_root, real, time.time_ns(), directories)

    def is_closed(self, path: bytes, status: Status, descriptor: int = -1, *, lists: bool = False) -> bool:
        """Whether the modes forbid a file or directory, or with `lists` its names. Without `descriptor`, the caller
        has checked the directory that contains it.
        """
        if not self._world_readable or path.rstrip(b"/") == self._root:
            return False
        if file_modes.denial(path, status, lists=lists):
            return True
        return descriptor >= 0 and bool(self._denial(DISK, path, status, descriptor, []))

    def outside(self, path: bytes, status: Status, descriptor: int = -1) -> str:
        """Follow all links in `path`, which leads to a file with this `status`.

        Return "" if the links stay in the folder, or are allowed to leave it. Otherwise return the reason why the file
        is not sent. For an open file, the check uses its descriptor. So replacing a link during the check has no
        effect.
        """
        real = _real_path(path, descriptor)
        if (real + b"/").startswith(self._real_root):
            return ""
        # The folder itself may be a link that leads elsewhere now, for example to a new release.
        self._real_root = os.path.realpath(self.root).rstrip(b"/") + b"/"
        if (real + b"/").startswith(self._real_root):
            return ""
        outside = f"a link leads to {os.fsdecode(real)}, which is outside of the folder"
        if self._exact:  # `internal_files` has no setting `links`
            return outside
        reason = links.refused(self.root, path[len(self._root) :], status)
        if self._by_owner and not reason:
            return ""
        advice = (
            f"`links: owner` does not allow it: {reason}" if reason else "to allow it, set `links: owner` in `files`"
        )
        return f"{outside}; {advice}"

    def _folder(self, disk: Disk, path: bytes, fact: Fact) -> Look:
        """Return the index of a folder. Without a slash at the end of `path`, only find out whether an index exists."""
        base = path if path.endswith(b"/") else path + b"/"
        facts, problem = [fact], ""
        for name in self._index:
            if base != path:
                if _file_status(disk, self._root + base + name) is not None:
                    return Look(Nothing.FOLDER, (fact,), path)
                continue
            look = self._named(disk, base + name)
            if not isinstance(look.result, Nothing):
                return Look(look.result, (fact, *look.facts), path)
            if look.problem:
                facts += look.facts
                problem = problem or look.problem
        return Look(Nothing.FORBIDDEN if base == path else Nothing.BARE_FOLDER, facts, path, problem)

    def _script(self, disk: Disk, path: bytes) -> Look | None:
        """Return the script in `path`. More segments may follow the script, as in `/index.php/news/7`."""
        end = 0
        while (at := path.find(b".php", end)) >= 0:
            end = at + len(b".php")
            whole = self._root + path[:end]
            status = _file_status(disk, whole) if path[end : end + 1] in (b"", b"/") else None
            if status is not None:
                outside = self._leaves(disk, whole, status)
                if outside:
                    return _refused(path, whole, outside)
                return Look(Script(path[:end], path[end:]), [(whole, _state_at(disk, whole, time.time_ns()))], path)
        return None

    def _with_compressed(self, disk: Disk, path: bytes, found: Found, fact: Fact, now_ns: int) -> Look:
        """Add the precompressed forms to `found`."""
        whole = self._root + path
        folder = whole.rpartition(b"/")[0] or b"/"
        # A folder changes when a name in it appears or disappears.
        facts = [fact, (folder, _state_at(disk, folder, now_ns))]
        problem = ""
        for coding, suffix in SUFFIXES.items():
            try:
                compressed = self._compressed(disk, whole + suffix, coding, now_ns, facts)
            except OSError:
                continue
            if compressed is None:
                continue
            form, form_fact = compressed
            facts.append(form_fact)
            if not is_older(form, found.file):
                found.add(form)
                continue
            problem = f"{os.fsdecode(path + suffix)} is older than this file, so it is not sent in its place"
            if form.descriptor >= 0:
                disk.close(form.descriptor)
        return Look(found, facts, path, problem)

    def _compressed(
        self, disk: Disk, whole: bytes, coding: bytes, now_ns: int, directories: list[Fact]
    ) -> tuple[StoredFile, Fact] | None:
        descriptor = disk.open(whole)
        if descriptor < 0:
            return None
        try:
            status = disk.fstat(descriptor)
            if not stat.S_ISREG(status.mode) or self._leaves(disk, whole, status, descriptor):
                return None
            if self._denial(disk, whole, status, descriptor, directories):
                return None
            file = _stored(disk, descriptor, status, now_ns, coding)
            if file.descriptor >= 0:
                descriptor = -1  # the descriptor stays open
            return file, (whole, _state(status, now_ns))
        finally:
            if descriptor >= 0:
                disk.close(descriptor)


def _real_path(path: bytes, descriptor: int) -> bytes:
    try:
        return os.readlink(b"/proc/self/fd/%d" % descriptor) if descriptor >= 0 else os.path.realpath(path)
    except OSError:  # there is no /proc
        return os.path.realpath(path)


def _closed_directory(disk: Disk, root: bytes, path: bytes, now_ns: int, facts: list[Fact]) -> str:
    """Return why others cannot get from `root` to `path`, or "". `facts` gets the directories on the way."""
    for directory in file_modes.directories_between(root, path):
        status = disk.stat(directory)
        if status is None or not stat.S_ISDIR(status.mode):
            break
        facts.append((directory, _state(status, now_ns)))
        if problem := file_modes.denial(directory, status):
            return problem
    return ""


def _refused(path: bytes, whole: bytes, problem: str) -> Look:
    """Return the result for a link that is not followed.

    The result never counts as fresh, because the owner of a link can change while its target stays the same.
    """
    return Look(Nothing.MISSING, ((whole, "refused"),), path, problem)


def is_withheld(path: bytes) -> bool:
    """Whether clients never get the file at `path` because of its name."""
    return _is_hidden(path) or _CONTROLS.search(path) is not None or _SOURCE.search(path) is not None


def _is_hidden(path: bytes) -> bool:
    path += b"/"  # a request for the folder itself may lack this slash
    return b"/." in (path[len(_WELL_KNOWN) - 1 :] if path.startswith(_WELL_KNOWN) else path)


def _file_status(disk: Disk, path: bytes) -> Status | None:
    status = disk.stat(path)
    return status if status is not None and stat.S_ISREG(status.mode) else None


def _media_type(disk: Disk, path: bytes, file: StoredFile, status: Status) -> bytes:
    if file.content is not None:
        return media_type(path, file.content)
    if status.size <= IN_MEMORY_MAX:  # the charset must not depend on whether there was room for the content
        return media_type(path, disk.read(file.descriptor, status, status.size))
    return media_type(path, disk.read(file.descriptor, status, min(_START, status.size)), is_whole=False)


def _stored(disk: Disk, descriptor: int, status: Status, now_ns: int, coding: bytes = b"") -> StoredFile:
    """Read a small file, or keep the descriptor of a large one."""
    size, modified = status.size, status.modified_ns
    reliable = abs(status.changed_ns - modified) < _SETTLED_NS
    etag = None
    if size > _HASHED_IN_LOOP:
        # Only a local file system is sure to give each version another ctime.
        etag = known_tag(status) if isinstance(disk, CachedDisk) else None
        if etag is None:
            disk.require_thread()
    content = disk.read(descriptor, status, size) if size <= IN_MEMORY_MAX else None
    if etag is None:
        etag = entity_tag_of_large(descriptor, size, modified // 10**9) if content is None else entity_tag(content)
        if size > _HASHED_IN_LOOP and _is_settled(status, now_ns):
            remember_tag(status, etag)
    if content is not None and (size <= _HASHED_IN_LOOP or not EVICTED.is_full):
        return StoredFile(len(content), modified, etag, reliable, coding, content)
    keep_freed_memory()
    return StoredFile(
        size,
        modified,
        etag,
        reliable,
        coding,
        descriptor=descriptor,
        device=status.device,
        is_local=disk.is_local(descriptor),
    )
