"""The session of one connection: its handshake, its logins, its lease and its writes.

    handshake -> [stranger, until a user of the cluster logs in] -> entered -> ended or moved

A client believes in its locks for less than its timeout after each reply. So the lease lasts RENEW_EVERY longer than
the timeout, and a reply needs a renewal that began at most RENEW_EVERY before its request was handled. A member that
is cut off thus falls silent before the leader can end the session.

Invariant: a stranger writes nothing to the log. Its handshake gets a session that does not exist yet.
"""

import asyncio
import base64
import hashlib
import math
import secrets
from collections.abc import Awaitable, Callable, Sequence
from hmac import compare_digest
from typing import Final, TypeVar

from balancer.clock import monotonic, wall
from balancer.cluster.api.service import CoordinationService
from balancer.cluster.api.zookeeper import wire
from balancer.cluster.store.command import ANYONE, Caller
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.permissions import READ_TREE
from balancer.cluster.store.refusals import LOGIN_FAILED, NO_SPACE, PERMISSION_DENIED
from balancer.cluster.store.requests import LeaseRevokeRequest
from balancer.cluster.store.tree import acls
from balancer.cluster.store.tree.commands import Error, Identity, OpenSession, Operation, ResumeSession, Write, Written
from balancer.config.model import ZooKeeper
from balancer.errors import BalancerError

RENEW_EVERY: Final = 1  # seconds
ASK_AGAIN: Final = 0.05  # seconds between two questions while there is no leader
LOGINS_MAX: Final = 16  # of a connection; each write carries them all
LOGIN_BYTES: Final = 1024
CLUSTER_LOGIN: Final = "cluster"  # stands in ACLs for the hash of a user's password, which must not enter the log
_ERRORS: Final = {NO_SPACE.message: Error.QUOTA_EXCEEDED, PERMISSION_DENIED.message: Error.NO_AUTH}

T = TypeVar("T")


class ExpiredError(BalancerError):
    """The session does not exist any more, or the client has another password."""


class RefusedError(BalancerError):
    """The connection must close. The text has the reason for the log."""


class ClientSession:
    """Methods that ask the cluster raise CoordinationError or TimeoutError if the client should try another member."""

    def __init__(self, service: CoordinationService, settings: ZooKeeper, hello: wire.Hello, address: str) -> None:
        self._service = service
        self._settings = settings
        self._hello = hello
        self._caller = ANYONE
        self._renewed_at = -math.inf
        self._password = hello.password if hello.session else secrets.token_bytes(wire.PASSWORD_BYTES)
        least, most = settings.min_session_timeout, settings.max_session_timeout
        self._timeout_ms = min(max(hello.timeout_ms, round(least * 1000)), round(most * 1000))
        self.number = hello.session or 2**40 + secrets.randbelow(2**62)
        self.connection = 1 + secrets.randbelow(2**62)
        self.identities: tuple[Identity, ...] = (Identity("ip", address.partition("%")[0]),)
        self.has_entered = False

    @property
    def is_new(self) -> bool:
        return not self._hello.session

    @property
    def is_current(self) -> bool:
        """Whether the session exists, and belongs to this connection."""
        session = self._service.machine.tree.sessions.get(self.number)
        return session is not None and session.connection == self.connection

    @property
    def may_read(self) -> bool:
        try:
            self._service.check(self._caller, READ_TREE)
        except CoordinationError:
            return False
        return True

    async def begin(self, common_name: str) -> bytes:
        """Return the answer to the handshake. `common_name` is that of the client's certificate."""
        await self._patiently(self._service.catch_up)
        tree = self._service.machine.tree
        if self._hello.last_zxid > tree.zxid:
            raise RefusedError("it has seen changes that this cluster does not have; restart it")
        if not self.is_new:
            known = tree.sessions.get(self.number)
            if known is None or not compare_digest(known.password, hashlib.sha256(self._password).digest()):
                raise ExpiredError
            self._timeout_ms = known.timeout_ms
        if self._service.machine.users.user(common_name) is not None and self._service.users.enabled:
            self._caller = Caller(common_name)
        await self._enter()
        return wire.welcome(self._hello, self._timeout_ms, self.number, self._password)

    async def _enter(self) -> None:
        if self.has_entered or not self.may_read:
            return
        if self.is_new:
            began, ttl = monotonic(), math.ceil(self._timeout_ms / 1000) + RENEW_EVERY
            hashed = hashlib.sha256(self._password).digest()
            await self._service.apply(
                OpenSession(self.number, hashed, self._timeout_ms, ttl, self.connection), self._caller
            )
            self._renewed_at = began
        else:
            await self._service.apply(ResumeSession(self.number, self.connection), self._caller)
        await self.keep_alive()
        if not self.is_current:
            raise RefusedError("another connection has taken its session")
        self.has_entered = True

    async def log_in(self, scheme: str, secret: bytes) -> bool:
        """Return False for a kind of login that does not exist."""
        if scheme == "ip":
            return True
        if scheme != "digest" or len(secret) > LOGIN_BYTES or len(self.identities) > LOGINS_MAX:
            return False
        name, _, password = secret.decode("utf-8", "replace").partition(":")
        # ZooKeeper's protocol prescribes this hash.
        digest = f"{name}:{base64.b64encode(hashlib.sha1(secret).digest()).decode()}"
        found = [Identity("digest", digest)]
        if compare_digest(digest.encode(), (self._settings.superuser or "").encode()):
            found.append(acls.SUPERUSER)
        if self._service.users.enabled and await self._is_user(name, password):
            found[0] = Identity("digest", f"{name}:{CLUSTER_LOGIN}")
        self.identities = tuple(dict.fromkeys((*self.identities, *found)))
        await self._enter()
        return True

    async def _is_user(self, name: str, password: str) -> bool:
        try:
            caller = await self._service.users.caller_of_password(name, password)
        except CoordinationError as error:
            if error.message == LOGIN_FAILED.message:
                return False
            raise
        if not self.has_entered:
            self._caller = caller
        return True

    async def keep_alive(self) -> None:
        """Call this before each reply. Raises ExpiredError."""
        while (began := monotonic()) > self._renewed_at + RENEW_EVERY:
            if not await self._patiently(lambda: self._service.renew(self.number)):
                raise ExpiredError
            self._renewed_at = max(self._renewed_at, began)

    async def sync(self) -> None:
        await self._patiently(self._service.catch_up)

    async def write(self, operations: Sequence[Operation]) -> Written:
        command = Write(self.number, self.connection, round(wall() * 1000), self.identities, tuple(operations))
        try:
            written = await self._service.apply(command, self._caller)
        except CoordinationError as error:
            if error.message not in _ERRORS:
                raise
            return Written(self._service.machine.tree.zxid, error=_ERRORS[error.message])
        assert isinstance(written, Written)
        return written

    async def end(self) -> None:
        if self.has_entered and self.is_current:
            self.has_entered = False
            await self._service.apply_as_member(LeaseRevokeRequest(self.number))

    async def _patiently(self, ask: Callable[[], Awaitable[T]]) -> T:
        """Wait through an election, but leave the client enough of its timeout to find another member."""
        async with asyncio.timeout(self._timeout_ms / 3000):
            while True:
                try:
                    return await ask()
                except CoordinationError as error:
                    if error.code is not Code.UNAVAILABLE:
                        raise
                await asyncio.sleep(ASK_AGAIN)
