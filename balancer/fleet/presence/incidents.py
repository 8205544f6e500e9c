"""Gives each problem an id that is equal at all balancers that see the same incident.

A dead server is one incident, however many balancers notice it. A full disk or a dead backend on loopback is an
incident of one machine, so its id covers that machine.

Invariant: ids and summaries quote no value of the configuration.
"""

import hashlib
import os
import socket
from collections.abc import Mapping
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from balancer.admin.problems import kinds
from balancer.admin.problems.kinds import Problem
from balancer.admin.tokens import problems_without_values
from balancer.config.model import Backend, Config
from balancer.config.model.tokens import is_loopback

type Incidents = dict[str, Problem | None]
"""Summaries by id. None stands for a summary that did not fit."""

ID_LENGTH: Final = 12
UNNAMED: Final = kinds.BALANCER_FAILING.problem(
    "one of many problems", remedy="`balancer status --cluster` shows which balancer has them."
)
_TEXT_MAX: Final = 400
# Problems with these subjects or kinds have their cause at one balancer.
_OWN_SUBJECTS: Final = frozenset(("workers", "daemon", "log", "disk", "containers", "functions", "files", "http2"))
_OWN_KINDS: Final = frozenset(
    kind.name
    for kind in (
        *(kinds.MEMBER_DOWN, kinds.DISK_HANGS, kinds.DISK_SLOW, kinds.MEMBER_ON_LOOPBACK, kinds.NO_MAJORITY),
        *(kinds.CUT_OFF, kinds.FILE_REFUSED, kinds.PART_MISSING, kinds.DESCRIPTORS_SHORT, kinds.NOTIFY_FAILS),
    )
)


def is_local(backend: Backend) -> bool:
    """Whether this address is another server at each machine."""
    return bool(backend.path) or is_loopback(backend.host)


class IncidentIds:
    def __init__(self, balancer: str) -> None:
        self._balancer = balancer
        self._machine = _machine()
        self._config: Config | None = None
        self._local: dict[str, set[str]] = {}  # the names of local backends, by pool

    def of(self, key: str, problem: Problem, config: Config) -> str:
        """`key` is that of `onsets.keyed`."""
        scope = ""
        if problem.subject in _OWN_SUBJECTS or problem.kind in _OWN_KINDS:
            scope = self._balancer
        elif problem.pool is not None and not problem.balancers:
            local = self._local_backends(config).get(problem.pool, set())
            is_of_backend = problem.kind.startswith("backend_")
            if problem.backend in local or (local and not is_of_backend):
                scope = self._machine
        return incident_id(f"{key}\n{scope}")

    def _local_backends(self, config: Config) -> dict[str, set[str]]:
        if config is not self._config:
            self._config = config
            self._local = {pool.name: {each.name for each in pool.backends if is_local(each)} for pool in config.pools}
        return self._local


def incident_id(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:ID_LENGTH]


def summaries(problems: Mapping[str, Problem | None], balancer: str, *, most: int, room: int) -> Incidents:
    """Return the first `most` ids. The first of them get summaries, which have at most `room` bytes together."""
    found: Incidents = {}
    for key, problem in islice(problems.items(), most):
        found[key] = None
        if problem is not None and problem is not UNNAMED and room > 0:
            summary = _summary(problem, balancer)
            room -= len(msgspec.json.encode(summary))
            if room >= 0:
                found[key] = summary
    return found


def _summary(problem: Problem, balancer: str) -> Problem:
    [safe] = problems_without_values([problem])
    text, remedy = (each[:_TEXT_MAX].encode(errors="replace").decode() for each in (safe.text, safe.remedy))
    balancers = safe.balancers or (balancer,)
    return msgspec.structs.replace(safe, text=text, remedy=remedy, details=(), effects=(), balancers=balancers)


def _machine() -> str:
    """Return a text that two balancers share only if they have the same loopback interface."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text("ascii") + os.readlink("/proc/self/ns/net")
    except OSError:
        return socket.gethostname()
