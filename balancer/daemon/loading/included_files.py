"""Finds and reads the files that a configuration includes."""

import glob
import os
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext

from balancer.config.model.config import SCHEME
from balancer.config.reading.files import BYTES_MAX, FILES_MAX, Found, UnreadableError
from balancer.config.reading.shared_parts import SECRETS, shared_name
from balancer.config.schema.scalars import shown


def matching(pattern: str) -> list[str]:
    """Return the matching files, sorted by name. A pattern without * or ? is a plain path, and is always returned."""
    if not glob.has_magic(pattern):
        return [pattern]
    return sorted(path for path in glob.iglob(pattern) if os.path.isfile(path))


def may_be_listed(pattern: str) -> bool:
    """Whether this process can read the first folder that `pattern` searches. True if there is no such folder."""
    while glob.has_magic(pattern):
        pattern = os.path.dirname(pattern)
    try:
        os.scandir(pattern).close()
    except PermissionError:
        return False
    except OSError:
        return True
    return True


class IncludedFiles:
    """Returns the files that match an include pattern of the configuration at `path`. No file is returned twice.

    `shared()` returns the texts of the shared configurations by name. Each file is read inside of `rights(path)`.
    """

    def __init__(
        self,
        path: str,
        shared: Callable[[], Mapping[str, bytes]] = dict,
        rights: Callable[[str], AbstractContextManager[object]] = nullcontext,
    ) -> None:
        self._rights = rights
        self._shared = shared
        self._folder = os.path.dirname(path)
        # The set of files that were read. It begins with the main file, because a pattern can also match that file.
        self._read = {os.path.realpath(path)}
        self.texts: dict[bytes, list[tuple[bytes, bytes]]] = {}  # all that was returned, as in `Texts`

    def __call__(self, pattern: str) -> list[Found]:
        if "\0" in pattern:
            raise UnreadableError(f"{shown(pattern)} is not the path of a file")
        if (name := shared_name(pattern)) is not None:
            return [] if name == SECRETS else self._shared_text(pattern, name)
        found: list[Found] = []
        size = 0
        for path in matching(os.path.join(self._folder, pattern)):
            real = os.path.realpath(path)
            if real in self._read:
                continue
            self._read.add(real)
            with self._rights(path):
                found.append((path, _content(path)))
            size += len(found[-1][1])
            if len(found) > FILES_MAX or size > BYTES_MAX:
                break  # the caller reports that there are too many files, or that they are too large
        texts = self.texts.setdefault(os.fsencode(pattern), [])
        texts += [(os.fsencode(os.path.abspath(name)), text) for name, text in found]
        return found

    def secrets(self) -> bytes | None:
        """Return the text of all secrets, or None if this process does not have it."""
        try:
            found = self._shared_text(SCHEME + SECRETS, SECRETS)
        except UnreadableError:  # each secret then counts as missing
            return None
        return found[0][1] if found else None

    def _shared_text(self, pattern: str, name: str) -> list[Found]:
        text = self._shared().get(name)
        found = [] if text is None else [(pattern, text)]
        self.texts[os.fsencode(pattern)] = [(os.fsencode(name), text) for name, text in found]
        return found


def _content(path: str) -> bytes:
    try:
        if os.path.isdir(path):
            raise UnreadableError(f"{path} is a folder; write {os.path.join(path, '*.yaml')} for the files in it")
        if os.path.exists(path) and not os.path.isfile(path):
            raise UnreadableError(f"{path} is no regular file")
        with open(path, "rb") as file:
            return file.read(BYTES_MAX + 1)
    except FileNotFoundError as error:
        raise UnreadableError(f"{path} does not exist; correct the path, or remove it") from error
    except (OSError, ValueError) as error:
        raise UnreadableError(f"{path} cannot be read: {getattr(error, 'strerror', None) or error}") from error
