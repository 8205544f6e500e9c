"""The weight and the drains of one backend together, as a deployment remembers them for `--back`."""

from collections.abc import Iterator
from typing import Annotated

import msgspec
from msgspec.structs import replace

from balancer.admin.changes import WEIGHT_MAX
from balancer.config import model
from balancer.config.renames import Address
from balancer.fleet.decisions.decision import Decision, Kind


class LiveChange(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    pool: str
    entry: model.Backend
    weight: Annotated[int, msgspec.Meta(ge=0, le=WEIGHT_MAX)] | None = None  # None: that of `entry`
    drained: bool = False
    keep_sessions: bool = False
    drained_addresses: frozenset[Address] = frozenset()  # single addresses of its host name
    shared: frozenset[Kind] = frozenset()  # which of them the cluster has decided

    def at(self, entry: model.Backend) -> LiveChange:
        """Follow the backend to its present entry. A new weight in the file ends the live weight."""
        return replace(self, entry=entry, weight=self.weight if entry.weight == self.entry.weight else None)

    def including(self, decision: Decision) -> LiveChange:
        shared = self.shared | {decision.kind} if decision.is_shared else self.shared
        if decision.kind == "weight":
            return replace(self, weight=decision.weight, shared=shared)
        if decision.address is not None:
            return replace(self, drained_addresses=self.drained_addresses | {decision.address})
        return replace(self, drained=True, keep_sessions=decision.keep_sessions, shared=shared)

    def decisions(self) -> Iterator[Decision]:
        drain = Decision(kind="drain", pool=self.pool, name=self.entry.name, entry=self.entry)
        if self.weight is not None:
            yield replace(drain, kind="weight", weight=self.weight, is_shared="weight" in self.shared)
        if self.drained:
            yield replace(drain, keep_sessions=self.keep_sessions, is_shared="drain" in self.shared)
        for address in sorted(self.drained_addresses):
            yield replace(drain, address=address)

    @property
    def stops_work(self) -> bool:
        return self.drained or self.weight == 0

    @property
    def is_empty(self) -> bool:
        return self.weight is None and not self.drained and not self.drained_addresses
