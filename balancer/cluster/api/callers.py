"""Finds the user that makes a request of any protocol, and checks whether this user may call the method.

A user authenticates with a token in the field `Authorization`, or with a client certificate. The common name of the
certificate is then the user name. If a request has both, the token is used.

While users are not enabled, the rights in a client certificate decide (see `program_rights`). A revoked certificate is
always refused.

This module logs refused calls. It also logs each change of users, roles and members, together with its author. It never
logs passwords and tokens.
"""

import enum
from typing import Final
from urllib.parse import unquote

from balancer.clock import monotonic
from balancer.cluster.api.program_rights import is_admin, not_admin
from balancer.cluster.api.user_calls import UserCalls
from balancer.cluster.store.command import ANYONE, Caller, Credential
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.refusals import (
    ADMIN_NEEDED,
    CREDENTIAL_NEEDED,
    INVALID_TOKEN,
    LOGIN_FAILED,
    PERMISSION_DENIED,
    REGISTER_NEEDED,
    REMOTE_ANONYMOUS,
    REVOKED,
    USER_EMPTY,
)
from balancer.cluster.store.users import NAME_MAX, OWN_USER
from balancer.credentials.rights import NamedCredential, Right
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.api.http_message import Request

log = get_logger()

QUIET: Final = 60.0
"""The same refusal is logged only once in this many seconds, so that strangers cannot fill the log.

A refusal is the same if client address, method, reason and user are the same.
"""
QUIET_MAX: Final = 256
"""At most this many refusals are logged within QUIET seconds."""
NAMES_MAX: Final = 8
"""If refusals differ only in their user, at most this many of them are logged within QUIET seconds.

If a client tries to guess passwords, the log then shows several of the attacked users.
"""

REFUSED_WITHIN: Final = 10.0
"""A client without a valid user must send its first request on a stream within this many seconds.

Such a client is refused in any case. The limit prevents strangers from holding connections open.
"""

REFUSALS: Final = frozenset(
    refusal.message
    for refusal in (
        ADMIN_NEEDED,
        CREDENTIAL_NEEDED,
        INVALID_TOKEN,
        LOGIN_FAILED,
        PERMISSION_DENIED,
        REGISTER_NEEDED,
        REMOTE_ANONYMOUS,
        REVOKED,
        USER_EMPTY,
    )
)
"""The messages of errors about the identity or the rights of a caller.

The messages are compared, and not the codes, because locks and elections report these errors with other codes.
"""

_SUBJECTS: Final = ("name", "user", "role", "ID", "targetID", "peerURLs")  # the fields that the log may show


class Access(enum.Enum):
    """The callers that may call a method."""

    ANYONE = enum.auto()
    USERS = enum.auto()
    ROOT = enum.auto()  # users with the role `root`; without users, the right `admin`, or no certificate
    ADMIN = enum.auto()  # users with the role `root`; without users, the right `admin`


_OF_ROOT: Final = (Access.ROOT, Access.ADMIN)


class Callers:
    """Finds the caller of each request.

    If `own` is true, all requests come from the balancer itself, and need no authentication.
    """

    def __init__(self, users: UserCalls, *, own: bool = False) -> None:
        self._users = users
        self._own = own
        # For each client, method and reason: the end of the quiet time, and the users that were logged.
        self._logged: dict[tuple[str, str, str], tuple[float, set[str]]] = {}

    async def of(self, request: Request, access: Access = Access.USERS) -> Caller:
        """Return the caller of `request`. `access` says which callers may call the requested method.

        Raises CoordinationError if the request has a token or a certificate that is not valid.
        """
        if self._own:
            return Caller(OWN_USER, credential=Credential.OWN_CONNECTION)
        if access in _OF_ROOT:
            # For some calls that need `root`, the state machine does not check the caller. This member checks the
            # caller instead, so it must know whether the cluster has users.
            await self._users.learn_of_users()
        certificate = request.client.credential
        if self._users.is_revoked(certificate):
            raise REVOKED.error()
        token = _token_of(request)
        is_admin_token = self._users.admin_token.matches(token or "")
        if not self._users.enabled:
            if is_admin_token:
                return Caller(credential=Credential.ADMIN_TOKEN)
            if certificate is not None:
                return Caller(credential=_kind_of(certificate))
            if access is not Access.ANYONE and not self._users.admits_anonymous(request.client.address):
                raise REMOTE_ANONYMOUS.error()
            return ANYONE
        if access is Access.ANYONE:
            return ANYONE
        if token is not None and not is_admin_token:
            return await self._users.caller_of_token(token)
        return await self._users.caller_of_certificate(request.client.common_name)

    async def check(self, caller: Caller, access: Access) -> None:
        needs_admin = access is Access.ADMIN or (access is Access.ROOT and caller.credential is not None)
        if needs_admin and not self._users.enabled and not is_admin(caller):
            raise not_admin(caller)
        if access in _OF_ROOT:
            await self._users.check_root(caller)
        elif access is Access.USERS:
            self._users.check_known(caller)

    def refused(self, request: Request, error: CoordinationError, user: str = "") -> None:
        """Log a refused call, but only if the error is about the caller's identity or rights."""
        if error.message not in REFUSALS:
            return
        # The same path can be percent-encoded in many ways. Decode it, so that all these forms count as one refusal.
        method, client = unquote(request.path), request.client.address
        user = _shown((user or request.client.common_name)[:NAME_MAX])
        if self._is_news((client, method, error.message), user):
            # An expired token is normal: most clients then log in again.
            write = log.info if error.message == INVALID_TOKEN.message else log.warning
            write(events.CLUSTER_REQUEST_REFUSED, method=method, user=user, client=client, reason=error.message)

    def administered(self, request: Request, caller: Caller, asked: object) -> None:
        named = {name: getattr(asked, name, None) for name in _SUBJECTS}
        subject = ", ".join(f"{name} {value}" for name, value in named.items() if value)
        log.info(
            events.CLUSTER_ADMINISTERED,
            method=request.path,
            user=_shown(caller.user or request.client.common_name),
            client=request.client.address,
            subject=_shown(subject),
        )

    def _is_news(self, problem: tuple[str, str, str], user: str) -> bool:
        now = monotonic()
        until, users = self._logged.get(problem, (0.0, set()))
        if until > now:
            if user in users or len(users) >= NAMES_MAX:
                return False
            users.add(user)
            return True
        if len(self._logged) >= QUIET_MAX:
            self._logged = {each: entry for each, entry in self._logged.items() if entry[0] > now}
        if len(self._logged) >= QUIET_MAX:
            return False
        self._logged[problem] = now + QUIET, {user}
        return True


def _kind_of(certificate: NamedCredential) -> Credential:
    if certificate.may(Right.ADMIN):
        return Credential.ADMIN_CERTIFICATE
    return Credential.REGISTRAR if certificate.may(Right.REGISTER) else Credential.CERTIFICATE


def _token_of(request: Request) -> str | None:
    token = request.headers.get("authorization")
    if token is not None and token[:7].lower() == "bearer ":
        return token[7:].strip()
    return token


def _shown(text: str) -> str:
    """Return a text for the log that cannot control the terminal of an operator."""
    return text if text.isprintable() else ascii(text)
