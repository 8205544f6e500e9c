"""An operator's decision about one subject. A later decision about the same subject replaces it."""

from collections.abc import Iterator
from typing import Annotated, Literal

import msgspec
from msgspec.structs import replace

from balancer.admin.changes import WEIGHT_MAX
from balancer.admin.status import address_text, time_text
from balancer.config.model import Backend
from balancer.config.renames import Address, Place
from balancer.fleet.decisions.backend_change import LiveChange
from balancer.fleet.decisions.deployed import Deployed, addresses_of, listed

type Kind = Literal["backend", "drain", "weight", "block", "maintenance", "deployment"]
TIME_MAX = 1e11  # the last Unix time that `datetime` can show, roughly
type _Time = Annotated[float, msgspec.Meta(ge=0, le=TIME_MAX)]
type Mark = tuple[str, str, str]  # digests of the match, the listeners and the action of a route
type Subject = tuple[Kind, str, str, Address | None]


class Decision(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    kind: Kind
    pool: str = ""  # "" for a block or maintenance
    name: str  # of a backend, a network or a route; "" for a deployment
    is_on: bool = True  # False ends the earlier decision
    weight: Annotated[int, msgspec.Meta(ge=0, le=WEIGHT_MAX)] = 1
    keep_sessions: bool = False
    address: Address | None = None  # a drain of one address of the backend's host name
    until: _Time | None = None  # in the cluster, only its distance from `at` counts; see `DecisionRecord.dated`

    entry: Backend | None = None  # the backend at the time of the decision; None if its writer did not say
    deployed: Deployed | None = None
    route: Mark | None = None  # the route of a maintenance at the time of the decision
    twins: tuple[str, ...] | None = None  # digests of the matches of the other routes with such a name; None if unknown
    was: Place | None = None  # its former names
    is_written: bool = False  # it does not come from the `backends_from` of its pool
    has_moved: bool = False  # the file has given it another address since

    id: str = ""
    at: _Time = 0.0  # it orders nothing
    by: str = ""
    message: str = ""
    is_shared: bool = False  # the cluster has it
    awaits: str = ""  # the id of a decision that the cluster may still bring, and that comes before this local one
    left: frozenset[str] = frozenset()  # the balancers whose files have removed its backend
    signature: str = ""  # of a shared decision that `chooses_servers`

    def __post_init__(self) -> None:
        if self.entry is not None and not 0 <= self.entry.weight <= WEIGHT_MAX:  # damaged data
            raise ValueError(f"a weight is not within 0 to {WEIGHT_MAX}")
        if self.is_on and (self.deployed is not None) != (self.kind == "deployment"):
            raise ValueError("only a deployment has deployed backends, and it needs them")

    @property
    def place(self) -> Place:
        return self.pool, self.name

    @property
    def subject(self) -> Subject:
        return self.kind, self.pool, self.name, self.address

    @property
    def chooses_servers(self) -> bool:
        return self.is_on and self.kind in ("backend", "deployment")

    @property
    def is_unconverted(self) -> bool:
        """Whether `old_formats` has read it from a key of 0.10.0, so that it must not be written as it is."""
        return self.kind == "deployment" and self.is_shared and not self.signature

    @property
    def stops_work(self) -> bool:
        is_drain = self.kind == "drain" and self.address is None
        return self.is_on and (is_drain or (self.kind == "weight" and not self.weight))

    @property
    def is_inherited_drain(self) -> bool:
        return self.has_moved and self.stops_work

    def has_expired(self, now: float) -> bool:
        return self.until is not None and now >= self.until

    @property
    def title(self) -> str:
        if self.pool:
            return f"pool {self.pool}: backend {self.name}" if self.name else f"pool {self.pool}"
        return f"route {self.name}" if self.kind == "maintenance" else self.name

    def __str__(self) -> str:
        entry = self.entry
        match self.kind:
            case "backend" if entry is not None:
                return f"added, {address_text(entry.host, entry.port, entry.path)}, weight {entry.weight}"
            case "deployment" if self.deployed is not None:
                return f"deployed to {listed(addresses_of(self.deployed.backends))}"
            case "drain" if self.address is not None:
                return f"{address_text(*self.address)} drained"
            case "drain":
                return "drained, but sessions stay" if self.keep_sessions else "drained"
            case "weight":
                words = f"weight {self.weight}" if self.is_shared else f"live weight {self.weight}"
                return words if entry is None or entry.weight == self.weight else f"{words} instead of {entry.weight}"
        words = "blocked" if self.kind == "block" else "in maintenance"
        return words if self.until is None else f"{words} until {time_text(self.until)}"


def deployment_of(pool: str) -> Subject:
    return "deployment", pool, "", None


def including(change: LiveChange, decision: Decision) -> LiveChange:
    if decision.address is not None:
        return replace(change, drained_addresses=change.drained_addresses | {decision.address})
    if decision.is_shared:
        change = replace(change, shared=change.shared | {decision.kind})
    if decision.kind == "weight":
        return replace(change, weight=decision.weight)
    return replace(change, drained=True, keep_sessions=decision.keep_sessions)


def decisions_of(change: LiveChange) -> Iterator[Decision]:
    drain = Decision(kind="drain", pool=change.pool, name=change.entry.name, entry=change.entry)
    if change.weight is not None:
        yield replace(drain, kind="weight", weight=change.weight, is_shared="weight" in change.shared)
    if change.drained:
        yield replace(drain, keep_sessions=change.keep_sessions, is_shared="drain" in change.shared)
    for address in sorted(change.drained_addresses):
        yield replace(drain, address=address)
