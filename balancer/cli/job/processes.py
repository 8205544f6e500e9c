"""Finds the processes of a job in /proc, and signals them. It runs in the reaper, which is their ancestor.

All descendants belong to the job, except daemons: orphans in another session, with their children. Programs such as ssh
and gpg leave daemons behind, which would hold a lock forever.
"""

import os
from collections import defaultdict
from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple


class Process(NamedTuple):
    pid: int
    name: str
    parent: int
    group: int
    session: int


def job_processes(pinned: Container[int]) -> list[Process]:
    """Return parents before their children. A process whose id is `pinned` never counts as a daemon.

    Zombies count, because they may have forked during the scan.
    """
    children: defaultdict[int, list[Process]] = defaultdict(list)
    for process in _all_processes():
        children[process.parent].append(process)
    session = os.getsid(0)
    job = [child for child in children[os.getpid()] if child.session == session or child.pid in pinned]
    for process in job:
        job.extend(children.pop(process.pid, ()))
    return job


def send_signal(processes: Sequence[Process], number: int) -> None:
    """Signal whole groups, which is atomic with forks. Our own group is the exception: it also has the job's caller."""
    own_group = os.getpgrp()
    targets = [process.pid if process.group == own_group else -process.group for process in processes]
    for target in dict.fromkeys(targets):
        # A process of another user, as under sudo, can only be waited for.
        with suppress(ProcessLookupError, PermissionError):
            os.kill(target, number)


def _all_processes() -> Iterator[Process]:
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            with open(f"/proc/{pid}/stat", encoding="utf-8", errors="replace") as file:
                stat = file.read()
        except (FileNotFoundError, ProcessLookupError, PermissionError):  # it has ended, or /proc has `hidepid`
            continue
        head, _, fields = stat.rpartition(")")
        name = head.partition("(")[2]
        parent, group, session = map(int, fields.split()[1:4])
        yield Process(int(pid), name, parent, group, session)
