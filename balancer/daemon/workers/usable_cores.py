"""The number of workers for `workers: auto`: the number of cores that this process may use.

This number is the minimum of the CPU affinity of this process (taskset, cpusets) and the quotas of the control groups
(containers, CPUQuota= of systemd). Quotas are rounded up to whole cores, as in Go, Java and nginx's image. With fewer
workers, a part of the quota would never be used.
"""

import os
from collections.abc import Callable, Iterator
from pathlib import PurePosixPath

WORKERS_MAX = 256  # the maximum number of workers in the configuration

type Read = Callable[[str], str]
"""A function that returns the text of a file. It raises OSError."""


def usable_cores() -> int:
    # `balancer check` also runs on systems without CPU affinity.
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    return count_cores(cores or 1, _read)


def _read(path: str) -> str:
    with open(path, encoding="utf-8", errors="replace") as file:
        return file.read()


def count_cores(affinity: int, read: Read) -> int:
    """Return how many cores this process may use. `affinity` is the number of cores in its CPU affinity.

    `read` is the function that reads files. The quotas are found through /proc and the files of the control groups.
    """
    return max(1, min(affinity, WORKERS_MAX, *_quotas(read)))


def _quotas(read: Read) -> Iterator[int]:
    """Yield the quotas of this process's control groups, in whole cores. Groups without a quota are left out."""
    for folder in _groups(read):
        # Control groups version 2, then version 1.
        for quota_and_period in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):
            try:
                quota, period = " ".join(read(f"{folder}/{name}") for name in quota_and_period).split()
                if int(quota) > 0:  # -1 means that there is no quota
                    yield -(-int(quota) // int(period))
            except OSError, ValueError:  # the file does not exist, or contains "max"
                continue


def _groups(read: Read) -> Iterator[PurePosixPath]:
    """Yield the folders of this process's control group and of all visible parent groups.

    A parent's quota applies, too.
    """
    try:
        memberships = [line.split(":", 2) for line in read("/proc/self/cgroup").splitlines()]
        mounts = [line.split(" ") for line in read("/proc/self/mountinfo").splitlines()]
    except OSError:
        return
    for _, controllers, path in (membership for membership in memberships if len(membership) == 3):
        for mount in mounts:
            if not _is_of(controllers, mount):
                continue
            root, mounted_at = PurePosixPath(mount[3]), PurePosixPath(mount[4])
            own = PurePosixPath(path)
            below = own.relative_to(root) if own.is_relative_to(root) and ".." not in own.parts else PurePosixPath()
            folder = mounted_at / below
            yield from (folder, *(above for above in folder.parents if above.is_relative_to(mounted_at)))


def _is_of(controllers: str, mount: list[str]) -> bool:
    """Whether `mount` is the cgroup hierarchy of these `controllers`, and this hierarchy can limit the CPU.

    `mount` is a line of /proc/self/mountinfo, and `controllers` is a field of /proc/self/cgroup.
    """
    kind, options = mount[-3], mount[-1].split(",")
    if not controllers:
        return kind == "cgroup2"
    return kind == "cgroup" and "cpu" in options and "cpu" in controllers.split(",")
