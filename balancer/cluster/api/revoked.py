"""Refuses revoked certificates at one member, and ends their connections with their watches, waits and sessions."""

import asyncio
from typing import Final

from balancer.cluster.store.access_keys import revocation_in, revocation_key
from balancer.cluster.store.key_space import KeySpace
from balancer.cluster.store.watch_index import prefix_end
from balancer.credentials.rights import NamedCredential, Revocations, credential_of
from balancer.transport.tls.client_certificate import common_name_of

_PRUNE_FROM: Final = 256


class RevokedCertificates:
    """The store has the revocations. The member's balancer reports them too, also those that a restore has lost."""

    def __init__(self) -> None:
        self._reported: Revocations = {}
        self._connections: dict[asyncio.Transport, NamedCredential] = {}
        self._prune_at = _PRUNE_FROM

    def has(self, credential: NamedCredential, space: KeySpace) -> bool:
        prefix = revocation_key(credential.name).encode()
        stored = (revocation_in(kv.key)[1] for kv in space.each(prefix, prefix_end(prefix)))
        return credential.is_revoked_by((*stored, *self._reported.get(credential.name, ())))

    def opened(self, transport: asyncio.Transport) -> None:
        credential = credential_at(transport)
        if credential is None:
            return
        if len(self._connections) >= self._prune_at:
            self._connections = {each: value for each, value in self._connections.items() if not each.is_closing()}
            self._prune_at = _PRUNE_FROM + 2 * len(self._connections)
        self._connections[transport] = credential

    def report(self, revocations: Revocations) -> None:
        self._reported = revocations
        for transport, credential in list(self._connections.items()):
            if credential.is_revoked_by(revocations.get(credential.name, ())):
                del self._connections[transport]
                transport.abort()


def credential_at(transport: asyncio.BaseTransport) -> NamedCredential | None:
    certificate = transport.get_extra_info("peercert")
    return credential_of(common_name_of(certificate), certificate)
