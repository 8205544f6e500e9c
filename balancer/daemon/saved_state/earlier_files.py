"""The takeover of saved files from outside the state folder: from an older release, or after `runtime_dir` has changed.

Releases up to 0.5.0 saved in the runtime folder. 0.6.0 also kept a copy, in a folder with the uid in its name, and
marked deleted files. Only the times of these files say which is right, so this module alone compares them.

Invariant: the earlier files are deleted only when the state folder has all. Its files are then the newest, so a start
after a kill at any step finds the same contents.
"""

import glob
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from balancer.daemon.privileges.runtime_dir import ADMIN_URL, LIVE_CHANGES

_TOMBSTONE = "live-changes.deleted"  # its time says when the last live change ended
_NOT_RESTORED = "not-restored"  # the daemon could not read its copy, which may have more than its runtime folder


class PredecessorFolders(NamedTuple):
    """What the running daemon tells its successor. Releases up to 0.6.0 name no state folder."""

    runtime: Path
    state: Path | None = None


def copies_beside(default: Path) -> list[Path]:
    """Return the folders in which 0.6.0, under any uid, kept what now belongs in `default`."""
    digest = default.name.rpartition("-")[2]
    # The account may be unable to list the parent.
    names = {f"balancer-{uid}-{digest}" for uid in (0, os.geteuid())}
    names.update(glob.glob(f"balancer-*-{digest}", root_dir=default.parent))
    return [default.with_name(name) for name in sorted(names)]


def newest(name: str, folders: Sequence[Path]) -> Path | None:
    """Return None if no folder has the file, or if its deletion is the newest. At equal times, the first wins."""
    traces = [trace for folder in folders if (trace := _trace(name, folder))]
    latest = traces[0] if len(traces) == 1 else max(traces, key=lambda each: each.stat().st_mtime_ns, default=None)
    return latest if latest is not None and latest.name == name else None


def has_traces(name: str, folders: Sequence[Path]) -> bool:
    return any(_trace(name, folder) for folder in folders)


def _trace(name: str, folder: Path) -> Path | None:
    names = (name, _TOMBSTONE) if name == LIVE_CHANGES else (name,)
    return next((folder / each for each in names if (folder / each).exists()), None)


def inherited(name: str, predecessor: PredecessorFolders, folders: Sequence[Path], default: Path) -> Path | None:
    """Return the file that the running daemon uses. `folders` are the trusted ones."""
    for folder in predecessor:
        if folder is not None and folder in folders and (folder / name).exists():
            return folder / name
    if name == LIVE_CHANGES and predecessor.state is None and _is_complete(predecessor.runtime):
        return None  # older releases delete the file with the last change
    return newest(name, [copy for copy in copies_beside(default) if copy in folders])


def _is_complete(runtime: Path) -> bool:
    """The system may empty the runtime folder of a running daemon, for example when its user logs out."""
    return os.path.exists(runtime / ADMIN_URL) and not os.path.exists(runtime / _NOT_RESTORED)


def delete(names: Sequence[str], folder: Path, *, with_folder: bool) -> None:
    """Raises OSError."""
    for name in (_TOMBSTONE, _NOT_RESTORED, *names):
        (folder / name).unlink(missing_ok=True)
    if with_folder:
        with suppress(OSError):  # it has other files, or only root may remove it
            folder.rmdir()
