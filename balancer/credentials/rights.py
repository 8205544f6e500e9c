"""The name and the rights that a client certificate carries, and the rule by which it is revoked. No I/O.

The common name is the credential's name. All else is in URIs among the alternative names, so the subject, by which
ZooKeeper's ACLs know a client, does not depend on the rights:

    balancer:may:deploy        a right
    balancer:after:5f2c91d0    a revocation of this name that preceded the certificate

Invariant: a revocation ends each certificate of its name that does not list it. So the name can be used again, and no
clock decides.
"""

from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Any, Final, NamedTuple

_MAY: Final = "balancer:may:"
_AFTER: Final = "balancer:after:"


class Right(StrEnum):
    """What a credential may do beyond locks, elections and the keys of programs. Certificates contain the values."""

    STATUS = "status"
    REGISTER = "register"
    DEPLOY = "deploy"
    PUSH = "push"
    ADMIN = "admin"


_INCLUDED_IN: Final = {Right.STATUS: (Right.DEPLOY, Right.PUSH)}

type Revocations = Mapping[str, frozenset[str]]
"""For each name, the ids of its revocations."""


class NamedCredential(NamedTuple):
    """`after` has the ids of the revocations that preceded the certificate."""

    name: str
    rights: frozenset[Right] = frozenset()
    after: frozenset[str] = frozenset()

    def may(self, right: Right) -> bool:
        """`admin` includes all rights. `deploy` and `push` include `status`."""
        return not self.rights.isdisjoint((right, Right.ADMIN, *_INCLUDED_IN.get(right, ())))

    def is_revoked_by(self, revocations: Iterable[str]) -> bool:
        """`revocations` are the ids of all revocations of this name."""
        return not self.after.issuperset(revocations)

    def uris(self) -> list[str]:
        return [*(_MAY + right for right in sorted(self.rights)), *(_AFTER + each for each in sorted(self.after))]

    @classmethod
    def from_uris(cls, name: str, uris: Iterable[str]) -> NamedCredential:
        """Other URIs, and rights that this release does not know, give nothing."""
        given = set(uris)
        rights = frozenset(right for right in Right if _MAY + right in given)
        return cls(name, rights, frozenset(uri.removeprefix(_AFTER) for uri in given if uri.startswith(_AFTER)))


def credential_of(name: str, certificate: Mapping[str, Any] | None) -> NamedCredential | None:
    """`certificate` is the verified result of `getpeercert`, and `name` its common name. A member's has none."""
    if not name or not certificate:
        return None
    uris = (value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI")
    return NamedCredential.from_uris(name, uris)
