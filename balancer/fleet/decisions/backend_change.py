"""The weight and the drains of one backend together, as a deployment remembers them for `--back`."""

from typing import Annotated, Literal

import msgspec
from msgspec.structs import replace

from balancer.admin.changes import WEIGHT_MAX
from balancer.config import model
from balancer.config.renames import Address


class LiveChange(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    pool: str
    entry: model.Backend
    weight: Annotated[int, msgspec.Meta(ge=0, le=WEIGHT_MAX)] | None = None  # None: that of `entry`
    drained: bool = False
    keep_sessions: bool = False
    drained_addresses: frozenset[Address] = frozenset()  # single addresses of its host name
    shared: frozenset[Literal["drain", "weight"]] = frozenset()  # which of them the cluster has decided

    def at(self, entry: model.Backend) -> LiveChange:
        """Follow the backend to its present entry. A new weight in the file ends the live weight."""
        return replace(self, entry=entry, weight=self.weight if entry.weight == self.entry.weight else None)

    @property
    def stops_work(self) -> bool:
        return self.drained or self.weight == 0

    @property
    def is_empty(self) -> bool:
        return self.weight is None and not self.drained and not self.drained_addresses
