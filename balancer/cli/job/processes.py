"""Finds the processes of a job in /proc, and signals them. It runs in the reaper, which is their ancestor.

All descendants belong to the job, except daemons: orphans in another session, with their children. Programs such as ssh
and gpg leave daemons behind, which would hold a lock forever.
"""

import os
import signal
from collections import defaultdict
from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from balancer import clock

_FREEZE_TIMEOUT = 0.2  # seconds; less than the margin of a lease. A process of another user never stops.


class Process(NamedTuple):
    pid: int
    name: str
    running: bool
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


def freeze(pinned: Container[int]) -> None:
    """Pause the job's processes in our own group. They are signalled one by one, which would miss a new child."""
    deadline = clock.monotonic() + _FREEZE_TIMEOUT
    previous: list[Process] = []
    while clock.monotonic() < deadline:
        current = [process for process in job_processes(pinned) if process.group == os.getpgrp()]
        if current == previous and not any(process.running for process in current):
            return
        send_signal(current, signal.SIGSTOP)
        previous = current


def thaw(processes: Sequence[Process]) -> None:
    """Continue children first. A parent such as su(1) pauses itself if it sees a paused child."""
    send_signal(processes[::-1], signal.SIGCONT)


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
        except FileNotFoundError, ProcessLookupError, PermissionError:  # it has ended, or /proc has `hidepid`
            continue
        head, _, fields = stat.rpartition(")")
        name = head.partition("(")[2]
        state, *ids = fields.split()[:4]
        parent, group, session = map(int, ids)
        yield Process(int(pid), name, state == "R", parent, group, session)
