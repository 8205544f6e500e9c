"""The floating address in the admin API. `floating.address` serves it."""

from typing import Final

import msgspec

MOVE_PATH: Final = "/api/v1/floating-address/move"


class Move(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Without `to`, the address only leaves the balancer that is asked."""

    to: str = ""


class FloatingStatus(msgspec.Struct, frozen=True):
    """`name` is that of the balancer that answers. `successors` are ready to take the addresses."""

    addresses: tuple[str, ...]
    name: str
    holders: list[str]
    successors: list[str]

    def __str__(self) -> str:
        holders = " and ".join(f"{each} (this one)" if each == self.name else each for each in self.holders)
        successors = f"ready to take over: {', '.join(self.successors) or 'none'}"
        return f"floating address {', '.join(self.addresses)}: held by {holders or 'no known balancer'}; {successors}"
