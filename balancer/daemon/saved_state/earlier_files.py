"""The takeover of saved files from outside the state folder: after `runtime_dir` has changed, or from `old_formats`.

Only the times of these files say which is right, so this module alone compares them.

Invariant: the earlier files are deleted only when the state folder has all. Its files are then the newest, so a start
after a kill at any step finds the same contents.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from balancer.daemon.privileges.runtime_dir import LIVE_CHANGES
from balancer.daemon.saved_state.old_formats import LEFTOVERS, TOMBSTONE, copies_beside


class PredecessorFolders(NamedTuple):
    """What the running daemon tells its successor."""

    runtime: Path
    state: Path


def newest(name: str, folders: Sequence[Path]) -> Path | None:
    """Return None if no folder has the file, or if its deletion is the newest. At equal times, the first wins."""
    traces = [trace for folder in folders if (trace := _trace(name, folder))]
    latest = traces[0] if len(traces) == 1 else max(traces, key=lambda each: each.stat().st_mtime_ns, default=None)
    return latest if latest is not None and latest.name == name else None


def has_traces(name: str, folders: Sequence[Path]) -> bool:
    return any(_trace(name, folder) for folder in folders)


def _trace(name: str, folder: Path) -> Path | None:
    names = (name, TOMBSTONE) if name == LIVE_CHANGES else (name,)
    return next((folder / each for each in names if (folder / each).exists()), None)


def inherited(name: str, predecessor: PredecessorFolders, folders: Sequence[Path], default: Path) -> Path | None:
    """Return the file that the running daemon uses. `folders` are the trusted ones."""
    for folder in predecessor:
        if folder in folders and (folder / name).exists():
            return folder / name
    return newest(name, [copy for copy in copies_beside(default) if copy in folders])


def delete(names: Sequence[str], folder: Path, *, with_folder: bool) -> None:
    """Raises OSError."""
    for name in (*LEFTOVERS, *names):
        (folder / name).unlink(missing_ok=True)
    if with_folder:
        with suppress(OSError):  # it has other files, or only root may remove it
            folder.rmdir()
