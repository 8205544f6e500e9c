"""Lets the saved state follow its site when the path of the configuration file changes.

A start adopts another state directory if its file has clearly moved here: that file is gone and had our text, or both
paths lead to one file. It refuses if other state might be its own: that of this path under another base directory,
or, only at the first start with a path, that of a site with one of its addresses.

Invariant: the adoption is one rename, so a crash leaves all state in one directory, which the next start finds.
"""

import os
import shlex
import shutil
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice, product
from pathlib import Path

from balancer.clock import wall
from balancer.config.model import Config
from balancer.daemon.privileges import runtime_dir
from balancer.daemon.privileges.privileges import PrivilegeError, find_account
from balancer.daemon.saved_state import old_formats
from balancer.daemon.saved_state.site_mark import Site, is_in_use, read_bounded, read_site
from balancer.daemon.saved_state.state_folder import NEIGHBOURS_MAX, default_path, likely_places
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.saved import saved_shared, session_secret
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

_WILDCARDS = ("0.0.0.0", "[::]")


def adopt_moved_state(site: Site, config: Config) -> str:
    """Return why the start must refuse, or "". Call this before the change of the user, who may lack the rights."""
    uid = os.geteuid()
    home = default_path(site.path, os.environ, uid)
    elsewhere = likely_places(home, os.environ, uid)
    with suppress(PrivilegeError):  # the start reports an unknown user later
        if uid == 0 and (account := find_account(config.user, config.group)):
            uid = account.uid
    return _Search(home, site, config, uid).adopt(elsewhere)


class _Search:
    """`home` is the state directory of this start, and `uid` is the daemon's user."""

    def __init__(self, home: Path, site: Site, config: Config, uid: int) -> None:
        self._home = home
        self._site = site
        self._config = config
        self._uid = uid
        self._separation = f"separate-from-{home.name}"  # an operator puts this file into another site's directory

    def adopt(self, elsewhere: Iterable[Path]) -> str:
        """Return why the start must refuse, or "". `elsewhere` has this path's directory under other bases."""
        if is_in_use(self._home):
            return ""
        sites = {folder: read_site(folder) for folder in self._usable(self._neighbours())}
        doubtful = [folder for folder, site in sites.items() if self._is_ours(folder, site)]
        obstacle = ""
        if len(doubtful) == 1 and not (obstacle := self._move(doubtful[0])):
            return ""
        if not os.path.isdir(self._home):
            doubtful += (folder for folder, site in sites.items() if self._may_be_ours(site))
        if not self._is_valuable(self._home):
            doubtful += self._usable(elsewhere)
        valuable = {os.path.realpath(folder): folder for folder in doubtful if self._is_valuable(folder)}
        return "\n".join(self._refusal(list(valuable.values()), obstacle)) if valuable else ""

    def _neighbours(self) -> list[Path]:
        with suppress(OSError):  # the account need not be able to list them
            return sorted(islice(self._home.parent.glob(f"balancer-{'?' * 12}"), NEIGHBOURS_MAX))
        return []

    def _usable(self, folders: Iterable[Path]) -> Iterator[Path]:
        for folder in folders:
            with suppress(OSError):  # it is missing, or out of this account's reach
                is_separate = folder == self._home or os.path.exists(folder / self._separation)
                if not is_separate and not runtime_dir.folder_problem(folder):
                    yield folder

    def _is_ours(self, folder: Path, site: Site) -> bool:
        target = os.path.realpath(self._site.path)
        if not site.path:
            return folder.name == f"balancer-{runtime_dir.digest_of(target)}"
        # Environment variables can make several sites of one text.
        listens_elsewhere = site.addresses and self._site.addresses and not _overlap(site, self._site)
        return os.path.realpath(site.path) == target or (self._is_gone(site) and not listens_elsewhere)

    def _may_be_ours(self, site: Site) -> bool:
        # A start does not know the listeners of a shared configuration before it has the state.
        is_copy = site.digest == self._site.digest and bool(site.addresses) and not self._site.addresses
        return is_copy or self._is_gone(site) or _overlap(site, self._site)

    def _is_gone(self, site: Site) -> bool:
        """Whether the file of `site` had our text, and exists no more."""
        try:
            if site.digest == self._site.digest:
                os.stat(site.path)
        except OSError as error:
            return isinstance(error, FileNotFoundError | NotADirectoryError)
        return False

    def _move(self, folder: Path) -> str:
        """Return what has prevented the move, or ""."""
        if is_in_use(folder):
            return "it is in use"
        if self._is_valuable(self._home):
            return f"it would replace the state in {self._home}"
        try:
            if folder.lstat().st_uid != self._uid:
                return "it belongs to another user"
            if self._home.exists():
                shutil.rmtree(self._home)
            folder.rename(self._home)
        except OSError as error:
            return f"its directory cannot be renamed: {error.strerror}"
        log.info(events.STATE_MOVED, path=str(self._home), former=str(folder))
        return ""

    def _is_valuable(self, folder: Path) -> bool:
        """Whether a start with this configuration would miss something. Any start makes a new admin token."""
        needed = [runtime_dir.SESSION_SECRET] if session_secret.is_needed(self._config) else []
        if self._config.coordination is not None:
            needed += (runtime_dir.EARLIER_MEMBER, runtime_dir.SHARED_CHANGES, saved_shared.FILE)
        if any(os.path.exists(folder / name) for name in needed):
            return True
        saved = read_bounded(folder / runtime_dir.LIVE_CHANGES)
        if not saved:
            return False
        try:
            record = old_formats.decisions(saved)
        except UnreadableJsonError:
            return True
        has_decisions = any(each.is_on and not each.has_expired(wall()) for each in record.last.values())
        return has_decisions or bool(record.deployed or record.deployments)

    def _refusal(self, folders: list[Path], obstacle: str) -> Iterator[str]:
        yield (
            f"balancer: saved state (deployments, drains, sessions) may belong to {self._site.path}, and a start "
            "without it could bring back an old release. Choose one of these ways, and start again."
        )
        if obstacle:
            yield f"The state has not followed the file by itself, because {obstacle}."
        before = ""
        if os.path.lexists(self._home):
            before = f"{shlex.join(['rm', '-r', str(self._home)])} && "
        elif not os.path.isdir(self._home.parent):
            before = f"{shlex.join(['mkdir', '-p', str(self._home.parent)])} && "
        for folder in folders:
            path = read_site(folder).path
            origin = f"was saved for {path}" if path and path.isprintable() else "has saved state"
            yield f"{folder} {origin}."
            if is_in_use(folder):
                yield "Its daemon still runs. If that is this site, stop that daemon, and start this one again."
                continue
            yield "If that is this site, use its state:"
            yield f"  {before}{shlex.join(['mv', str(folder), str(self._home)])}"
        yield "If this is another site, start without that state, which is kept:"
        yield f"  {shlex.join(['touch', *(str(folder / self._separation) for folder in folders)])}"


def _overlap(one: Site, other: Site) -> bool:
    """Whether the two sites want the same address. A wildcard stands for all hosts."""
    return any(not _widened(a.addresses).isdisjoint(b.addresses) for a, b in ((one, other), (other, one)))


def _widened(addresses: frozenset[str]) -> frozenset[str]:
    ports = (address.rpartition(":")[2] for address in addresses)
    return addresses | {f"{host}:{port}" for port, host in product(ports, _WILDCARDS)}
