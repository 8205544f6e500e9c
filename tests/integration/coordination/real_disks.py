"""A disk for each real member. A test can fill the disk and free it again.

The best kind is an ext4 file system in a file (a loop device), because its fdatasync works as on a disk. If this is not
possible, a tmpfs is used. It can be full as well, but its syncs cost nothing, because nothing is durable. If the test
may not mount anything, a limit prevents the process from making files longer (RLIMIT_FSIZE). The same writes then fail,
but with another error number.
"""

import contextlib
import os
import re
import resource
import subprocess
from collections.abc import Sequence
from itertools import count
from pathlib import Path
from typing import Protocol

from tests.support.real_parts.programs import find_program

SIZE = 64 * 1024 * 1024
_MARK = "balancer-disk"
_serial = count(1)


class NoMountError(Exception):
    """The file system cannot be mounted here. The message has the reason."""


class Disk(Protocol):
    """`folder` is for the files of the member. `words` describe the disk."""

    folder: Path
    words: str
    full: bool

    def started(self, pid: int) -> None:
        """Call this when a process starts to use the disk."""

    def fill(self) -> None:
        """Fill the disk completely."""

    def free(self) -> None:
        """Remove what `fill` has written."""

    def close(self) -> None:
        """Unmount the disk. Only files remain."""


def make_disks(folder: Path, names: Sequence[str]) -> dict[str, Disk]:
    """Return a disk of the best possible kind for each member. Print why better kinds are not possible."""
    _sweep()
    for kind in ("ext4", "tmpfs"):
        made: dict[str, Disk] = {}
        try:
            for name in names:
                made[name] = Mounted(folder, name, kind)
        except NoMountError as error:
            print(f"no disk of the kind {kind}: {error}")
            for disk in made.values():
                disk.close()
        except BaseException:
            for disk in made.values():
                disk.close()
            raise
        else:
            return made
    return {name: Limited(folder, name) for name in names}


class Mounted:
    """A separate file system. If it raises NoMountError, nothing is left behind."""

    def __init__(self, folder: Path, name: str, kind: str) -> None:
        self.full = False
        self.folder = folder / f"{_MARK}-{os.getpid()}-{next(_serial)}-{name}"
        self.folder.mkdir()
        self.words = f"{kind} of {SIZE >> 20} MiB"
        if kind == "ext4":
            image = folder / f"{self.folder.name}.img"
            with image.open("wb") as file:
                file.truncate(SIZE)
            # Reserve no blocks for root. Otherwise a member that runs as root could still write to a full disk.
            _run("mkfs.ext4", "-q", "-F", "-m", "0", str(image))
            _run("mount", "-t", "ext4", "-o", "loop", str(image), str(self.folder))
        else:
            _run("mount", "-t", "tmpfs", "-o", f"size={SIZE}", kind, str(self.folder))

    def started(self, pid: int) -> None:
        pass

    def fill(self) -> None:
        self.full = True
        file = os.open(self._ballast, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            size = 0
            for step in (16 << 20, 1 << 20, 64 << 10, 4 << 10):
                with contextlib.suppress(OSError):  # there is no room for another `step` bytes
                    while True:
                        os.posix_fallocate(file, size, step)
                        size += step
        finally:
            os.close(file)

    def free(self) -> None:
        self.full = False
        self._ballast.unlink(missing_ok=True)

    def close(self) -> None:
        _unmount(self.folder)

    @property
    def _ballast(self) -> Path:
        return self.folder / "ballast"


class Limited:
    """A folder for a process that can be prevented from making its files longer."""

    words = "a folder, full by RLIMIT_FSIZE"
    _least = 4096

    def __init__(self, folder: Path, name: str) -> None:
        self.full = False
        self.folder = folder / f"{_MARK}-{name}"
        self.folder.mkdir()
        self._pid = 0

    def started(self, pid: int) -> None:
        self._pid = pid
        self._limit()

    def fill(self) -> None:
        self.full = True
        self._limit()

    def free(self) -> None:
        self.full = False
        self._limit()

    def close(self) -> None:
        pass

    def _limit(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            _, most = resource.prlimit(self._pid, resource.RLIMIT_FSIZE)
            resource.prlimit(self._pid, resource.RLIMIT_FSIZE, (self._least if self.full else most, most))


def _run(name: str, *arguments: str) -> None:
    program = find_program(name)
    if program is None:
        raise NoMountError(f"no program `{name}`")
    done = subprocess.run([program, *arguments], capture_output=True, text=True, check=False)
    if done.returncode:
        said = (done.stderr.strip() or done.stdout.strip()).splitlines()
        raise NoMountError(f"{name}: {said[0] if said else done.returncode}")


def _unmount(folder: Path) -> None:
    program = find_program("umount")
    if program is not None and os.path.ismount(folder):
        subprocess.run([program, "-l", str(folder)], capture_output=True, check=False)


def _sweep() -> None:
    """Unmount the disks of runs that were killed. The processes of such a run have ended with it."""
    for line in Path("/proc/mounts").read_text().splitlines():
        folder = Path(line.split()[1])
        found = re.fullmatch(rf"{_MARK}-(\d+)-\d+-\w+", folder.name)
        if found and not Path(f"/proc/{found[1]}").exists():
            _unmount(folder)
