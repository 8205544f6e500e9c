"""Runs one member with today's code or that of the baseline: the package on PYTHONPATH decides.

`python member_of_any_release.py ORDERS`, where ORDERS are the arguments of MemberSettings as JSON. In addition, they
have the addresses `client`, `peer` and `zookeeper`, and `snapshot_every`, the number of entries between two snapshots.
A small number saves thousands of writes in a test. SIGTERM stops the member in an orderly way, as its supervisor would.
"""

import asyncio
import json
import signal
import socket
import sys
from functools import partial
from typing import Any

import uvloop

from balancer.cluster.engine.limits import Limits
from balancer.cluster.member import driver, member
from balancer.cluster.member.member import MemberSettings, RunningMember
from balancer.cluster.paxos import node as paxos
from balancer.cluster.raft import node as raft
from balancer.cluster.storage.storage import Storage
from balancer.config.model import Bind, ZooKeeper


def listening(address: str) -> socket.socket:
    """Return a socket that listens at this address."""
    host, _, port = address.rpartition(":")
    return socket.create_server((host, int(port)))


def report_snapshots() -> None:
    """Print a line for each snapshot that comes from another member. The log of Paxos does not always show one."""
    load = member._Snapshots.load

    def report(*arguments: Any) -> Any:
        print("got a snapshot", flush=True)
        return load(*arguments)

    member._Snapshots.load = report


async def main(orders: dict[str, Any]) -> int:
    """Run the member until SIGTERM, and return its exit code."""
    driver.SNAPSHOT_EVERY = orders.pop("snapshot_every")
    raft.Limits = paxos.Limits = partial(Limits, kept_entries_max=10)
    for method in (Storage.create, Storage.open):  # as in small_segments.py, which the baseline's path lacks
        method.__kwdefaults__["segment_bytes"] = 1024 * 1024
    report_snapshots()
    sockets = [listening(orders.pop(name)) for name in ("peer", "client", "zookeeper")]
    settings = MemberSettings(**orders | {"secret": orders["secret"].encode(), "zookeeper": ZooKeeper(bind=Bind())})
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    member = RunningMember(settings, *sockets)
    if hasattr(member, "admin_token"):  # the baseline needs no credential
        member.admin_token.matches = lambda _: not member.service.users.enabled
    code: int = await member.run(stop)
    return code


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        sys.exit(runner.run(main(json.loads(sys.argv[1]))))
