"""Makes the pages that list a folder, in HTML or JSON. All functions here block, so they run in threads.

Invariants:
- A page names only what `Lookup` would find, and no private file. This also holds for its link to the next page.
- Memory does not grow with the folder. A page reads all names, but keeps only those that may belong to it.
- Links are relative, so they work behind each rewrite and each proxy in front.
"""

import errno
import fnmatch
import heapq
import html
import os
import re
import stat
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

import msgspec

from balancer.clock import http_date
from balancer.proxy.files.disk.file_lookup import Found, Look, Lookup, Nothing, is_withheld
from balancer.proxy.files.disk.private_files import PrivateFiles
from balancer.proxy.files.disk.stored_file import IN_MEMORY_MAX, StoredFile, entity_tag

NAMES_MAX: Final = 5000
"""Names per page. Python sorts them without a pause for the event loop, which takes a few milliseconds."""
ROWS_BYTES_MAX: Final = IN_MEMORY_MAX
"""The size of the rows of a page. So a slow client holds as much memory as for a file that is kept in memory."""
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

_Key = tuple[bool, bytes]
"""The order of a listing: whether the name is no folder, and the name. So folders come first."""


class Wanted(NamedTuple):
    """One page. `shown` is the path of the request, and `path` the decoded path below the root. Both end with a slash.
    `after` is the last name of the page before, with a slash if it is a folder, or b"" for the first page.
    """

    shown: bytes
    path: bytes
    after: bytes
    as_json: bool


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

    def make(self, wanted: Wanted, private: PrivateFiles) -> Look:
        """Return a page as if it were a file. Raises OSError."""
        whole = self._lookup.root.rstrip(b"/") + wanted.path
        # A file can grow without a change of its folder. So this fact never holds, and the next check drops the page.
        facts = [(whole, "listed")]
        try:
            folder = os.open(whole, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        except (FileNotFoundError, NotADirectoryError):
            return Look(Nothing.MISSING, facts, b"")
        try:
            status = os.fstat(folder)
            is_private = (status.st_dev, status.st_ino) in private.inodes(renew=True)
            if is_private or is_withheld(wanted.path) or self._lookup.outside(whole, status, folder):
                return Look(Nothing.MISSING, facts, b"")
            with closing(self._items(folder, wanted, private)) as items:
                return Look(_page(items, wanted), facts, b"")
        finally:
            os.close(folder)

    def _items(self, folder: int, wanted: Wanted, private: PrivateFiles) -> Generator[_Item, None, None]:
        """Yield in order what clients may see of the open `folder`."""
        after: _Key = (bool(wanted.after) and not wanted.after.endswith(b"/"), wanted.after.removesuffix(b"/"))
        while True:
            # Some names turn out to be private or refused links. The surplus usually saves a second scan.
            count = NAMES_MAX + 100
            keys = heapq.nsmallest(count, self._keys(folder, wanted.path, after))
            for _, name in keys:
                if (status := self._status(folder, wanted.path, name, private)) is not None:
                    yield _Item(name, status)
            if len(keys) < count:
                return
            after = keys[-1]

    def _keys(self, folder: int, path: bytes, after: _Key) -> Iterator[_Key]:
        with os.scandir(folder) as entries:
            for entry in entries:
                try:
                    key = not entry.is_dir(), os.fsencode(entry.name)
                except OSError:  # a link that cannot be followed is not served either
                    continue
                if key > after and not is_withheld(path + key[1]) and not (self._hides and self._hides(entry.name)):
                    yield key

    def _status(self, folder: int, path: bytes, name: bytes, private: PrivateFiles) -> os.stat_result | None:
        """Return the status of a file or folder, or None if it counts as missing."""
        whole = self._lookup.root.rstrip(b"/") + path + name
        try:
            status = os.lstat(name, dir_fd=folder)
            if stat.S_ISLNK(status.st_mode):
                target = os.open(name, os.O_PATH | os.O_CLOEXEC, dir_fd=folder)
                try:
                    status = os.fstat(target)
                    if self._lookup.outside(whole, status, target):
                        return None
                finally:
                    os.close(target)
        except OSError as error:
            if error.errno in _UNREACHABLE:
                return None
            raise
        if not stat.S_ISREG(status.st_mode) and not stat.S_ISDIR(status.st_mode):
            return None
        return None if private.include(whole, (status.st_dev, status.st_ino), is_new=False) else status


def _page(items: Iterator[_Item], wanted: Wanted) -> Found:
    rows: list[bytes] = []
    size, last, following = 0, "", ""
    for item in items:
        row = _json_row(item) if wanted.as_json else _html_row(item)
        size += len(row)
        if len(rows) == NAMES_MAX or size > ROWS_BYTES_MAX:
            following = f"?after={last}"
            break
        rows.append(row)
        last = item.link
    if wanted.as_json:
        content, media_type = b"[%b]\n" % b",\n".join(rows), b"application/json"
    else:
        content, media_type = _html(rows, wanted, following), b"text/html; charset=utf-8"
    file = StoredFile(len(content), 0, entity_tag(content), reliable=False, content=content)
    return Found(file, media_type, {}, b'\r\nLink: <%b>; rel="next"' % following.encode() if following else b"")


def _json_row(item: _Item) -> bytes:
    """Return the fields of nginx, and `url`, which is exact even if the name is not UTF-8."""
    name, kind = item.name.decode("utf-8", "replace"), "directory" if item.is_folder else "file"
    size = {} if item.is_folder else {"size": item.status.st_size}
    return msgspec.json.encode({"name": name, "type": kind, "mtime": item.date, **size, "url": item.link})


def _html_row(item: _Item) -> bytes:
    name, size = _text(item.name) + "/" * item.is_folder, "" if item.is_folder else item.status.st_size
    return f'<tr><td><a href="{item.link}">{name}</a><td>{item.date[5:]}<td>{size}\n'.encode()


def _html(rows: Sequence[bytes], wanted: Wanted, following: str) -> bytes:
    head = _HEAD.format(_text(unquote_to_bytes(wanted.shown)))
    if b"/" not in (wanted.path, wanted.shown):
        head += '<tr><td><a href="../">../</a><td><td>\n'
    link = f'<p><a rel="next" href="{following}">Next page</a></p>' if following else ""
    return b"".join((head.encode(), *rows, f"</table>{link}</body></html>\n".encode()))


def _text(name: bytes) -> str:
    return html.escape(_DIRECTIONS.sub("\ufffd", name.decode("utf-8", "replace")))
