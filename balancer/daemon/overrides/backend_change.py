"""What an operator has set for one backend at this balancer."""

from typing import Annotated

import msgspec

from balancer.admin.changes import WEIGHT_MAX
from balancer.admin.status import address_text
from balancer.config import model


class LiveChange(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A live weight, a drain, or both. `weight` is None if the operator did not change the weight. `entry` is the
    backend's entry in the configuration in use.
    """

    pool: str
    entry: model.Backend
    weight: Annotated[int, msgspec.Meta(ge=0, le=WEIGHT_MAX)] | None = None
    drained: bool = False
    keep_sessions: bool = False  # during the drain, sticky sessions stay at this backend until they end
    drained_addresses: frozenset[tuple[str, int, str]] = frozenset()  # single addresses of its host name
    written: bool = False  # the backend does not come from the `backends_from` that its pool has
    expires: float | None = None  # a Unix time, while the backend is absent
    has_moved: bool = False  # the file has given the backend another address since

    def has_expired(self, now: float) -> bool:
        return self.expires is not None and now >= self.expires

    def at(self, entry: model.Backend) -> LiveChange:
        """Follow the backend to its present entry. A new weight in the file ends the live weight."""
        weight = self.weight if entry.weight == self.entry.weight else None
        return msgspec.structs.replace(self, entry=entry, weight=weight)

    @property
    def stops_work(self) -> bool:
        return self.drained or self.weight == 0

    @property
    def is_inherited_drain(self) -> bool:
        return self.has_moved and self.stops_work

    @property
    def is_empty(self) -> bool:
        return self.weight is None and not self.drained and not self.drained_addresses

    def __str__(self) -> str:
        weight = [] if self.weight is None else [f"live weight {self.weight} instead of {self.entry.weight}"]
        drained = ["drained"] if self.drained else []
        if self.keep_sessions:
            drained = ["drained, but sessions stay"]
        addresses = [f"{address_text(*address)} drained" for address in sorted(self.drained_addresses)]
        return ", ".join([*weight, *drained, *addresses])
