"""Reads the files of a foreign configuration, within bounds.

The files may come from other people. So the import limits their number and size. It reads an included file only if the
file is below the main file's folder, or below a usual folder of the products. The exception is a YAML or TOML file
that a Compose file mounts from beside its own folder.
"""

import glob
import os
import re
from collections.abc import Iterator
from typing import Final

from balancer.config.hints.pasted_text import other_format
from balancer.migration.plan import MigrationError
from balancer.text_encoding import EncodingError, decoded_lines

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
    """The main file of a configuration, and the files that it includes."""

    def __init__(self, main: str) -> None:
        self.main = os.path.abspath(main)
        self.folder = os.path.dirname(self.main)
        self.texts: list[str] = []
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

    def included(self, pattern: str) -> Iterator[str]:
        """Yield the files that `pattern` includes, by name. A relative pattern starts at the main file's folder."""
        for candidate in self._candidates(pattern):
            found = sorted(path for path in glob.iglob(candidate) if os.path.isfile(path) and self._allowed(path))
            found = [path for path in found if os.path.realpath(path) != os.path.realpath(self.main)]
            if found:
                yield from found[:FILES_MAX]
                return

    def mount(self, path: str) -> None:
        """Allow the YAML and TOML files at a relative `path`, unless it leaves the parent of the main file's folder."""
        place = os.path.realpath(os.path.join(self.folder, path))
        if path.startswith("..") and _is_below(place, os.path.dirname(self.folder)):
            self._mounted.append(place)

    def why_missing(self, pattern: str) -> str:
        """Return why `included` finds no file, as the end of a sentence about several files."""
        if self.exists_outside(pattern):
            advice = "copy them into this folder, and change their path in the file"
            return f"are outside of {self.folder}, and the import reads nothing there; {advice}"
        return "are not here"

    def exists_outside(self, pattern: str) -> bool:
        """Whether `pattern` matches a file outside of the folders that the import may read."""
        return any(not self._allowed(path) for path in glob.iglob(os.path.join(self.folder, pattern)))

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
        for usual in _USUAL_FOLDERS:
            rest = pattern.removeprefix(f"{usual}/")
            if rest != pattern and "/" in rest and not _is_below(os.path.realpath(self.folder), usual):
                yield os.path.join(self.folder, rest)
        yield os.path.join(self.folder, pattern)
        parts = pattern.strip("/").split("/")
        is_at_home = pattern.startswith(f"{self.folder}/") and os.path.isdir(os.path.dirname(pattern))
        if os.path.isabs(pattern) and not is_at_home:
            # The files beside the main file are not those of nginx's folders for modules and for parts of a server.
            for start in range(1, len(parts) - bool(_NO_SITES.search(pattern))):
                yield os.path.join(self.folder, *parts[start:])

    def _allowed(self, path: str) -> bool:
        real = os.path.realpath(path)
        mounted = self._mounted if real.endswith((".yml", ".yaml", ".toml")) or os.path.isdir(real) else ()
        return any(_is_below(real, folder) for folder in (self.folder, *_USUAL_FOLDERS, *mounted))


def _is_below(real: str, folder: str) -> bool:
    folder = os.path.realpath(folder)
    return os.path.commonpath([real, folder]) == folder
