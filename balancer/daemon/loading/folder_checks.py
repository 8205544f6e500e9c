"""Checks the folders that routes serve: whether they exist, and whether they contain files that the balancer refuses to
send.
"""

import os
import stat
from collections import deque
from collections.abc import Collection, Iterator
from itertools import islice
from typing import Final
from urllib.parse import unquote

from balancer.config import model
from balancer.config.load import Loaded
from balancer.config.model.private_files import private_files
from balancer.config.reading.source import Path
from balancer.daemon.loading.tls_checks import Finding
from balancer.daemon.privileges.root_paths import in_use as root_paths_in_use
from balancer.daemon.privileges.root_paths import rights_to_read
from balancer.proxy.files.disk.file_lookup import Lookup
from balancer.proxy.files.disk.private_files import matching

_ENTRIES_MAX: Final = 5000
"""The search for symbolic links checks at most this many files, in all folders together. It runs at each reload, and
takes about 10 ms.
"""


def served_folders(loaded: Loaded) -> Iterator[tuple[Path, model.FilesAction]]:
    """For each route that serves files, yield its position in the configuration file and its `files` section."""
    for route in loaded.config.routes:
        if isinstance(route.action, model.FilesAction):
            yield (*loaded.routes[route.name], "files"), route.action


def internal_folders(loaded: Loaded) -> Iterator[tuple[Path, str]]:
    """For each folder in `internal_files`, yield its position in the configuration file and its path."""
    for route in loaded.config.routes:
        place = (*loaded.routes[route.name], "internal_files")
        yield from (((*place, path), folder) for path, folder in route.internal_files.items())


def check_folders(loaded: Loaded, in_use: Collection[str] = ()) -> Iterator[Finding]:
    """Yield the problems of all folders that routes serve, and of all folders in `internal_files`.

    A missing folder that is `in_use` is only a warning, because a refused reload would not bring it back.
    """
    for key, folder in internal_folders(loaded):
        if not _is_folder(folder):
            yield key, _no_folder(folder), folder in in_use
    for route in loaded.config.routes:
        if message := _missing_prefix(route):
            yield (*loaded.routes[route.name], "files"), message, True
    served = list(served_folders(loaded))
    private = _folders_with_private(loaded) if served else {}  # this visits each included file
    searched: set[str] = set()
    left = _ENTRIES_MAX
    for place, files in served:
        yield from _folder(place, files, in_use)
        root = os.path.realpath(files.root)
        if root in searched:
            continue
        searched.add(root)
        if root in private:
            found = f"{files.root} contains {private[root]}, which clients never get; keep it in another folder"
            yield (*place, "root"), found, True
        lookup = Lookup(files.root, (), scripts=True, by_owner=files.links == "owner")
        for path in islice(_links(files.root), left):
            left -= 1
            refusal = lookup.refusal(path) if path else ""
            if refusal:
                yield (*place, "links"), f"{os.fsdecode(path)} is not sent: {refusal}", True
                break


def _folder(place: Path, files: model.FilesAction, in_use: Collection[str]) -> Iterator[Finding]:
    """Check that the folder exists. Permissions are not checked, because the daemon may run as another user."""
    if files.fallback_root is not None and not _is_folder(files.fallback_root):
        yield (*place, "fallback_root"), _no_folder(files.fallback_root), files.fallback_root in in_use
    if not _is_folder(files.root):
        yield (*place, "root"), _no_folder(files.root), files.root in in_use
    elif files.fallback_file is not None and not files.fallback_file.endswith("/"):
        fallback = files.root + unquote(files.fallback_file)
        if _is_missing(fallback) or os.path.isdir(fallback):
            yield (*place, "fallback_file"), f"{fallback} does not exist, so paths without a file get 404", True


def _missing_prefix(route: model.Route) -> str:
    """Return a warning if `files` seems to be meant like nginx's `alias`, or "". It works like `root`."""
    files = route.action
    if not isinstance(files, model.FilesAction) or route.rewrite is not None:
        return ""
    if files.otherwise or files.fallback_file or files.fallback_root or files.default_extension:
        return ""
    prefix = (route.match.path_prefix or "").removesuffix("/*").rstrip("/")
    if prefix.endswith("*") or prefix.startswith("/.well-known"):  # certbot's folder exists only during a challenge
        return ""
    folder = files.root + unquote(prefix)
    if not os.path.isdir(files.root) or not _is_missing(folder):
        return ""
    return (
        f"{folder} does not exist, so this route answers 404; create it, or add rewrite: {{strip_prefix: {prefix}}} "
        f"to publish all of {files.root} below {prefix}"
    )


def _is_folder(path: str) -> bool:
    """A folder that is closed to `user` may exist. `balancer check` warns of it, and clients get no files."""
    try:
        with rights_to_read(path):
            return stat.S_ISDIR(os.stat(path).st_mode)
    except (OSError, ValueError) as error:
        return isinstance(error, PermissionError) and root_paths_in_use().user is not None


def _is_missing(path: str) -> bool:
    try:
        os.stat(path)
    except (OSError, ValueError) as error:  # the daemon may run as another user, who has the permission
        return isinstance(error, FileNotFoundError)
    return False


def _no_folder(path: str) -> str:
    found = "is no folder" if os.path.exists(path) else "does not exist"
    return f"{path} {found}; relative paths start from the folder of the main configuration file"


def _folders_with_private(loaded: Loaded) -> dict[str, str]:
    """Return each folder that contains a configuration file or a file with secrets, directly or in a subfolder. The
    result maps the folder to the path of one such file. Hidden files are left out, because they are never sent anyway.
    """
    found: dict[str, str] = {}
    for path in (loaded.source.files[0], *private_files(loaded.config)):
        for each in filter(os.path.exists, matching(path)):
            below, folder = os.path.realpath(each), ""
            while folder != below and not os.path.basename(below).startswith("."):
                below, folder = os.path.dirname(below), below
                found.setdefault(below, each)
    return found


def _links(root: str) -> Iterator[bytes]:
    """Yield the path of each link below `root`, and b"" for other files. The links nearest to `root` come first."""
    folders = deque([b""])
    while folders:
        folder = folders.popleft()
        try:
            with os.scandir(os.fsencode(root) + folder) as entries:
                for entry in entries:
                    path = folder + b"/" + entry.name
                    if not entry.name.startswith(b"."):
                        yield path if entry.is_symlink() else b""
                        if entry.is_dir(follow_symlinks=False):
                            folders.append(path)
        except OSError:  # the daemon may run as another user, who can read this folder
            continue
