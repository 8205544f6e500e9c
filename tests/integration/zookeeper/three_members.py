"""Three real daemons whose members serve ZooKeeper's clients: `with ThreeMembers(tmp_path) as three: ...`."""

import os
import signal
from functools import partial
from pathlib import Path
from typing import Any

from tests.support.cluster.three_balancers import NAMES, PATIENCE, Three, members_of, put
from tests.support.daemons.daemon import wait_until
from tests.support.network.ports import free_ports


class ThreeMembers(Three):
    """`addresses` has the address for ZooKeeper's clients of each member, and `hosts` all of them in one string."""

    def __init__(self, folder: Path) -> None:
        self.addresses = {name: f"127.0.0.1:{port}" for name, port in zip(NAMES, free_ports(3), strict=True)}
        self.hosts = ",".join(self.addresses.values())
        super().__init__(folder, extra=self._settings)

    def _settings(self, name: str) -> dict[str, Any]:
        return {"workers": 1, "coordination": {"embedded": {"zookeeper": self.addresses[name]}}}

    def await_leader(self) -> str:
        found: list[str] = []
        assert wait_until(lambda: found.extend(filter(None, [self.leader()])) or found, PATIENCE), self.said()
        return found[0]

    def kill_member(self, name: str) -> None:
        """Kill the member's process. Returns when its daemon has started another one, and that accepts writes."""
        daemon = self.daemons[name]
        (killed,) = members_of(daemon)
        starts = len(daemon.events("member.became_ready"))
        os.kill(killed, signal.SIGKILL)
        assert wait_until(lambda: len(daemon.events("member.became_ready")) > starts, PATIENCE), self.said()
        assert wait_until(partial(put, self.clients[name]), PATIENCE), self.said()
