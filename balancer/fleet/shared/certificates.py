"""Coordinates automatic certificates between balancers. Only one balancer orders each certificate, but every balancer
can answer the challenges of that order.

Invariant: a private key is stored only in encrypted form. The secret for the encryption is never stored in the cluster.
"""

import asyncio
import base64
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from balancer.client.grant import Grant
from balancer.client.lease import Lease
from balancer.client.lock import Lock
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import KeyValue
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.key_space import KeySpace
from balancer.fleet.keys import CERTIFICATE_ORDERS, CERTIFICATES, CHALLENGES, NO_TOKENS, SEALED_CERTIFICATE
from balancer.fleet.link import Reached
from balancer.fleet.protection import Keyring, from_base64
from balancer.fleet.values import Certificate, ChallengeAnswer

_SPREADS_WITHIN: Final = 1.0
"""After this balancer has stored an answer in the cluster, it waits this many seconds so that all other balancers can
receive the answer. They usually need only milliseconds, unless they are busy.
"""
_TOKEN: Final = re.compile(r"[0-9A-Za-z_-]{1,128}")


class Sharing:
    """`sealed` has the encrypted certificates by AUTHORITY/HOST, or the last known ones without the cluster.

    `answer` gets the answers of all balancers by token. `news()` is called when another balancer may have stored a
    certificate, and `connected()` each time the cluster becomes available.
    """

    def __init__(
        self,
        keys: KeySpace,
        *,
        answer: Callable[[dict[str, str]], None],
        news: Callable[[], None],
        connected: Callable[[], None],
    ) -> None:
        self._keys = keys
        self._link = keys.link
        self._connected = connected
        self._lease: Lease | None = None
        self._others = keys.mirror(CHALLENGES, "challenges", _answer_in, lambda _: answer(dict(self._others.values)))
        self._certificates = keys.mirror(CERTIFICATES, "certificates", _sealed_in, lambda _: news())
        self.sealed = self._certificates.values

    @property
    def is_known(self) -> bool:
        return self._certificates.is_read

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._link.keep("certificates", self._follow_certificates))
            tasks.create_task(self._others.run())

    async def _follow_certificates(self, reached: Reached) -> None:
        def watched() -> None:
            reached()
            self._connected()

        await self._certificates.follow(watched)

    def turn(self, name: str) -> Lock:
        """Return the lock for ordering or storing a certificate. Acquiring fails at once if the lock is taken.

        An order goes on after a loss, because it counts against the authority's limits, and `store` is guarded.
        """
        key = CERTIFICATE_ORDERS
        return self._link.client.lock(key.at(name), ttl=key.lease, timeout=0, interrupt=False)

    async def latest(self, name: str) -> str:
        """Return an encrypted certificate from the cluster, or "" if there is none. Raises CoordinationError."""
        await self._keys.read(CERTIFICATES, name)
        return self.sealed.get(name, "")

    async def store(self, grant: Grant, name: str, sealed: str) -> None:
        """Store an encrypted certificate, if the lock `grant` is still valid. Raises CoordinationError."""
        await self._keys.write(CERTIFICATES.put(name, Certificate(sealed)), guard=grant.guard, ring=NO_TOKENS)

    @property
    def has_token(self) -> bool:
        return self._keys.token.current is not None

    def seal(self, name: str, content: bytes) -> str:
        ring = Keyring(token=self._keys.token.current)
        return base64.b64encode(SEALED_CERTIFICATE.seal(CERTIFICATES.at(name), content, ring)).decode()

    def unseal(self, name: str, sealed: str) -> bytes:
        """Raises UnreadableJsonError."""
        ring = Keyring(token=self._keys.token.current)
        return SEALED_CERTIFICATE.unseal(CERTIFICATES.at(name), from_base64(sealed), ring).value

    async def spread(self, token: str, answer: str) -> None:
        """Let the other balancers answer a challenge, too. If the cluster is down, only this balancer answers."""
        with suppress(CoordinationError):
            if self._lease is None or not self._lease.held:
                self._lease = await self._link.client.lease(CHALLENGES.lease).start()
            await self._keys.write(CHALLENGES.put(token, ChallengeAnswer(answer), self._lease.id))
            if len(self._keys.nodes.live) != 1:
                await asyncio.sleep(_SPREADS_WITHIN)

    async def withdraw(self) -> None:
        """Delete this balancer's answers from the cluster."""
        lease, self._lease = self._lease, None
        if lease is not None:
            with suppress(CoordinationError):  # if this fails, the answers are deleted when the lease ends
                await lease.revoke()


def _sealed_in(stored: KeyValue) -> str:
    return CERTIFICATES.decode(stored).sealed


def _answer_in(stored: KeyValue) -> str:
    if not _TOKEN.fullmatch(CHALLENGES.name_of(stored)):
        raise UnreadableJsonError("it is no answer")
    return CHALLENGES.decode(stored).answer
