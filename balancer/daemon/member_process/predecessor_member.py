"""Finds the member process of the supervisor that an upgrade replaces, with its settings and its data directory.

A supervisor sends nothing about its member. So the facts come from /proc: a member has its orders as the last
argument, and keeps the file `lock` of its data directory open.

Invariant: the member process is only observed.
"""

import os
from contextlib import suppress
from pathlib import Path

import msgspec

from balancer.config.model import EmbeddedCluster
from balancer.fleet.member.messages import MemberStart

_MODULE = b"balancer.daemon.member"
_LOCK = "lock"
_DELETED = " (deleted)"  # the kernel appends this to the path of an open file that was deleted


class PredecessorMember(msgspec.Struct, frozen=True):
    """A member process. `folder` is the present path of its data directory, or None if no path leads to it.

    `folder` differs from `cluster.data_dir` if the directory was moved, or if a link was changed.
    """

    cluster: EmbeddedCluster
    folder: str | None

    def uses(self, data_dir: str) -> bool:
        """Whether `data_dir` leads to the member's directory itself, and not to a copy."""
        try:
            return self.folder is not None and os.path.samefile(self.folder, data_dir)
        except OSError:
            return False


def member_below(supervisor: int) -> PredecessorMember | None:
    """Return the member that the process `supervisor` runs, or None if no member with data runs. Blocks."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # the process has ended, or belongs to another user
            if int((process / "stat").read_bytes().rpartition(b")")[2].split()[1]) != supervisor:
                continue
            arguments = (process / "cmdline").read_bytes().rstrip(b"\0").split(b"\0")
            if arguments[-2:-1] == [_MODULE]:
                cluster = msgspec.json.decode(arguments[-1], type=MemberStart).cluster
                return _with_folder(process, cluster)
    return None


def _with_folder(process: Path, cluster: EmbeddedCluster) -> PredecessorMember | None:
    for descriptor in process.glob("fd/*"):
        with suppress(OSError):  # the descriptor was closed meanwhile
            path = descriptor.readlink()
            if path.name in (_LOCK, _LOCK + _DELETED):
                # If a volume was mounted or unmounted, the path leads to another file than the descriptor.
                reachable = os.path.exists(path) and path.samefile(descriptor)
                return PredecessorMember(cluster, str(path.parent) if reachable else None)
    # The member is still starting, or /proc does not show its descriptors. The lock file proves that it used the path.
    used = os.path.exists(os.path.join(cluster.data_dir, _LOCK))
    return PredecessorMember(cluster, cluster.data_dir) if used else None
