"""Blocks and maintenance in the admin API."""

from typing import Final, Literal

import msgspec

PATH: Final = "/api/v1/restrictions"


class Order(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a POST."""

    kind: Literal["block", "maintenance"]
    name: str
    duration: str | None = msgspec.field(default=None, name="for")
    end: bool = False
    everywhere: bool | None = msgspec.field(default=None, name="cluster")


class Decided(msgspec.Struct, frozen=True):
    """A block or a maintenance. `until` is RFC 3339 text."""

    kind: str
    name: str
    until: str | None
    everywhere: bool = msgspec.field(default=False, name="cluster")
    notes: list[str] = []
