"""What `balancer deploy` and the daemon tell each other at /api/v1/pools/{pool}/deployment."""

import shlex
from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec

from balancer.admin.status import BackendStatus

PATH = "/api/v1/pools/{pool}/deployment"
RUNNING = "running=true"  # GET leaves out the balancers that do not run, and POST does not wait for their return
IN_CLUSTER = "cluster=true"  # the command acts on the cluster
SCOPE = "scope=true"  # GET returns a Scope for the command with the further keys `address`, `back` and IN_CLUSTER

type Action = Literal[
    "plan", "begin", "adopt", "look", "check", "shift", "commit", "stop_lending", "end_tunnels", "finish", "undo"
]


class Scope(msgspec.Struct, frozen=True):
    everywhere: bool = False
    former: tuple[str, ...] = ()  # the addresses for a cluster-wide `--back`


class Order(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """`owner` identifies the caller. After `begin` or `adopt`, the daemon refuses the orders of all other owners."""

    action: Action | Literal["find_users"]  # the latter returns the pools that use one of `addresses`
    owner: Annotated[str, msgspec.Meta(min_length=1, max_length=100)]
    addresses: tuple[str, ...] = ()  # for plan and begin
    percent: Annotated[int, msgspec.Meta(ge=0, le=100)] = 0  # for shift
    move_sessions: bool = False  # for shift and commit
    back: bool = False  # without `addresses`, to those before the last deployment
    checks: Annotated[tuple[str, ...], msgspec.Meta(max_length=100)] = ()  # URLs, for check
    balancer: str = ""  # another one of the cluster, to which the daemon passes the order


class Relayed(msgspec.Struct, frozen=True):
    """The answer of another balancer. `body` is a Progress, or the message of the error `code`."""

    status: int
    body: str
    code: str = ""
    version: int = 1


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to every order. Backends appear by name."""

    old: list[str]
    new: list[str]
    kept: list[str]
    percent: int
    is_final: bool
    lends: bool
    is_http: bool
    session_wait: float  # `sticky.ends_after` while sessions stay at the old backends, and otherwise 0
    results: list[tuple[str, str, str, int]]  # route, version, result and count, as in DEPLOYMENT_REQUESTS
    backends: dict[str, BackendStatus]
    first_attempts: dict[str, tuple[int, int]]  # since the start: all, and the failed ones
    in_flight: int  # at the old backends, including former addresses of their host names
    failed: dict[str, str]  # the new backends that are ejected or unhealthy, with the evidence
    unready: dict[str, str]  # after `check`: the new and kept backends that cannot serve, with the evidence
    other_pools: list[str]  # after `plan`, `check` and `finish`: those that still use an old server
    differs: list[str]  # how the pool differs from the file on disk, after `finish`
    notes: list[str]
    sharing_pools: list[str] = []  # those of `other_pools` that share this pool's sticky sessions
    is_stored: bool = False  # after `finish`: the cluster has the result
    goes_back_to_addresses: bool = False  # always set, because commands of 0.10.0 read it


def scope_words(everywhere: bool | None) -> list[str]:
    return {True: ["--cluster"], False: ["--local"], None: []}[everywhere]


def ways_to_end(pool: str, options: Sequence[str] = ()) -> str:
    finish, undo = (shlex.join(["balancer", "deploy", pool, way, *options]) for way in ("--finish", "--undo"))
    return f"To complete it: `{finish}`. To go back: `{undo}`."
