"""Checks for `balancer check` that depend on this machine and on the user that the daemon runs as. Without these
checks, `balancer check` could accept a file that `balancer run` refuses.

These checks change nothing. If root runs the command, a child process changes to the configured user and makes the
checks.
"""

import errno
import os
import shlex
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path as FilePath
from typing import Final

import msgspec

from balancer import lazy_imports
from balancer.config import model
from balancer.config.load import Loaded
from balancer.config.model.effective_access_log import log_places
from balancer.config.reading.source import Path
from balancer.daemon.loading.file_checks import check_named_files, log_key, place_and_text
from balancer.daemon.loading.folder_checks import internal_folders, served_folders
from balancer.daemon.loading.function_checks import needed_files
from balancer.daemon.loading.this_machine import is_default_data_dir
from balancer.daemon.loading.tls_checks import Finding
from balancer.daemon.privileges import privileges
from balancer.daemon.privileges.permissions import check_installation, what_is_closed
from balancer.daemon.privileges.privileges import Account, PrivilegeError, as_starter, is_out_of_reach
from balancer.daemon.privileges.runtime_dir import folder_problem
from balancer.daemon.workers import access_log_file
from balancer.daemon.workers.shared_memory import CONNECTION_COLUMNS
from balancer.daemon.workers.usable_cores import usable_cores
from balancer.errors import Problem
from balancer.fleet.presence.loopback_member import find_loopback
from balancer.transport.sockets.listening import bind_problem

_MANY_CORES: Final = 4  # with fewer cores, a second worker gains little, because local backends need cores, too
_FINDINGS = msgspec.json.Decoder(list[Finding])


class StartChecks:
    """Finds all problems that a start would have, including problems with files. Call the object with a loaded
    configuration. Afterwards, `notes` describes the checks that the current user could not make.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self.notes: list[str] = []

    def __call__(self, loaded: Loaded) -> list[Problem]:
        """Return the problems. Pass this object to `read_config` as its argument `further`."""
        self._of_cores(loaded)
        found = [*self._of_addresses(loaded.config), *self._of_user(loaded)]
        found += self._of_member_address(loaded.config)
        return check_named_files(loaded) + [
            loaded.source.problem(place, text, warning=warning) for place, text, warning in found
        ]

    def _of_cores(self, loaded: Loaded) -> None:
        cores = usable_cores()
        if cores >= _MANY_CORES and loaded.config.listeners and not loaded.source.given(("workers",)):
            self.notes.append(f"one process handles all traffic, but there are {cores} CPU cores; see `workers: auto`")

    def _of_addresses(self, config: model.Config) -> Iterator[Finding]:
        if len(config.listeners) >= CONNECTION_COLUMNS:
            yield ("listeners",), f"at most {CONNECTION_COLUMNS - 1} can be counted", False
        places: list[tuple[tuple[str, ...], model.Bind]] = [
            (("listeners", each.name, "bind"), bind) for each in config.listeners for bind in each.bind
        ]
        places += [(("admin", "bind"), bind) for bind in config.admin.binds]
        if config.metrics is not None:
            places += [(("metrics", "bind"), bind) for bind in config.metrics.bind]
        closed = []
        for place, bind in places:
            code, why = bind_problem(bind)
            if code == errno.EACCES:
                closed.append(bind.text)
            elif code in (errno.EADDRNOTAVAIL, errno.ENOENT):  # a start may do without it
                yield place, f"{bind.text} cannot be used now: {why}", True
            elif why:
                yield place, f"`balancer run` fails here with {bind.text}: {why}", True
        if closed:
            self.notes.append(f"the current user may not listen on {', '.join(closed)}, but root and systemd may")

    def _of_member_address(self, config: model.Config) -> Iterator[Finding]:
        member = None if config.coordination is None else config.coordination.embedded
        if member is not None and (loopback := find_loopback(member, member.members)):
            yield ("coordination", "embedded", "members", member.name), f"{loopback.text}. {loopback.remedy}", True

    def _of_user(self, loaded: Loaded) -> list[Finding]:
        config = loaded.config
        try:
            account = privileges.find_account(config.user, config.group)
        except PrivilegeError as error:
            return [(*place_and_text(error), False)]
        if account is None or account.uid == os.geteuid():
            return list(_as_user(loaded, account))
        if os.geteuid() == 0:
            return _in_child(lambda: list(_as_user(loaded, account)))
        self.notes.append(
            f"only root can check what the user {account.name} may read and run: "
            f"sudo balancer check {shlex.quote(str(self._path))}"
        )
        return []


def _as_user(loaded: Loaded, account: Account | None) -> Iterator[Finding]:
    """Check what the daemon's user may do. This process becomes the user `account`.

    If `account` is None, the daemon will run as whichever user starts the daemon. That user may differ from the current
    user, so all problems are only warnings.
    """
    served = [(key, _needed(files)) for key, files in served_folders(loaded)]
    served += [(key, [(folder, os.X_OK)]) for key, folder in internal_folders(loaded) if os.path.exists(folder)]
    of_functions = needed_files(loaded)
    if account is not None and account.uid != os.geteuid():
        try:
            privileges.become(account)
            check_installation(account)
        except PrivilegeError as error:
            yield *place_and_text(error), False
            return
    for path, place in log_places(loaded.config).items():
        problem = access_log_file.problem(path, by_root=path in loaded.config.root_paths.to_create)
        if problem:
            yield log_key(place, loaded), problem, account is None
    user = "the current user" if account is None else f"user {account.name}"
    for key, path, minor in _own_folders(loaded.config):
        unusable = _wrong_runtime_dir(path) if key == ("runtime_dir",) else ""
        by_root = key[0] != "listeners" or path in loaded.config.root_paths.to_create
        closed = None if unusable else _closed_to_us(path, by_root=by_root)
        if unusable:
            yield key, f"{path}: {unusable}", account is None
        elif closed and not (minor and account is None):
            text = f"{user} may not write to {path}: {closed} is closed; open it, or choose another folder"
            yield key, text, minor or account is None
    for key, path, mode in of_functions:
        if closed := what_is_closed(path, mode):
            text = f"{user} cannot use {path}: {closed} is closed; open it with chmod or chown"
            yield key, text, account is None
    for key, needed in served:
        closed = next(filter(None, (what_is_closed(path, mode) for path, mode in needed)), None)
        if closed:
            yield key, f"{closed} is closed to {user}, so clients get no files; open it with chmod or chown", True


def _own_folders(config: model.Config) -> Iterator[tuple[Path, str, bool]]:
    """Yield the folders in which the daemon's user writes, as (configuration key, path, optional for the start)."""
    if config.runtime_dir is not None:
        yield ("runtime_dir",), config.runtime_dir, False
    embedded = None if config.coordination is None else config.coordination.embedded
    if embedded is not None:
        yield ("coordination", "embedded", "data_dir"), embedded.data_dir, True
    for listener in config.listeners:
        if listener.tls is not None and listener.tls.acme is not None:
            yield ("listeners", listener.name, "tls", "acme", "storage"), listener.tls.acme.storage, True


def _wrong_runtime_dir(path: str) -> str:
    try:
        return folder_problem(FilePath(path))
    except OSError:  # the path does not exist, or this user may not look at it
        return ""


def _closed_to_us(folder: str, *, by_root: bool) -> str | None:
    """Return the obstacle that keeps the daemon's user from writing to `folder`, or None. A missing folder is no
    obstacle if the user or root can create it, as in `make_folder`.
    """
    above = folder
    with as_starter() if by_root else nullcontext():
        while not os.path.lexists(above):
            above = os.path.dirname(above)
        root_creates = os.geteuid() == 0 and above != folder and is_out_of_reach(above)
        # If the folder belongs to the user of an earlier daemon, root will transfer it to the present user.
        given = os.geteuid() == 0 and above == folder and os.lstat(folder).st_uid not in (0, os.getuid())
        if os.geteuid() != os.getuid() and is_default_data_dir(folder) and is_out_of_reach(folder):
            return None
    return what_is_closed(above, os.X_OK if root_creates or given else os.W_OK | os.X_OK)


def _needed(files: model.FilesAction) -> list[tuple[str, int]]:
    """Return the folders and the existing index files of a route, each with the permission that workers need."""
    pages = ((os.path.join(files.root, name), os.R_OK) for name in files.index)
    of_root = os.X_OK if files.listing is None else os.R_OK | os.X_OK
    second = [] if files.fallback_root is None else [(files.fallback_root, os.X_OK)]
    return [(path, mode) for path, mode in ((files.root, of_root), *pages, *second) if os.path.exists(path)]


def _in_child(find: Callable[[], list[Finding]]) -> list[Finding]:
    """Run `find` in a child process, because `find` changes the user of the process that runs it."""
    lazy_imports.finish()
    reading, writing = os.pipe()
    child = os.fork()
    if not child:
        try:
            with open(writing, "wb") as output:
                output.write(msgspec.json.encode(find()))
        finally:
            os._exit(0)  # the child must not flush the output of its parent, or run its exit handlers
    os.close(writing)
    with open(reading, "rb") as answer:
        found = answer.read()
    os.waitpid(child, 0)
    failed: list[Finding] = [(("user",), "the rights of this user could not be checked", True)]
    return _FINDINGS.decode(found) if found else failed
