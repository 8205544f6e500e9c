"""Reads the files of a foreign configuration, within bounds.

The files may come from other people. So the import limits their number and size. It reads an included file only if its
path is below the main file's folder, a usual folder of the products, or a folder that the user allows. From there it
follows links, as the products do. A Compose file may also mount YAML and TOML files from beside its own folder.

Invariant: each file that an include matches is either yielded, or listed in `unread`.
"""

import glob
import os
import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from balancer.config.hints.pasted_text import other_format
from balancer.disk.text_encoding import EncodingError, decoded_lines
from balancer.migration.plan import MigrationError

FILES_MAX: Final = 1000  # our own `include` has the same limit
# The maximum size of the whole configuration. Only long lists of addresses make a configuration larger.
BYTES_MAX: Final = 16 * 1024 * 1024
_USUAL_FOLDERS: Final = (
    *("/etc/nginx", "/opt/nginx", "/usr/share/nginx", "/usr/local/nginx", "/usr/local/etc/nginx"),
    *("/usr/local/openresty", "/etc/letsencrypt", "/etc/caddy", "/etc/haproxy", "/usr/local/etc/haproxy"),
    "/etc/traefik",
)
_NO_SITES: Final = re.compile(r"/(default\.d|modules(-enabled)?)/\*[^/]*$")
_COMMENT_LINE: Final = re.compile(rb"(?m)^[ \t]*#[^\r\n\0]*")
_TEMPLATE: Final = re.compile(r"\{\{.*?\}\}|\{%.*?%\}|<%.*?%>", re.DOTALL)


def refuse_template(text: str, name: str) -> None:
    """Raise MigrationError if `text` is a template that another program must fill. `name` is the name of the file."""
    text = re.sub(r"(?m)^[ \t]*#.*", "", text)
    found = _TEMPLATE.search(text)
    if found is not None:
        line = text.count("\n", 0, found.start()) + 1
        advice = "belongs to a template; import the file that is made from it"
        raise MigrationError(f"{name}:{line}: {found[0][:40]} {advice}")


class SourceFiles:
    """The main file of a configuration, and the files that it includes.

    `unread` has a sentence for each included file that is left out, by its path.
    """

    def __init__(self, main: str, allowed_folders: Sequence[str] = ()) -> None:
        self.main = os.path.abspath(main)
        self.folder = os.path.dirname(self.main)
        self.texts: list[str] = []
        self.unread: dict[str, str] = {}
        self._folders = (self.folder, *_USUAL_FOLDERS, *map(os.path.abspath, allowed_folders))
        self._mounted: list[str] = []
        self._count = 0
        self._bytes = 0

    def read(self, path: str) -> str:
        """Return the text of a file. Raises MigrationError."""
        try:
            if os.path.exists(path) and not os.path.isfile(path):
                raise MigrationError(f"{path} is not a file; give the configuration file itself")
            with open(path, "rb") as file:
                data = file.read(BYTES_MAX - self._bytes + 1)
        except OSError as error:
            raise MigrationError(f"{path} cannot be read: {error.strerror}") from None
        self._count += 1
        self._bytes += len(data)
        if self._bytes > BYTES_MAX or self._count > FILES_MAX:
            raise MigrationError(f"the configuration has more than {FILES_MAX:,} files or {BYTES_MAX >> 20} MiB")
        other = other_format(data)
        if other:
            raise MigrationError(f"{self.name(path)} {other}")
        try:
            text = decoded_lines(data, _COMMENT_LINE)
        except EncodingError as error:
            raise MigrationError(f"{self.name(path)}:{error.line}:{error.column}: {error}") from None
        self.texts.append(text)
        return text

    def included(self, pattern: str, *, optional: bool = False) -> list[str]:
        """Return the files that `pattern` includes, by name. A relative pattern starts at the main file's folder.

        With `optional`, the import does not need the files, so those that it cannot read are not listed in `unread`.
        """
        found: list[str] = []
        unread: dict[str, str] = {}
        for candidate in self._candidates(pattern):
            found, obstacles = self._matches(candidate)
            copies = {os.path.basename(path) for path in found}  # a copy beside the main file replaces its original
            unread = {path: why for path, why in unread.items() if os.path.basename(path) not in copies} | obstacles
            if found:
                break
        if not optional:
            self.unread |= unread
        return found

    def _matches(self, pattern: str) -> tuple[list[str], dict[str, str]]:
        """Return the files that the import may read, and a sentence for each of the others."""
        found: list[str] = []
        obstacles = dict(self._closed_folders(pattern))
        for match in self._glob(pattern):
            path = self._in_copy(match)
            if os.path.isdir(path) or os.path.realpath(path) in (os.path.realpath(self.main), os.devnull):
                continue
            if why := self._obstacle(path):
                obstacles[match] = f"{self.name(match)} {why}"
            else:
                found.append(path)
        return found, obstacles

    def _glob(self, pattern: str) -> list[str]:
        """The name of the main file's folder is no pattern, even if it has brackets."""
        if pattern.startswith(f"{self.folder}/"):
            pattern = glob.escape(self.folder) + pattern.removeprefix(self.folder)
        return sorted(glob.iglob(pattern))

    def _closed_folders(self, pattern: str) -> Iterator[tuple[str, str]]:
        """Yield the folders that hide matches of `pattern`, which `glob` skips in silence, each with a sentence."""
        path = Path(pattern)
        for parent, name in zip(path.parents, reversed(path.parts), strict=False):
            needed = os.X_OK if glob.escape(name) == name else os.R_OK | os.X_OK
            for folder in self._glob(str(parent)):
                hidden = os.path.join(folder, path.relative_to(parent))
                if _is_broken_link(folder):
                    yield hidden, f"{self.name(folder)} {_about_broken_link(folder)}"
                elif os.path.isdir(folder) and not os.access(folder, needed):
                    yield hidden, f"{folder} cannot be read; run the import with sudo"

    def _obstacle(self, path: str) -> str:
        if not self._allowed(path):
            option = shlex.join(["--allow-dir", os.path.dirname(os.path.abspath(path))])
            return f"is outside of {self.folder}; to read it, add {option}"
        if _is_broken_link(path):
            return _about_broken_link(path)
        return "" if os.path.isfile(path) else "is no regular file; replace it by one"

    def _in_copy(self, path: str) -> str:
        """In a copy of /etc/nginx, links such as those of `sites-enabled` still lead to the original place."""
        target = os.readlink(path) if os.path.islink(path) else ""
        return next((copy for copy in self._copies(target) if os.path.isfile(copy)), path)

    def mount(self, path: str) -> None:
        """Allow the YAML and TOML files at a relative `path`, unless it leaves the parent of the main file's folder."""
        place = os.path.realpath(os.path.join(self.folder, path))
        if path.startswith("..") and _is_below(place, os.path.dirname(self.folder)):
            self._mounted.append(place)

    def why_missing(self, pattern: str) -> str:
        """Return why `included` finds no file, as the end of a sentence about several files."""
        return f"are outside of {self.folder}" if self.exists_outside(pattern) else "are not here"

    def exists_outside(self, pattern: str) -> bool:
        """Whether `pattern` matches a file outside of the folders that the import may read."""
        return any(not self._allowed(path) for path in self._glob(os.path.join(self.folder, pattern)))

    def has_folder(self, pattern: str) -> bool:
        return any(os.path.isdir(os.path.dirname(each)) for each in self._candidates(pattern))

    def name(self, path: str) -> str:
        """Return a short name of the file for messages and comments."""
        relative = os.path.relpath(path, self.folder)
        return path if relative.startswith("..") else relative

    def _candidates(self, pattern: str) -> Iterator[str]:
        """Yield the patterns with which to search for included files.

        The user may have copied the configuration from another machine. So `/etc/nginx/conf.d/*.conf` may also mean
        `conf.d/*.conf` beside the main file. Such a folder wins over that of this machine's own installation.
        """
        yield from self._copies(pattern)
        yield os.path.join(self.folder, pattern)
        parts = pattern.strip("/").split("/")
        is_at_home = pattern.startswith(f"{self.folder}/") and os.path.isdir(os.path.dirname(pattern))
        if os.path.isabs(pattern) and not is_at_home:
            # The files beside the main file are not those of nginx's folders for modules and for parts of a server.
            for start in range(1, len(parts) - bool(_NO_SITES.search(pattern))):
                yield os.path.join(self.folder, *parts[start:])

    def _copies(self, path: str) -> Iterator[str]:
        """If `path` is in a usual folder, yield its place in a copy of that folder around the main file."""
        for usual in _USUAL_FOLDERS:
            rest = path.removeprefix(f"{usual}/")
            if rest != path and "/" in rest and not _is_below(os.path.realpath(self.folder), usual):
                yield os.path.join(self.folder, rest)

    def _allowed(self, path: str) -> bool:
        """Whether `path` passes through a folder that the import may read. A later `..` can leave that folder."""
        is_mountable = path.endswith((".yml", ".yaml", ".toml")) or os.path.isdir(path)
        mounted = self._mounted if is_mountable else ()
        passed = [Path(path)]
        while passed[-1].name not in ("", ".."):
            passed.append(passed[-1].parent)
        places = [os.path.realpath(each) for each in passed]
        return any(_is_below(place, folder) for folder in (*self._folders, *mounted) for place in places)


def _is_broken_link(path: str) -> bool:
    return os.path.islink(path) and not os.path.exists(path)


def _about_broken_link(path: str) -> str:
    return f"is a link to {os.readlink(path)}, which is missing or hidden from you; provide that file"


def _is_below(real: str, folder: str) -> bool:
    folder = os.path.realpath(folder)
    return os.path.commonpath([real, folder]) == folder
