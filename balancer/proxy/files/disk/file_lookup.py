"""Finds the file for a path. All functions here block, so they run in threads.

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
from collections.abc import Iterable, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from balancer.proxy.files.disk import links
from balancer.proxy.files.disk.disks import is_local
from balancer.proxy.files.disk.media_types import media_type
from balancer.proxy.files.disk.precompressed import SUFFIXES
from balancer.proxy.files.disk.private_files import COPY, PrivateFiles
from balancer.proxy.files.disk.stored_file import (
    IN_MEMORY_MAX,
    StoredFile,
    entity_tag,
    entity_tag_of_large,
    is_older,
    keep_freed_memory,
    read_all,
)

_SETTLED_NS: Final = 2_000_000_000
"""Some file systems have coarse timestamps, so two changes within this many nanoseconds may get the same timestamp. A
file that is newer than this is therefore checked again later.
"""
_ABSENT: Final = (errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG, errno.ELOOP)
# Without O_NONBLOCK, opening a named pipe would wait for its writer.
_OPEN: Final = os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK | os.O_NOCTTY
_START: Final = 64 * 1024  # the charset of a large file is detected from this many bytes at its start
_WELL_KNOWN: Final = b"/.well-known/"
_CONTROLS: Final = re.compile(rb"[\x00-\x1f\x7f]")
# Matches scripts, and their backup copies, as editors and people name them.
_SOURCE: Final = re.compile(rb"\.(?:php[0-9]?|phtml|phar|phps|pht)" + COPY + rb"*/?\Z", re.IGNORECASE)

Fact = tuple[bytes, object]
"""A fact: the path of a file or folder, and its state. The state is None if the path does not exist."""


class Nothing(Enum):
    """Why a path has no file."""

    MISSING = auto()
    FORBIDDEN = auto()  # the file cannot be read, or it is a folder without an index
    FOLDER = auto()  # a folder with an index, and the path has no slash at its end
    BARE_FOLDER = auto()  # a folder without an index, and the path has no slash at its end


class Found(NamedTuple):
    """A file, and its precompressed forms by content coding."""

    file: StoredFile
    media_type: bytes
    compressed: dict[bytes, StoredFile]

    def all_files(self) -> Iterable[StoredFile]:
        return (self.file, *self.compressed.values())


class Script(NamedTuple):
    """A PHP script: its path below the folder, and the part of the request's path that follows it."""

    path: bytes
    path_info: bytes


Result = Found | Script | Nothing


class Look(NamedTuple):
    """The result of a lookup for one path.

    `covered` is a prefix of the path, and usually the whole path. `covered` and all paths below it have this same
    result. `problem` explains why a file is not sent, if the reason is not obvious.
    """

    result: Result
    facts: Sequence[Fact]
    covered: bytes
    problem: str = ""


def state(path: bytes, now_ns: int) -> tuple[int, ...] | None:
    """Return the state of a file or folder. If two states are equal, nothing has changed."""
    try:
        status = os.stat(path)
    except (OSError, ValueError):
        return None
    return _state(status, now_ns)


def _state(status: os.stat_result, now_ns: int) -> tuple[int, ...]:
    settled = now_ns - status.st_ctime_ns >= _SETTLED_NS
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns, settled or now_ns


def without_private(look: Look, private: PrivateFiles) -> Look:
    """Return `look`, or the result for a missing file if the file that was found is one of `private`."""
    if not isinstance(look.result, Found) or not _has_private(look.facts, private):
        return look
    for file in look.result.all_files():
        if file.descriptor >= 0:
            os.close(file.descriptor)
    return _refused(look.covered, look.facts[0][0], "it has settings, a secret or an access log of the balancer")


def _has_private(facts: Sequence[Fact], private: PrivateFiles) -> bool:
    states = ((path, each) for path, each in facts if isinstance(each, tuple))
    return any(private.include(path, each[:2], is_new=each[-1] is not True) for path, each in states)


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
                found = state(path, now_ns)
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
    """

    __slots__ = ("_by_owner", "_exact", "_extension", "_index", "_real_root", "_root", "_scripts")

    def __init__(
        self,
        root: str,
        index: Sequence[str],
        extension: str = "",
        *,
        scripts: bool,
        by_owner: bool = False,
        exact: bool = False,
    ) -> None:
        self._root = os.fsencode(os.path.abspath(root)).rstrip(b"/")
        self._index = [os.fsencode(name) for name in index if scripts or not _SOURCE.search(os.fsencode(name))]
        self._extension = os.fsencode(extension)
        self._scripts = scripts
        self._by_owner = by_owner
        self._exact = exact
        self._real_root = b"//"  # the path of the folder without links, and with a slash at the end; unknown at first

    @property
    def root(self) -> bytes:
        return self._root or b"/"

    def find(self, path: bytes) -> Look:
        """Return the result for `path`, which is normalised and decoded. An empty path is the folder itself, without a
        slash at the end. Raises OSError if the system cannot open more files, or if a disk fails.
        """
        look = self._named(path)
        if not self._extension or path[-1:] in (b"", b"/") or not isinstance(look.result, Nothing):
            return look
        page = self._named(path + self._extension)  # a page is preferred to a folder with the same name
        if not isinstance(page.result, Nothing):
            return Look(page.result, (*look.facts, *page.facts), path)
        return Look(look.result, (*look.facts, *page.facts), path, look.problem or page.problem)

    def _named(self, path: bytes) -> Look:
        """Return the result for exactly this path, without adding the default extension."""
        hidden = not self._exact and _is_hidden(path)
        if (path and not path.startswith(b"/")) or hidden or _CONTROLS.search(path):
            return Look(Nothing.MISSING, (), path)
        if self._scripts and b".php" in path:
            script = self._script(path)
            if script is not None:
                return script
        whole = self._root + path or b"/"
        now_ns = time.time_ns()
        if not self._exact and _SOURCE.search(path):
            source = whole.rstrip(b"/")  # watch this path, so that the lookup is repeated if the script is created
            return Look(Nothing.MISSING, [(source, state(source, now_ns))] if self._scripts else (), path)
        try:
            descriptor = os.open(whole, _OPEN)
        except OSError as error:
            return self._unopened(path, error)
        try:
            status = os.fstat(descriptor)
            outside = self.outside(whole, status, descriptor)
            if outside:
                return _refused(path, whole, outside)
            fact = whole, _state(status, now_ns)
            if stat.S_ISDIR(status.st_mode):
                return self._folder(path, fact)
            if not stat.S_ISREG(status.st_mode):
                return Look(Nothing.MISSING, (fact,), path)
            file = _stored(descriptor, status)
            if file.descriptor >= 0:
                descriptor = -1  # the descriptor stays open
        finally:
            if descriptor >= 0:
                os.close(descriptor)
        if self._exact:
            return Look(Found(file, _media_type(path, file), {}), (fact,), path)
        return self._with_compressed(path, file, fact, now_ns)

    def _unopened(self, path: bytes, error: OSError) -> Look:
        if error.errno in (errno.EACCES, errno.EPERM):
            fact = self._root + path, state(self._root + path, time.time_ns())
            return Look(Nothing.FORBIDDEN, (fact,), path, error.strerror or "")
        if error.errno not in _ABSENT:
            raise error
        covered = self._absent(path)
        if not self._exact and covered.count(b"/") <= 1 and not os.path.isdir(self.root):
            # This result never counts as fresh, so the problem is logged for as long as it lasts.
            return _refused(covered, self.root, f"the folder {os.fsdecode(self.root)} (`root`) does not exist")
        return Look(Nothing.MISSING, [(self._root + covered, None)], covered)

    def _absent(self, path: bytes) -> bytes:
        """Return the shortest beginning of `path` that does not exist."""
        end = path.find(b"/", 1)
        while end > 0:
            try:
                os.stat(self._root + path[:end])
            except OSError:
                return path[:end]
            end = path.find(b"/", end + 1)
        return path

    def refusal(self, path: bytes) -> str:
        """Return why the links in `path` are not followed, or "" if they are."""
        try:
            return self.outside(self._root + path, os.stat(self._root + path))
        except OSError:  # the link leads nowhere
            return ""

    def outside(self, path: bytes, status: os.stat_result, descriptor: int = -1) -> str:
        """Follow all links in `path`, which leads to a file with this `status`.

        Return "" if the links stay in the folder, or are allowed to leave it. Otherwise return the reason why the file
        is not sent. For an open file, the check uses its descriptor. So replacing a link during the check has no
        effect.
        """
        try:
            real = os.readlink(b"/proc/self/fd/%d" % descriptor) if descriptor >= 0 else os.path.realpath(path)
        except OSError:  # there is no /proc
            real = os.path.realpath(path)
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

    def _folder(self, path: bytes, fact: Fact) -> Look:
        """Return the index of a folder. Without a slash at the end of `path`, only find out whether an index exists."""
        base = path if path.endswith(b"/") else path + b"/"
        facts, problem = [fact], ""
        for name in self._index:
            if base is not path:
                if _file_status(self._root + base + name) is not None:
                    return Look(Nothing.FOLDER, (fact,), path)
                continue
            look = self._named(base + name)
            if not isinstance(look.result, Nothing):
                return Look(look.result, (fact, *look.facts), path)
            if look.problem:
                facts += look.facts
                problem = problem or look.problem
        return Look(Nothing.FORBIDDEN if base is path else Nothing.BARE_FOLDER, facts, path, problem)

    def _script(self, path: bytes) -> Look | None:
        """Return the script in `path`. More segments may follow the script, as in `/index.php/news/7`."""
        end = 0
        while (at := path.find(b".php", end)) >= 0:
            end = at + len(b".php")
            whole = self._root + path[:end]
            status = _file_status(whole) if path[end : end + 1] in (b"", b"/") else None
            if status is not None:
                outside = self.outside(whole, status)
                if outside:
                    return _refused(path, whole, outside)
                return Look(Script(path[:end], path[end:]), [(whole, state(whole, time.time_ns()))], path)
        return None

    def _with_compressed(self, path: bytes, file: StoredFile, fact: Fact, now_ns: int) -> Look:
        whole = self._root + path
        folder = whole.rpartition(b"/")[0] or b"/"
        facts = [fact, (folder, state(folder, now_ns))]  # a folder changes when a name in it appears or disappears
        compressed, problem = {}, ""
        for coding, suffix in SUFFIXES.items():
            try:
                found = self._compressed(whole + suffix, coding, now_ns)
            except OSError:
                continue
            if found is None:
                continue
            form, form_fact = found
            facts.append(form_fact)
            if not is_older(form, file):
                compressed[coding] = form
                continue
            problem = f"{os.fsdecode(path + suffix)} is older than this file, so it is not sent in its place"
            if form.descriptor >= 0:
                os.close(form.descriptor)
        return Look(Found(file, _media_type(path, file), compressed), facts, path, problem)

    def _compressed(self, whole: bytes, coding: bytes, now_ns: int) -> tuple[StoredFile, Fact] | None:
        descriptor = os.open(whole, _OPEN)
        try:
            status = os.fstat(descriptor)
            if not stat.S_ISREG(status.st_mode) or self.outside(whole, status, descriptor):
                return None
            file = _stored(descriptor, status, coding)
            if file.descriptor >= 0:
                descriptor = -1  # the descriptor stays open
            return file, (whole, _state(status, now_ns))
        finally:
            if descriptor >= 0:
                os.close(descriptor)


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


def _file_status(path: bytes) -> os.stat_result | None:
    try:
        status = os.stat(path)
    except (OSError, ValueError):
        return None
    return status if stat.S_ISREG(status.st_mode) else None


def _media_type(path: bytes, file: StoredFile) -> bytes:
    if file.content is not None:
        return media_type(path, file.content)
    return media_type(path, os.pread(file.descriptor, _START, 0), is_whole=False)


def _stored(descriptor: int, status: os.stat_result, coding: bytes = b"") -> StoredFile:
    """Read a small file, or keep the descriptor of a large one."""
    modified = status.st_mtime_ns
    reliable = abs(status.st_ctime_ns - status.st_mtime_ns) < _SETTLED_NS
    if status.st_size > IN_MEMORY_MAX:
        keep_freed_memory()
        etag = entity_tag_of_large(descriptor, status.st_size, modified // 10**9)
        return StoredFile(
            status.st_size, modified, etag, reliable, coding, descriptor=descriptor, is_local=is_local(descriptor)
        )
    content = read_all(descriptor, status.st_size)
    return StoredFile(len(content), modified, entity_tag(content), reliable, coding, content)
