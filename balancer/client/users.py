"""The users of a cluster: their roles, the permissions of each role, and whether calls need a user.

Paths and messages are those of etcd. At first, no call needs a user. After `enable_auth`, only users with the role
`root` may make the calls of this module. Other users may ask only for their own roles, and for the permissions of these
roles.
"""

import enum

import msgspec

from balancer.client.calls import Calls, Done
from balancer.client.errors import RefusedError, UnsupportedError
from balancer.client.kv import Text, to_bytes
from balancer.cluster.store.errors import Code
from balancer.cluster.store.responses import ResponseHeader

ROOT = "root"
"""The user with this name must exist before `enable_auth`. The role with this name allows everything."""


class PermissionType(enum.Enum):
    """What a permission allows. Its values are the names that etcd uses."""

    READ = "READ"
    WRITE = "WRITE"
    READWRITE = "READWRITE"


class Permission(msgspec.Struct, frozen=True):
    r"""Allows a role to use the keys from `key` up to, but not including, `range_end`.

    An empty `range_end` means one key, and b"\\0" means all keys from `key` on.
    """

    type: PermissionType = msgspec.field(default=PermissionType.READ, name="permType")
    key: bytes = b""
    range_end: bytes = b""


class AuthStatus(msgspec.Struct, frozen=True):
    """Whether calls need a user. `revision` grows with each change of users and roles."""

    header: ResponseHeader = ResponseHeader()
    enabled: bool = False
    revision: int = msgspec.field(default=0, name="authRevision")


class _Names(msgspec.Struct, frozen=True):
    users: tuple[str, ...] = ()
    roles: tuple[str, ...] = ()


class _Role(msgspec.Struct, frozen=True):
    perm: tuple[Permission, ...] = ()


class _User(msgspec.Struct, frozen=True):
    name: str = ""


class _RoleName(msgspec.Struct, frozen=True):
    role: str = ""


class Users:
    """Calls about users and roles. They raise RefusedError, NotReachedError and UnsupportedError.

    Changes also raise OutcomeUnknownError.
    """

    _calls: Calls

    async def users(self) -> tuple[str, ...]:
        """Return the names of all users."""
        return (await self._look("user/list", None, _Names)).users

    async def roles_of(self, user: str) -> tuple[str, ...]:
        """Return the roles of a user."""
        return (await self._look("user/get", _User(user), _Names)).roles

    async def add_user(self, name: str, password: str | None) -> None:
        """Add a user without roles. A user without a password (None) can only prove its name with a certificate."""
        if password is None:
            await self._change("user/add", name=name, options={"no_password": True})
        else:
            await self._change("user/add", name=name, password=password)

    async def delete_user(self, name: str) -> None:
        """Delete a user. Its tokens become invalid at once."""
        await self._change("user/delete", name=name)

    async def set_password(self, user: str, password: str) -> None:
        """Change the password of a user. The tokens of this user become invalid at once."""
        await self._change("user/changepw", name=user, password=password)

    async def grant_role(self, user: str, role: str) -> None:
        """Give a role to a user."""
        await self._change("user/grant", user=user, role=role)

    async def revoke_role(self, user: str, role: str) -> None:
        """Take a role from a user."""
        await self._change("user/revoke", name=user, role=role)

    async def roles(self) -> tuple[str, ...]:
        """Return the names of all roles."""
        return (await self._look("role/list", None, _Names)).roles

    async def permissions_of(self, role: str) -> tuple[Permission, ...]:
        """Return the permissions of a role."""
        return (await self._look("role/get", _RoleName(role), _Role)).perm

    async def add_role(self, name: str) -> None:
        """Add a role without permissions."""
        await self._change("role/add", name=name)

    async def delete_role(self, name: str) -> None:
        """Delete a role, and take it from all users."""
        await self._change("role/delete", role=name)

    async def grant_permission(self, role: str, permission: Permission) -> None:
        """Give a permission to a role. If the role already has a permission for the same keys, that one is replaced."""
        await self._change("role/grant", name=role, perm=permission)

    async def revoke_permission(self, role: str, key: Text, range_end: Text = b"") -> None:
        """Take a permission from a role. `key` and `range_end` must match the permission exactly."""
        await self._change("role/revoke", role=role, key=to_bytes(key), range_end=to_bytes(range_end))

    async def auth_status(self) -> AuthStatus:
        """Return whether calls need a user. An etcd before 3.5 does not support this."""
        return await self._look("status", None, AuthStatus)

    async def enable_auth(self) -> None:
        """From now on, each call needs a user. The user `root` must exist and have the role `root`."""
        await self._change("enable")

    async def disable_auth(self) -> None:
        """From now on, no call needs a user. Users and roles are kept."""
        await self._change("disable")

    async def _look[T](self, path: str, request: msgspec.Struct | None, answer: type[T]) -> T:
        try:
            return await self._calls.read(f"/v3/auth/{path}", request, answer)
        except RefusedError as error:
            if error.code is Code.UNIMPLEMENTED:
                raise UnsupportedError(f"the server does not support this call ({path}): {error.message}") from None
            raise

    async def _change(self, path: str, **body: object) -> None:
        await self._calls.administer(f"/v3/auth/{path}", body, Done)
