"""The messages by which `balancer cluster credentials` reads and adds revocations. They need full access."""

from typing import Final

import msgspec

PATH: Final = "/api/v1/cluster/revocations"


class RevocationList(msgspec.Struct, frozen=True):
    """The answer to GET: for each name, the ids of its revocations."""

    revoked: dict[str, frozenset[str]]


class Revoke(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of POST."""

    name: str


class Revoked(msgspec.Struct, frozen=True):
    """The answer to POST. `unconfirmed` has the balancers that may still accept the certificates."""

    unconfirmed: list[str]
