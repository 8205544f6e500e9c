"""The session of one connection: its handshake, its logins, its lease and its writes.

    handshake -> [stranger, until a user of the cluster logs in] -> entered -> ended or moved

A client believes in its locks for less than its timeout after each reply. So the lease lasts RENEW_EVERY longer than
the timeout, and a reply needs a renewal that began at most RENEW_EVERY before its request was handled. A member that
is cut off thus falls silent before the leader can end the session.

Invariant: a stranger writes nothing to the log. Its handshake gets a session that does not exist yet, or renews the one
whose password it knows (see `claims.py`).
"""

import asyncio
import hashlib
import math
import secrets
from collections.abc import Awaitable, Callable, Sequence
from hmac import compare_digest
from typing import Final

import msgspec

from balancer.clock import monotonic, wall
from balancer.cluster.api.service import CoordinationService
from balancer.cluster.api.zookeeper import wire
from balancer.cluster.api.zookeeper.claims import Claim, Claims
from balancer.cluster.api.zookeeper.logins import Logins, password_id
from balancer.cluster.engine.limits import Limits
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import LOGIN_FAILED, NO_SPACE, PERMISSION_DENIED
from balancer.cluster.store.requests import LeaseRevokeRequest
from balancer.cluster.store.tree.commands import (
    Error,
    OpenSession2,
    Operation,
    ResumeSession,
    TreeError,
    Write2,
    Written,
)
from balancer.config.model import ZooKeeper
from balancer.errors import BalancerError

RENEW_EVERY: Final = 1  # seconds
ASK_AGAIN: Final = 0.05  # seconds between two questions while there is no leader
CLOSE_EARLY: Final = 0.2  # seconds by which the end of a connection precedes that of its lease
LOGIN_BYTES: Final = 1024
WRITE_BYTES: Final = Limits().proposal_bytes_max - 4096  # the rest is for the command's numbers and user
NO_LOGIN: Final = "it has not logged in as a user of the cluster that may read the key /zookeeper"
_ERRORS: Final = {NO_SPACE.message: Error.QUOTA_EXCEEDED, PERMISSION_DENIED.message: Error.NO_AUTH}


class ExpiredError(BalancerError):
    """The session does not exist any more, or the client has another password."""


class RefusedError(BalancerError):
    """The connection must close. The text has the reason for the log."""


class ClientSession:
    """Methods that ask the cluster raise CoordinationError or TimeoutError if the client should try another member.

    `explain` logs why a request was refused, where the protocol's error cannot say it.
    """

    def __init__(
        self,
        service: CoordinationService,
        settings: ZooKeeper,
        hello: wire.Hello,
        logins: Logins,
        *,
        explain: Callable[[str], None],
    ) -> None:
        self._service = service
        self._hello = hello
        self._explain = explain
        self._claim: Claim | None = None
        self._is_ending = False
        self._renewed_at = -math.inf
        self._password = hello.password if hello.session else secrets.token_bytes(wire.PASSWORD_BYTES)
        least, most = settings.min_session_timeout, settings.max_session_timeout
        self._timeout_ms = min(max(hello.timeout_ms, round(least * 1000)), round(most * 1000))
        self.number = hello.session or 2**40 + secrets.randbelow(2**62)
        self.connection = 1 + secrets.randbelow(2**62)
        self.logins = logins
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
    def is_lost(self) -> bool:
        """Whether the session has ended or moved. A client that ends it itself still gets the events and the reply."""
        if self.has_entered:
            return not self.is_current and not self._is_ending
        return self.number not in self._service.machine.tree.sessions

    @property
    def seconds_left(self) -> float:
        """How long the connection may stay open without another renewal."""
        return self._renewed_at + self._ttl - CLOSE_EARLY - monotonic()

    @property
    def _ttl(self) -> int:
        return math.ceil(self._timeout_ms / 1000) + RENEW_EVERY

    def check_logins(self) -> None:
        """Apply the present users and roles. Raises RefusedError."""
        users = self._service.machine.users
        if self.logins.are_outdated(users):
            raise RefusedError("its user was added, deleted or given a new password, so it must log in again")
        self.logins.refresh(users)
        if self.has_entered and not self.logins.may_read:
            raise RefusedError("its user may no longer read the key /zookeeper")

    async def begin(self, claims: Claims) -> bytes:
        """Return the answer to the handshake."""
        await self._patiently(self._service.catch_up)
        tree = self._service.machine.tree
        if self._hello.last_zxid > tree.zxid:
            raise RefusedError("it has seen changes that this cluster does not have; restart it")
        if not self.is_new:
            known = tree.sessions.get(self.number)
            if known is None or not compare_digest(known.password, hashlib.sha256(self._password).digest()):
                raise ExpiredError
            self._timeout_ms = known.timeout_ms
        await self.enter()
        if not self.has_entered and not self.is_new:
            self._claim = claims.of(self.number, self._timeout_ms / 1000, monotonic())
            await self._keep_for_login()
        return wire.welcome(self._hello, self._timeout_ms, self.number, self._password)

    async def enter(self) -> None:
        """Open or resume the session, if the client may have one."""
        self.check_logins()
        if self.has_entered or not self.logins.may_read:
            return
        if self.is_new:
            began, hashed = monotonic(), hashlib.sha256(self._password).digest()
            opening = OpenSession2(self.number, hashed, self._timeout_ms, self._ttl, self.connection)
            await self._service.apply(opening, self.logins.caller)
            self._renewed_at = began
        else:
            await self._service.apply(ResumeSession(self.number, self.connection), self.logins.caller)
        await self.keep_alive()
        if not self.is_current:
            raise RefusedError("another connection has taken its session")
        self.has_entered = True
        self.check_logins()  # the users may have changed meanwhile

    async def log_in(self, scheme: str, secret: bytes) -> bool:
        """Return False for a kind of login that does not exist."""
        if scheme == "digest" and len(secret) <= LOGIN_BYTES and not self.logins.is_full:
            if self._claim is not None:
                self._claim.checking()
            checking = asyncio.create_task(self._check_password(secret))
            try:
                while (await asyncio.wait((checking,), timeout=RENEW_EVERY))[1]:
                    await self._keep_for_login()
            finally:
                checking.cancel()
            checking.result()
        elif scheme not in ("ip", "x509"):  # the connection itself proves these
            return False
        await self.enter()
        await self._keep_for_login()
        if not self.has_entered:
            self.deny()
        return True

    async def _keep_for_login(self) -> None:
        """Renew the session, if it exists and the client may still log in. Raises RefusedError."""
        if self._claim is not None and not self.has_entered and not self._claim.holds(monotonic()):
            raise RefusedError(NO_LOGIN)
        if self.has_entered or not self.is_new:
            await self.keep_alive()

    async def _check_password(self, secret: bytes) -> None:
        name, _, password = secret.decode("utf-8", "replace").partition(":")
        compared, is_user = password_id(self._service.machine.users, name), False
        # The duration must not tell a stranger which users exist. Others need no hash for a login that only ACLs know.
        if compared or not self.has_entered:
            try:
                compared, is_user = (await self._service.users.caller_of_password(name, password)).login, True
            except CoordinationError as error:
                if error.message != LOGIN_FAILED.message:
                    raise
                if compared:
                    self._explain(f"its password for the user {name} is wrong")
        self.logins.add(name, secret, compared, is_user=is_user)

    def deny(self) -> None:
        """Note that a stranger has shown no valid login."""
        if self._claim is not None:
            self._claim.denied()

    async def keep_alive(self) -> None:
        """Call this before each reply. Raises ExpiredError."""
        while (began := monotonic()) > self._renewed_at + RENEW_EVERY:
            if not await self._patiently(lambda: self._service.renew(self.number)):
                raise ExpiredError
            self._renewed_at = max(self._renewed_at, began)

    async def sync(self) -> None:
        await self._patiently(self._service.catch_up)

    async def write(self, operations: Sequence[Operation]) -> Written:
        try:
            command = self._command(operations)
            written = await self._write(command)
            if written.error is Error.NO_AUTH:
                # This member may have chosen the identities by ACLs that it had not yet updated.
                again = self._command(operations)
                if again.identities != command.identities:
                    return await self._write(again)
        except TreeError as refused:
            self._explain("its write becomes too large when the scheme auth is replaced by its logins")
            return Written(self._service.machine.tree.zxid, error=refused.error)
        return written

    def _command(self, operations: Sequence[Operation]) -> Write2:
        identities, operations = self.logins.for_log(self._service.machine.tree, operations)
        return Write2(self.number, self.connection, round(wall() * 1000), identities, operations)

    async def _write(self, command: Write2) -> Written:
        if len(msgspec.msgpack.encode(command)) > WRITE_BYTES:  # invalid UTF-8 triples when it is decoded
            self._explain("its write is too large for an entry of the log")
            return Written(self._service.machine.tree.zxid, error=Error.BAD_ARGUMENTS)
        try:
            written = await self._service.apply(command, self.logins.caller)
        except CoordinationError as error:
            if error.message not in _ERRORS:
                raise
            return Written(self._service.machine.tree.zxid, error=_ERRORS[error.message])
        assert isinstance(written, Written)
        return written

    async def end(self) -> None:
        if self.has_entered and self.is_current:
            self._is_ending = True
            await self._service.apply_as_member(LeaseRevokeRequest(self.number))

    async def _patiently[T](self, ask: Callable[[], Awaitable[T]]) -> T:
        """Wait through an election, but leave the client enough of its timeout to find another member."""
        async with asyncio.timeout(self._timeout_ms / 3000):
            while True:
                try:
                    return await ask()
                except CoordinationError as error:
                    if error.code is not Code.UNAVAILABLE:
                        raise
                await asyncio.sleep(ASK_AGAIN)
