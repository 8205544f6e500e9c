"""The calls of etcd's auth service at one member: log-ins, users, roles, and switching users on and off.

Changes enter the log, and the state machine checks whether their caller may make them. Reads are linearizable.

The first log-in needs a majority, because it creates the key that signs tokens. Later log-ins need no entry in the log
and no majority. So operators can log in to a cluster without a majority, and find out what is wrong.
"""

import asyncio
import secrets
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol

import msgspec

from balancer.cluster.api.admin_token import AdminToken
from balancer.cluster.api.passwords import Passwords
from balancer.cluster.api.revoked import RevokedCertificates
from balancer.cluster.api.tokens import Tokens, is_ahead
from balancer.cluster.store import requests_of_users as requests
from balancer.cluster.store import responses_of_users as responses
from balancer.cluster.store.command import ANYONE, Caller, Request
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.refusals import (
    INVALID_TOKEN,
    LOGIN_FAILED,
    PERMISSION_DENIED,
    ROLE_NOT_FOUND,
    USER_EMPTY,
    USER_NOT_FOUND,
    USERS_NOT_ENABLED,
)
from balancer.cluster.store.responses import ResponseHeader
from balancer.cluster.store.state_machine import StateMachine
from balancer.cluster.store.users import MEMBER_USER, ROOT, User
from balancer.config.model.tokens import is_loopback
from balancer.credentials.rights import NamedCredential

MAJORITY_WAIT: Final = 0.5  # seconds; a log-in without a majority must end before the timeout of its client


class Member(Protocol):
    """The part of the coordination service that these calls use."""

    @property
    def machine(self) -> StateMachine: ...

    async def apply(self, request: Request, caller: Caller = ANYONE) -> msgspec.Struct: ...

    async def catch_up(self) -> None: ...

    def header(self, revision: int) -> ResponseHeader: ...


class UserCalls:
    """The calls at `member`. Tests may replace `passwords` with an object that computes hashes faster."""

    def __init__(self, member: Member) -> None:
        self.passwords = Passwords()
        self.tokens = Tokens()
        self.admin_token = AdminToken()
        self.revoked = RevokedCertificates()
        self.anonymous_only_on_loopback = False
        self._member = member

    # ---- callers

    @property
    def enabled(self) -> bool:
        """Whether calls need a user, as far as this member knows."""
        return self._member.machine.users.enabled

    def is_revoked(self, credential: NamedCredential | None) -> bool:
        return credential is not None and self.revoked.has(credential, self._member.machine.space)

    async def learn_of_users(self) -> None:
        """Catch up with the log if users seem to be disabled.

        They may have been enabled in an entry that this member lacks.
        """
        if not self.enabled:
            await self._member.catch_up()

    async def caller_of_token(self, token: str) -> Caller:
        """Return the user to which a token belongs. Raise CoordinationError if the token is not valid."""
        caller = self.tokens.caller(token, self._member.machine.users)
        if caller is None and is_ahead(token, self._member.machine.applied_index):
            await self._member.catch_up()
            caller = self.tokens.caller(token, self._member.machine.users)
        if caller is None:
            raise INVALID_TOKEN.error()
        return caller

    async def caller_of_certificate(self, common_name: str) -> Caller:
        """Return the user with the common name of a verified client certificate, or ANYONE if the name is empty."""
        if not common_name:
            return ANYONE
        if self._member.machine.users.user(common_name) is None:
            await self._member.catch_up()
            if self._member.machine.users.user(common_name) is None:
                raise PERMISSION_DENIED.error()
        return Caller(common_name)

    async def caller_of_password(self, name: str, password: str) -> Caller:
        """Return the user for a connection that logs in without a token. Raise CoordinationError if that fails."""
        return Caller(name, login=(await self._proven(name, password)).login)

    def admits_anonymous(self, address: str) -> bool:
        """Whether a client at this IP address may go on without a credential. If users are enabled, they decide."""
        return not self.anonymous_only_on_loopback or self.enabled or is_loopback(address)

    def check_known(self, caller: Caller) -> None:
        """Raise CoordinationError if calls need a user and the caller has none."""
        if self.enabled and not caller.user:
            raise USER_EMPTY.error()

    async def check_root(self, caller: Caller) -> None:
        """Raise CoordinationError if calls need a user and the caller does not have the role `root`."""
        if self.enabled:
            self.check_known(caller)
            await self._member.catch_up()
            self._member.machine.check_caller(caller, None)

    # ---- log-ins

    async def authenticate(
        self, request: requests.AuthenticateRequest, caller: Caller
    ) -> responses.AuthenticateResponse:
        if not self.enabled:
            with suppress(CoordinationError):  # without a majority, use the present state
                await self._member.catch_up()
            if not self.enabled:
                return self._admin_login(request)
        user = await self._proven(request.name, request.password)
        if not self._member.machine.users.token_key:
            await self._member.apply(requests.SetTokenKey(secrets.token_bytes(32)), Caller(MEMBER_USER))
        machine = self._member.machine
        if not machine.users.token_key:  # users were disabled in the meantime
            raise USERS_NOT_ENABLED.error()
        token = self.tokens.issue(machine.users, user, machine.applied_index)
        return responses.AuthenticateResponse(self._header(), token)

    def _admin_login(self, request: requests.AuthenticateRequest) -> responses.AuthenticateResponse:
        """Without users, the admin token is the password of `root`. So each client of etcd can present it."""
        if request.name != ROOT or not self.admin_token.matches(request.password):
            raise USERS_NOT_ENABLED.error()
        return responses.AuthenticateResponse(self._header(), request.password)

    async def _proven(self, name: str, password: str) -> User:
        """Return the user if the password is right. Raise CoordinationError if it is wrong.

        This member may not know yet that the password has changed, or that the user was deleted. So it catches up, and
        checks again if the user has changed. Without a majority, the password that the member knows is accepted.
        """
        before = self._member.machine.users.user(name)
        matches = await self._matches(name, before, password)
        if matches:
            with suppress(CoordinationError, TimeoutError):
                async with asyncio.timeout(MAJORITY_WAIT):
                    await self._member.catch_up()
        else:
            await self._member.catch_up()
        user = self._member.machine.users.user(name)
        if user != before:
            matches = await self._matches(name, user, password)
        if user is None or not matches:
            raise LOGIN_FAILED.error()
        return user

    async def _matches(self, name: str, user: User | None, password: str) -> bool:
        return await self.passwords.matches(password, "" if user is None else user.password, name)

    # ---- changes

    async def add_user(self, request: requests.AuthUserAddRequest, caller: Caller) -> responses.AuthChangeResponse:
        """Add a user. The command in the log contains a hash of the password."""
        no_password = request.options is not None and request.options.no_password
        hashed = "" if no_password else await self.passwords.hash(request.password)
        return await self.change(requests.AddUser(request.name, hashed, no_password), caller)

    async def set_password(
        self, request: requests.AuthUserChangePasswordRequest, caller: Caller
    ) -> responses.AuthChangeResponse:
        """Change the password of a user. With an empty password, the user cannot log in, as in etcd."""
        hashed = await self.passwords.hash(request.password) if request.password else ""
        return await self.change(requests.SetPassword(request.name, hashed), caller)

    async def change(self, request: requests.UserChange, caller: Caller) -> responses.AuthChangeResponse:
        answer = await self._member.apply(request, caller)
        assert isinstance(answer, responses.AuthChangeResponse)
        return responses.AuthChangeResponse(self._member.header(answer.header.revision))

    # ---- reads

    async def status(self, request: requests.AuthStatusRequest, caller: Caller) -> responses.AuthStatusResponse:
        await self._look(caller)
        users = self._member.machine.users
        return responses.AuthStatusResponse(self._header(), users.enabled, users.revision)

    async def get_user(self, request: requests.AuthUserGetRequest, caller: Caller) -> responses.AuthUserGetResponse:
        await self._look(caller, lambda _: caller.user == request.name)
        user = self._member.machine.users.user(request.name)
        if user is None:
            raise USER_NOT_FOUND.error()
        return responses.AuthUserGetResponse(self._header(), user.roles)

    async def list_users(self, request: requests.AuthUserListRequest, caller: Caller) -> responses.AuthUserListResponse:
        await self._look(caller)
        return responses.AuthUserListResponse(self._header(), self._member.machine.users.user_names())

    async def get_role(self, request: requests.AuthRoleGetRequest, caller: Caller) -> responses.AuthRoleGetResponse:
        await self._look(caller, lambda user: user is not None and request.role in user.roles)
        role = self._member.machine.users.role(request.role)
        if role is None:
            raise ROLE_NOT_FOUND.error()
        return responses.AuthRoleGetResponse(self._header(), role.permissions)

    async def list_roles(self, request: requests.AuthRoleListRequest, caller: Caller) -> responses.AuthRoleListResponse:
        await self._look(caller)
        return responses.AuthRoleListResponse(self._header(), self._member.machine.users.role_names())

    async def _look(self, caller: Caller, is_own: Callable[[User | None], bool] = lambda _: False) -> None:
        """Catch up, and check that the caller may read information about users and roles.

        Users without the role `root` may read only their own information. `is_own` gets the user of the caller, and
        returns whether the caller asks about itself.
        """
        await self._member.catch_up()
        machine = self._member.machine
        known = caller.user and machine.users.is_logged_in(caller.user, caller.login)
        if not known or not is_own(machine.users.user(caller.user)):
            machine.check_caller(caller, None)

    def _header(self) -> ResponseHeader:
        return self._member.header(self._member.machine.revision)
