"""Recognises the processes of `balancer run` in /proc."""

import os
from contextlib import suppress
from itertools import pairwise
from pathlib import Path


def is_daemon(pid: int) -> bool:
    """A process that has ended has no command line, even before its parent reaps it."""
    return any(_is_balancer(pid, program) for program, word in pairwise(_command_line(pid)) if word == "run")


def files_in_use() -> list[str]:
    """Return the arguments of all `balancer run`, as they were typed. Every account may read them."""
    lines = (_command_line(int(process.name)) for process in Path("/proc").glob("[0-9]*"))
    return list(dict.fromkeys(path for line in lines for word, path in pairwise(line) if word == "run" and path))


def started_in(folder: str) -> set[int]:
    """Return the keepers with this current folder. The root folder says nothing, because all services start there."""
    if os.path.samefile(folder, "/"):
        return set()
    parents = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has ended, or belongs to another account
            if _is_in(process, folder) and _is_python(process) and is_daemon(int(process.name)):
                _, parent, *_ = (process / "stat").read_bytes().rpartition(b")")[2].split()
                parents[int(process.name)] = int(parent)
    return {pid for pid, parent in parents.items() if parent not in parents}


def _is_in(process: Path, folder: str) -> bool:
    """A container does not count, even if it mounts the folder."""
    return (process / "cwd").samefile(folder) and (process / "ns/mnt").samefile("/proc/self/ns/mnt")


def _is_python(process: Path) -> bool:
    """A launcher, such as sudo or timeout, has `balancer run` among its words too."""
    return (process / "exe").readlink().name.startswith("python")


def _command_line(pid: int) -> list[str]:
    try:
        return os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).split("\0")
    except OSError:
        return []


def _is_balancer(pid: int, program: str) -> bool:
    """The program may be a link with another name."""
    if "balancer" in program:
        return True
    try:
        return Path(f"/proc/{pid}/cwd", program).resolve(strict=True).name == "balancer"
    except OSError, RuntimeError:
        return False
