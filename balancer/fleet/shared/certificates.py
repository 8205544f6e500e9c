"""Coordinates automatic certificates between balancers. Only one balancer orders each certificate, but every balancer
can answer the challenges of that order.

    /balancer/certificates/AUTHORITY/HOST        {"version": 1, "sealed": "..."}
    /balancer/certificate-orders/AUTHORITY/HOST  the lock of the balancer that orders now
    /balancer/challenges/TOKEN                   {"version": 1, "answer": "..."}

Invariant: a private key is stored only in encrypted form. The secret for the encryption is never stored in the cluster.
"""

import asyncio
import base64
import binascii
import re
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from balancer.client.grant import Grant
from balancer.client.kv import modified_at, put
from balancer.client.lease import Lease
from balancer.client.lock import Lock
from balancer.cluster.store.errors import CoordinationError
from balancer.credentials.cluster_token import Purpose, SealError, Unsealed
from balancer.daemon.acme.messages import Challenge
from balancer.daemon.acme.published_answers import PublishedAnswers
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet.key_mirror import KeyMirror
from balancer.fleet.link import Reached

if TYPE_CHECKING:
    from balancer.fleet.parts import ClusterParts

CERTIFICATES: Final = "/balancer/certificates/"
ORDERS: Final = "/balancer/certificate-orders/"
CHALLENGES: Final = "/balancer/challenges/"
VERSION: Final = 1
_TTL: Final = 30.0
"""If a balancer dies during an order, its lock and its answers are deleted after this number of seconds."""
_SPREADS_WITHIN: Final = 1.0
"""After this balancer has stored an answer in the cluster, it waits this many seconds so that all other balancers can
receive the answer. They usually need only milliseconds, unless they are busy.
"""
_ANSWERS_MAX: Final = 1000
"""The maximum number of answers that are accepted from other balancers. A balancer orders one certificate at a time, so
there are usually only a few answers.
"""
_TOKEN: Final = re.compile(r"[0-9A-Za-z_-]{1,128}")
_ANSWER: Final = re.compile(r"[0-9A-Za-z_-]{1,128}\.[0-9A-Za-z_-]{43}")
"""The valid form of an answer: the token, a dot, and the digest of an account's key (RFC 8555 section 8.1). If an
answer in the cluster has another form, the balancers do not send it to clients.
"""


class _Certificate(msgspec.Struct, frozen=True):
    sealed: str
    version: int = VERSION


class _Answer(msgspec.Struct, frozen=True):
    answer: str
    version: int = VERSION


class Sharing:
    """The encrypted certificates, the locks for orders, and the answers to challenges in the cluster. `run` runs until
    it is cancelled.

    `news()` is called when another balancer may have stored a certificate. `connected()` is called each time the
    cluster becomes available.
    """

    def __init__(
        self,
        parts: ClusterParts,
        answers: PublishedAnswers,
        *,
        news: Callable[[], None],
        connected: Callable[[], None],
    ) -> None:
        self._link = parts.link
        self._nodes = parts.nodes
        self._token = parts.token
        parts.rotation.renewals.append(self._seal_again)
        self._answers = answers
        self._news = news
        self._connected = connected
        self._lease: Lease | None = None
        self._others = KeyMirror(
            CHALLENGES, "challenges", str, _answer_of, changed=self._answer_for_others, most=_ANSWERS_MAX
        )
        self._certificates = KeyMirror(CERTIFICATES, "certificates", str, _sealed_of, changed=self._take_certificates)
        self.sealed = self._certificates.values
        """The encrypted certificates in the cluster, by AUTHORITY/HOST. While the cluster does not answer, the last
        known certificates stay here.
        """
        self.is_known = False
        """Whether `sealed` has been read from the cluster."""

    async def run(self) -> None:
        """Keep `sealed` and the answers of other balancers up to date, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._link.keep("certificates", self._follow_certificates))
            tasks.create_task(self._link.keep("challenges", self._follow_challenges))

    # ---- certificates

    def turn(self, name: str) -> Lock:
        """Return the lock for ordering or storing a certificate. Acquiring fails at once if the lock is taken.

        An order goes on after a loss, because it counts against the authority's limits, and `store` is guarded.
        """
        return self._link.client.lock(ORDERS + name, ttl=_TTL, timeout=0, interrupt=False)

    async def latest(self, name: str) -> str:
        """Return an encrypted certificate from the cluster, or "" if there is none. Raises CoordinationError."""
        found = await self._link.client.get(CERTIFICATES + name)
        self._certificates.put(f"{CERTIFICATES}{name}".encode(), None if found is None else found.value)
        return self.sealed.get(name, "")

    async def store(self, grant: Grant, name: str, sealed: str) -> None:
        """Store an encrypted certificate, if the lock `grant` is still valid. Raises CoordinationError."""
        value = msgspec.json.encode(_Certificate(sealed))
        done = await self._link.client.txn([grant.guard], then=[put(CERTIFICATES + name, value)])
        if done.succeeded:
            self.sealed[name] = sealed

    # ---- encryption with the cluster token

    @property
    def has_token(self) -> bool:
        return self._token.current is not None

    def seal(self, name: str, content: bytes) -> str:
        assert self._token.current is not None, "has_token comes first"
        return base64.b64encode(self._token.current.seal(Purpose.ACME, name, content)).decode()

    def unseal(self, name: str, sealed: str) -> Unsealed:
        """Raises SealError."""
        assert self._token.current is not None, "has_token comes first"
        try:
            return self._token.current.unseal(Purpose.ACME, name, base64.b64decode(sealed.encode()))
        except binascii.Error:
            raise SealError("it is not encrypted with a cluster token") from None

    async def _seal_again(self) -> int:
        """Encrypt with the first token what has the second one, and return the number of such certificates."""
        client, token, found = self._link.client, self._token.current, 0
        if token is None or len(token.tokens) == 1:
            return 0
        for stored in (await client.get_prefix(CERTIFICATES)).kvs:
            key = stored.key.decode(errors="replace")
            name = key.removeprefix(CERTIFICATES)
            with suppress(SealError, UnreadableJsonError):  # such as a certificate with a `shared_secret_file`
                certificate = self.unseal(name, _sealed_of(name, stored.value))
                if certificate.is_stale:
                    value = msgspec.json.encode(_Certificate(self.seal(name, certificate.value)))
                    await client.txn([modified_at(key, stored.mod_revision)], then=[put(key, value)])
                    found += 1
        return found

    # ---- following the certificates

    async def _follow_certificates(self, reached: Reached) -> None:
        def watched() -> None:
            reached()
            self._connected()

        mirror = self._certificates
        await self._link.follow(CERTIFICATES, read=mirror.read, apply=mirror.apply, reached=watched)

    def _take_certificates(self, _names: Collection[str]) -> None:
        self.is_known = True
        self._news()

    # ---- challenges

    async def spread(self, challenge: Challenge) -> None:
        """Let the other balancers answer the challenge, too. If the cluster is down, only this balancer answers."""
        if challenge.kind != "http":
            return  # this answer contains a private key, which must not leave this balancer
        with suppress(CoordinationError):
            if self._lease is None or not self._lease.held:
                self._lease = await self._link.client.lease(_TTL).start()
            value = msgspec.json.encode(_Answer(challenge.answer))
            await self._link.client.put(CHALLENGES + challenge.name, value, lease=self._lease)
            if len(self._nodes.live) != 1:
                await asyncio.sleep(_SPREADS_WITHIN)

    async def withdraw(self) -> None:
        """Delete this balancer's answers from the cluster."""
        lease, self._lease = self._lease, None
        if lease is not None:
            with suppress(CoordinationError):  # if this fails, the answers are deleted when the lease ends
                await lease.revoke()

    async def _follow_challenges(self, reached: Reached) -> None:
        await self._link.follow(CHALLENGES, read=self._others.read, apply=self._others.apply, reached=reached)

    def _answer_for_others(self, _tokens: Collection[str]) -> None:
        self._answers.answer_for_others(dict(self._others.values))


def _sealed_of(_name: str, value: bytes) -> str:
    return decode(value, _Certificate, VERSION).sealed


def _answer_of(token: str, value: bytes) -> str:
    answer = decode(value, _Answer, VERSION).answer
    if not _TOKEN.fullmatch(token) or not _ANSWER.fullmatch(answer):
        raise UnreadableJsonError("it is no answer")
    return answer
