"""The four-letter words with which monitoring programs ask a ZooKeeper. They show counts, and no names or clients."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from balancer import __version__

if TYPE_CHECKING:
    from balancer.cluster.api.zookeeper.port import ZooKeeperPort

VERSION: Final = f"3.8.0-balancer-{__version__}"  # clients choose features by the number
_NOT_SERVING: Final = "This ZooKeeper instance is not currently serving requests\n"


@dataclass(slots=True)
class Traffic:
    """Messages since the member's start. The latency of a request does not include its wait for earlier ones."""

    received: int = 0
    sent: int = 0
    answered: int = 0
    total_ms: float = 0.0
    min_ms: float = 0.0
    max_ms: float = 0.0

    def count_answer(self, seconds: float) -> None:
        ms = 1000 * seconds
        self.min_ms = min(self.min_ms, ms) if self.answered else ms
        self.max_ms = max(self.max_ms, ms)
        self.total_ms += ms
        self.answered += 1


async def answer(word: str, port: ZooKeeperPort) -> bytes:
    if word == "ruok":
        text = "imok"
    elif word == "envi":
        text = f"Environment:\nzookeeper.version={VERSION}\n"
    elif word not in ("isro", "conf", "srvr", "stat", "mntr"):
        text = f"{word} is not executed because it is not in the whitelist.\n"
        if word in ("cons", "dump", "wchs", "wchc", "wchp"):  # closed, because words need no login
            text += "`balancer cluster sessions` shows sessions, their addresses and their ephemeral nodes.\n"
    elif not port.service.has_leader:
        text = "null" if word == "isro" else _NOT_SERVING
    elif word == "isro":
        text = "rw"
    else:
        text = "".join(f"{line}\n" for line in await _lines(word, port))
    return text.encode()


async def _lines(word: str, port: ZooKeeperPort) -> list[str]:
    settings, status = port.settings, await port.service.status()
    tree = port.service.machine.tree
    mode = "leader" if status.leader == status.header.member_id else "observer" if status.isLearner else "follower"
    if word == "conf":
        return [
            f"clientPort={port.number}",
            f"minSessionTimeout={round(settings.min_session_timeout * 1000)}",
            f"maxSessionTimeout={round(settings.max_session_timeout * 1000)}",
        ]
    traffic = port.traffic
    least, mean, most = int(traffic.min_ms), round(traffic.total_ms / (traffic.answered or 1), 4), int(traffic.max_ms)
    if word == "mntr":
        values = {
            "version": VERSION,
            "server_state": mode,
            "min_latency": least,
            "avg_latency": mean,
            "max_latency": most,
            "packets_received": traffic.received,
            "packets_sent": traffic.sent,
            "outstanding_requests": port.outstanding,
            "num_alive_connections": len(port),
            "global_sessions": len(tree.sessions),
            "znode_count": len(tree.nodes),
            "ephemerals_count": sum(len(tree.ephemerals(session)) for session in tree.sessions),
            "watch_count": port.watches.count,
            "approximate_data_size": tree.size,
            **({"synced_followers": port.service.active_followers} if mode == "leader" else {}),
        }
        return [f"zk_{name}\t{value}" for name, value in values.items()]
    return [  # programs read these lines by their position
        f"Zookeeper version: {VERSION}",
        *(("Clients:", "") if word == "stat" else ()),
        f"Latency min/avg/max: {least}/{mean}/{most}",
        f"Received: {traffic.received}",
        f"Sent: {traffic.sent}",
        f"Connections: {len(port)}",
        f"Outstanding: {port.outstanding}",
        f"Zxid: {tree.zxid:#x}",
        f"Mode: {mode}",
        f"Node count: {len(tree.nodes)}",
    ]
