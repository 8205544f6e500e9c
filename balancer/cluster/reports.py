"""The answers of the calls for operators: what fills the store, and the sessions of ZooKeeper's clients."""

import msgspec


class StoreUsage(msgspec.Struct, frozen=True):
    """Sizes are bytes of the quota. `keys_size` includes old versions and leases, and `nodes_size` sessions.

    `largest` is the path with most of `nodes_size`; only `root` gets it, and only from a full store.
    """

    quota: int = 0
    keys: int = 0
    keys_size: int = 0
    nodes: int = 0
    nodes_size: int = 0
    sessions: int = 0
    largest: str = ""


class TreeSessionsRequest(msgspec.Struct, frozen=True):
    """With `path`, only the ephemeral nodes at or below it count, and only their sessions."""

    path: str = ""


class Ephemeral(msgspec.Struct, frozen=True, gc=False):
    """`tree_survey.py` explains the states."""

    path: str = ""
    state: str = ""


class TreeSession(msgspec.Struct, frozen=True, gc=False):
    """`member`, `client` and `user` are "" if no member has reported a connection. `nodes` may be incomplete."""

    ID: int = 0
    member: str = ""
    client: str = ""
    user: str = ""
    timeout_ms: int = 0
    node_count: int = 0
    nodes: tuple[Ephemeral, ...] = ()


class UnaskedMember(msgspec.Struct, frozen=True):
    name: str = ""
    problem: str = ""


class TreeSessionsResponse(msgspec.Struct, frozen=True):
    """`count` includes the sessions that were left out."""

    sessions: tuple[TreeSession, ...] = ()
    count: int = 0
    unasked: tuple[UnaskedMember, ...] = ()


class Connected(msgspec.Struct, frozen=True):
    """`clients` has the member, address and user of each session that is connected."""

    clients: dict[int, tuple[str, str, str]] = {}
    unasked: tuple[UnaskedMember, ...] = ()


def shares(keys_size: int, nodes_size: int) -> str:
    keys, nodes = f"keys take {keys_size / 2**20:.1f} MiB", f"ZooKeeper nodes take {nodes_size / 2**20:.1f} MiB"
    if not nodes_size:
        return keys
    return f"{nodes}, and {keys}" if nodes_size > keys_size else f"{keys}, and {nodes}"


def remedy_when_full(keys_size: int, nodes_size: int) -> str:
    if nodes_size > keys_size:
        return "Delete or shrink nodes with a ZooKeeper client, for example with `deleteall PATH` in zkCli."
    return "Delete keys, for example with `balancer cluster kv del --prefix KEY`."
