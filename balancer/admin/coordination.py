"""The state of the cluster in the form that /api/v1/cluster returns. `fleet.presence.survey` computes it."""

import msgspec


class MemberStatus(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    leader: bool = False
    learner: bool = False


class LockStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A lock or an election. `holder` and `waiting` show the value of each claim. A claim without a value is shown by
    its lease.

    `token` is the fencing token of the holder. A long `waiting` list is cut, and its last item is the number of omitted
    clients.
    """

    name: str
    holder: str
    token: int
    waiting: tuple[str, ...] = ()


class CoordinationStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster as this balancer sees it. If `reached` is false, `error` has the reason, and the other fields may be
    out of date.

    `name` is the name of this balancer, and `balancers` has the names of all running balancers. `locks` has only the
    first locks, and `locks_total` is the number of all locks. If the list of locks may be incomplete or out of date,
    `locks_note` has the reason. `engine` is the consensus engine of an embedded cluster.
    """

    enabled: bool = True
    embedded: bool = False
    engine: str | None = None
    name: str = ""
    reached: bool = False
    error: str = ""
    leader: str | None = None
    members: tuple[MemberStatus, ...] = ()
    balancers: tuple[str, ...] = ()
    locks: tuple[LockStatus, ...] = ()
    locks_total: int = 0
    locks_note: str = ""
