"""The four-letter words with which monitoring programs ask a ZooKeeper. They show counts, and no names or clients."""

from typing import TYPE_CHECKING, Final

from balancer import __version__

if TYPE_CHECKING:
    from balancer.cluster.api.zookeeper.port import ZooKeeperPort

VERSION: Final = f"3.8.0-balancer-{__version__}"  # clients choose features by the number
_NOT_SERVING: Final = "This ZooKeeper instance is not currently serving requests\n"


async def answer(word: str, port: "ZooKeeperPort") -> bytes:
    if word == "ruok":
        text = "imok"
    elif word == "envi":
        text = f"Environment:\nzookeeper.version={VERSION}\n"
    elif word not in ("isro", "conf", "srvr", "stat", "mntr"):
        text = f"{word} is not executed because it is not in the whitelist.\n"
    elif not port.service.has_leader:
        text = "null" if word == "isro" else _NOT_SERVING
    elif word == "isro":
        text = "rw"
    else:
        text = "".join(f"{line}\n" for line in await _lines(word, port))
    return text.encode()


async def _lines(word: str, port: "ZooKeeperPort") -> list[str]:
    settings, status = port.settings, await port.service.status()
    tree = port.service.machine.tree
    mode = "leader" if status.leader == status.header.member_id else "observer" if status.isLearner else "follower"
    if word == "conf":
        return [
            f"clientPort={port.number}",
            f"minSessionTimeout={round(settings.min_session_timeout * 1000)}",
            f"maxSessionTimeout={round(settings.max_session_timeout * 1000)}",
        ]
    if word == "mntr":
        values = {
            "version": VERSION,
            "server_state": mode,
            "num_alive_connections": len(port),
            "global_sessions": len(tree.sessions),
            "znode_count": len(tree.nodes),
            "ephemerals_count": sum(len(tree.ephemerals(session)) for session in tree.sessions),
            "watch_count": port.watches.count,
            "approximate_data_size": tree.size,
        }
        return [f"zk_{name}\t{value}" for name, value in values.items()]
    return [
        f"Zookeeper version: {VERSION}",
        f"Connections: {len(port)}",
        f"Zxid: {tree.zxid:#x}",
        f"Mode: {mode}",
        f"Node count: {len(tree.nodes)}",
    ]
