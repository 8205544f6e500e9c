"""Makes the pages that list a folder, in HTML or JSON. All functions here block, so they run in threads.

Invariants:
- A page names only what `Lookup` would find, and no private file.
- A page is complete, or there is none. Programs that copy a folder take a missing name for a deleted file.
- Links are relative, so they work behind each rewrite and each proxy in front.
"""

import errno
import fnmatch
import heapq
import html
import os
import re
import stat
import threading
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes
from weakref import WeakValueDictionary

import msgspec

from balancer.clock import http_date
from balancer.proxy.files.disk.disks import status_of
from balancer.proxy.files.disk.file_lookup import Found, Look, Lookup, Nothing, is_withheld
from balancer.proxy.files.disk.private_files import PrivateFiles
from balancer.proxy.files.disk.stored_file import IN_MEMORY_MAX, StoredFile, entity_tag

NAMES_MAX: Final = 250_000  # a scan holds all names, and takes seconds for so many
ROWS_BYTES_MAX: Final = 32 * 1024 * 1024  # enough for NAMES_MAX names of usual length
LARGE_BYTES_MAX: Final = 4 * ROWS_BYTES_MAX  # of all large pages that clients of a worker are reading
_RUN: Final = 5000  # names that Python sorts without a pause for the event loop, which takes a few milliseconds
_UNREACHABLE: Final = (errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG, errno.ELOOP, errno.EACCES, errno.EPERM)
_LAST_DATE: Final = 253_402_300_799  # the end of the year 9999; programs can give a file any date
# These characters would let `cod<RLO>fdp.exe` look like `codexe.pdf`.
_DIRECTIONS: Final = re.compile("[\u202a-\u202e\u2066-\u2069]")
_HEAD: Final = """<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<meta name="viewport" content="width=device-width, initial-scale=1"><meta name="color-scheme" content="light dark">
<title>Index of {0}</title>
<style>body{{font-family:system-ui,sans-serif;margin:2em}}th,td{{padding:.15em 2em .15em 0;text-align:left}}
a{{white-space:pre-wrap}}tr>:last-child{{text-align:right}}</style></head>
<body><h1>Index of {0}</h1>
<table><tr><th>Name<th>Modified<th>Bytes
"""


class Wanted(NamedTuple):
    """`shown` is the path of the request, and `path` the decoded path below the root. Both end with a slash."""

    shown: bytes
    path: bytes
    as_json: bool


class LargePages:
    """Bounds the memory of the pages above IN_MEMORY_MAX that are in use. Equal pages exist once."""

    def __init__(self) -> None:
        self._by_tag: WeakValueDictionary[bytes, StoredFile] = WeakValueDictionary()
        self._lock = threading.Lock()

    def shared(self, page: StoredFile) -> StoredFile:
        """Return `page` or an equal one. Raises OSError if there is no room."""
        with self._lock:
            used = dict(self._by_tag.items())
            if page.etag not in used and page.size + sum(each.size for each in used.values()) > LARGE_BYTES_MAX:
                raise OSError(f"clients are still reading other large listings, of up to {LARGE_BYTES_MAX >> 20} MiB")
            return self._by_tag.setdefault(page.etag, page)


class _Item(NamedTuple):
    name: bytes
    status: os.stat_result

    @property
    def is_folder(self) -> bool:
        return stat.S_ISDIR(self.status.st_mode)

    @property
    def link(self) -> str:
        return quote(self.name, safe="") + "/" * self.is_folder

    @property
    def date(self) -> str:
        return http_date(min(max(0, int(self.status.st_mtime)), _LAST_DATE)).decode("ascii")


class Pages:
    """The listings of the folders of `lookup`. Names that match a pattern in `hide` are left out."""

    def __init__(self, lookup: Lookup, hide: Sequence[str]) -> None:
        self._lookup = lookup
        self._hides = re.compile("|".join(map(fnmatch.translate, hide))).match if hide else None

    def make(self, wanted: Wanted, private: PrivateFiles, large: LargePages) -> Look:
        """Return a page as if it were a file. Raises OSError."""
        whole = self._lookup.root.rstrip(b"/") + wanted.path
        # A file can grow without a change of its folder. So this fact never holds, and the next check drops the page.
        facts = [(whole, "listed")]
        try:
            folder = os.open(whole, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        except FileNotFoundError, NotADirectoryError:
            return Look(Nothing.MISSING, facts, b"")
        try:
            status = os.fstat(folder)
            target = (status.st_dev, status.st_ino)
            is_private = target in private.inodes(renew=True)
            if is_private or is_withheld(wanted.path) or self._lookup.outside(whole, status_of(status), folder):
                return Look(Nothing.MISSING, facts, b"").through({whole: target})
            if self._lookup.is_closed(whole, status_of(status), folder, lists=True):
                return Look(Nothing.FORBIDDEN, facts, b"").through({whole: target})
            content = _content(self._items(folder, wanted.path, private), wanted)
        finally:
            os.close(folder)
        page = StoredFile(len(content), 0, entity_tag(content), reliable=False, content=content)
        media_type = b"application/json" if wanted.as_json else b"text/html; charset=utf-8"
        found = Found(large.shared(page) if page.size > IN_MEMORY_MAX else page, media_type, {})
        return Look(found, facts, b"").through({whole: target})

    def _items(self, folder: int, path: bytes, private: PrivateFiles) -> Iterator[_Item]:
        """Yield in order what clients may see of the open `folder`."""
        keys, runs = self._keys(folder, path), []
        while run := sorted(islice(keys, _RUN)):
            runs.append(run)
        for key in heapq.merge(*runs):
            if (status := self._status(folder, path, key[1:], private)) is not None:
                yield _Item(key[1:], status)

    def _keys(self, folder: int, path: bytes) -> Iterator[bytes]:
        """Yield each name behind a byte that sorts folders first."""
        with os.scandir(folder) as entries:
            for count, entry in enumerate(entries):
                if count == NAMES_MAX:
                    raise OSError(f"a listing can have at most {NAMES_MAX:,} names; use subfolders")
                try:
                    kind, name = b"d" if entry.is_dir() else b"f", os.fsencode(entry.name)
                except OSError:  # a link that cannot be followed is not served either
                    continue
                if not is_withheld(path + name) and not (self._hides and self._hides(entry.name)):
                    yield kind + name

    def _status(self, folder: int, path: bytes, name: bytes, private: PrivateFiles) -> os.stat_result | None:
        """Return the status of a file or folder, or None if it counts as missing."""
        whole = self._lookup.root.rstrip(b"/") + path + name
        try:
            status = os.lstat(name, dir_fd=folder)
            if stat.S_ISLNK(status.st_mode):
                target = os.open(name, os.O_PATH | os.O_CLOEXEC, dir_fd=folder)
                try:
                    status = os.fstat(target)
                    if self._lookup.outside(whole, status_of(status), target):
                        return None
                    if self._lookup.is_closed(whole, status_of(status), target):
                        return None
                finally:
                    os.close(target)
        except OSError as error:
            if error.errno in _UNREACHABLE:
                return None
            raise
        if not stat.S_ISREG(status.st_mode) and not stat.S_ISDIR(status.st_mode):
            return None
        if self._lookup.is_closed(whole, status_of(status)):
            return None
        return None if private.include(whole, (status.st_dev, status.st_ino), is_new=False) else status


def _content(items: Iterator[_Item], wanted: Wanted) -> bytes:
    pieces: list[bytes] = []
    rows, between = (map(_json_row, items), b",\n") if wanted.as_json else (map(_html_row, items), b"")
    size = 0
    while piece := between.join(islice(rows, _RUN)):
        pieces += [between, piece] if pieces else [piece]
        size += len(piece)
        if size > ROWS_BYTES_MAX:
            raise OSError(f"a listing can have at most {ROWS_BYTES_MAX >> 20} MiB; use subfolders")
    if wanted.as_json:
        return b"".join((b"[", *pieces, b"]\n"))
    # A client can spell a path in many ways. Each would be another large page, and use up the room of other clients.
    head = _HEAD.format(_text(unquote_to_bytes(wanted.shown)))
    if len(head) + size > IN_MEMORY_MAX // 2:
        head = _HEAD.format(_text(os.path.basename(wanted.path[:-1]) + b"/"))
    if b"/" not in (wanted.path, wanted.shown):
        head += '<tr><td><a href="../">../</a><td><td>\n'
    return b"".join((head.encode(), *pieces, b"</table></body></html>\n"))


def _json_row(item: _Item) -> bytes:
    """Return the fields of nginx, and `url`, which is exact even if the name is not UTF-8."""
    name, kind = item.name.decode("utf-8", "replace"), "directory" if item.is_folder else "file"
    size = {} if item.is_folder else {"size": item.status.st_size}
    return msgspec.json.encode({"name": name, "type": kind, "mtime": item.date, **size, "url": item.link})


def _html_row(item: _Item) -> bytes:
    name, size = _text(item.name) + "/" * item.is_folder, "" if item.is_folder else item.status.st_size
    return f'<tr><td><a href="{item.link}">{name}</a><td>{item.date[5:]}<td>{size}\n'.encode()


def _text(name: bytes) -> str:
    return html.escape(_DIRECTIONS.sub("\ufffd", name.decode("utf-8", "replace")))
