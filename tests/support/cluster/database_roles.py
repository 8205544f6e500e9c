"""What the balancers of `database_machines` say about the role of each database, and whether they act accordingly."""

import json
import subprocess
import threading
import time
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable
from datetime import datetime
from types import TracebackType
from typing import Protocol

from tests.support.cluster.database_machines import DatabaseMachines, Machine

GRACE = 1.0
"""Seconds after `backend.became_unhealthy`, when no connection to the backend may be left."""
_POOL = "primary"
_READ_EVERY = 0.05


class Use(Protocol):
    """A database answered a client."""

    @property
    def time(self) -> float: ...
    @property
    def proxy(self) -> str: ...
    @property
    def server(self) -> str: ...


class Roles:
    """Use as a context manager: it reads the logs, and looks for connections that should have ended."""

    def __init__(self, machines: DatabaseMachines) -> None:
        self._machines = machines
        # For each balancer and database, by address: when its state changed, and whether it was healthy then.
        self._changes: dict[tuple[str, str], list[tuple[float, bool]]] = defaultdict(list)
        self._left_open: list[str] = []
        self._ended = threading.Event()
        self._threads = [
            threading.Thread(target=self._follow, args=(each,), daemon=True) for each in machines.machines.values()
        ]

    def _follow(self, machine: Machine) -> None:
        with (machine.folder / "balancer.log").open(encoding="utf-8") as log:
            part = ""
            while not self._ended.wait(_READ_EVERY):
                part += log.read()
                *lines, part = part.split("\n")
                for line in lines:
                    if '"event": "backend.became_' in line:
                        self._changed(machine, json.loads(line))

    def _changed(self, machine: Machine, event: dict[str, str]) -> None:
        if event["pool"] != _POOL:
            return
        server = event["address"].rpartition(":")[0]
        moment = datetime.fromisoformat(event["time"]).timestamp()
        is_healthy = event["event"] == "backend.became_healthy"
        changes = self._changes[machine.host, server]
        if changes and changes[-1][1] and not is_healthy:
            delay = max(0.0, moment + GRACE - time.time())
            threading.Timer(delay, self._find_connections, (machine, event["address"], changes)).start()
        changes.append((moment, is_healthy))

    def _find_connections(self, machine: Machine, address: str, changes: list[tuple[float, bool]]) -> None:
        """Note the connections that are left, unless the database is the primary again."""
        if self._ended.is_set():
            return
        found = [f"{machine.name}: {each}" for each in _connections(machine, address)]
        self._ended.wait(2 * _READ_EVERY)
        if not changes[-1][1]:
            self._left_open += found

    def left_open(self) -> list[str]:
        """The connections that were left too long, of balancers to databases."""
        return self._left_open

    def late(self, uses: Iterable[Use]) -> int:
        """How many answers came from a database more than GRACE after the balancer in between had found out that it is
        not the primary.
        """
        found = 0
        for use in uses:
            changes = self._changes[use.proxy, use.server]
            at = bisect_right(changes, use.time, key=lambda change: change[0])
            found += at > 0 and not changes[at - 1][1] and use.time > changes[at - 1][0] + GRACE
        return found

    def __enter__(self) -> Roles:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._ended.set()
        for thread in self._threads:
            thread.join()


def _connections(machine: Machine, address: str) -> list[str]:
    """The connections of this balancer to the address of a database."""
    command = [*machine.command, "ss", "-Htnp", "state", "established", "dst", address]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    own = [f"pid={pid}," for pid in machine.processes("balancer: worker")]
    return [line for line in said.splitlines() if any(each in line for each in own)]
