"""A second model of users and roles. The fuzz tests compare each accepted call of the gateway with it."""

import base64
from hashlib import scrypt
from typing import Any, NamedTuple

from balancer.cluster.store.users import Users
from tests.fuzz.findings import check
from tests.fuzz.gateway_messages import PERMISSION, Message

READS_OF_USERS = (
    *("AuthenticateRequest", "AuthStatusRequest"),  # the first log-in sets the key of the tokens: `World` does it
    *("AuthUserGetRequest", "AuthUserListRequest", "AuthRoleGetRequest", "AuthRoleListRequest"),
)

type Permissions = dict[tuple[bytes, bytes], int]  # what is permitted, by range


class Known(NamedTuple):
    """The roles of each user, and the permissions of each role."""

    enabled: bool
    users: dict[str, set[str]]
    roles: dict[str, Permissions]


def known(users: Users) -> Known:
    """The present users and roles."""
    permissions = {name: role.permissions for name in users.role_names() if (role := users.role(name)) is not None}
    return Known(
        users.enabled,
        {name: set(user.roles) for name in users.user_names() if (user := users.user(name)) is not None},
        {name: {(one.key, one.range_end): int(one.permType) for one in all_} for name, all_ in permissions.items()},
    )


def check_users(users: Users, call: str, asked: Message, told: Any, before: Known) -> None:
    """Check that an accepted call changed exactly what it should, or returned the present users and roles."""
    now, wanted = known(users), _after(call, asked, before)
    check(now == wanted, f"{call} made {now!r:.500}\nnot {wanted!r:.500}")
    name = asked.get("name", "")
    if call in ("AuthUserAddRequest", "AuthUserChangePasswordRequest", "AuthenticateRequest"):
        _check_password(users, call, asked)
    if call == "AuthStatusRequest":
        found = (told.get("enabled", False), told["authRevision"])
        check(found == (users.enabled, str(users.revision)), f"users are told as {told}")
    elif call == "AuthUserGetRequest":
        check(told.get("roles", []) == sorted(before.users[name]), f"the roles of {name} are told as {told}")
    elif call == "AuthUserListRequest":
        check(told.get("users", []) == sorted(before.users), f"all users are told as {told}")
    elif call == "AuthRoleListRequest":
        check(told.get("roles", []) == sorted(before.roles), f"all roles are told as {told}")
    elif call == "AuthRoleGetRequest":
        permitted = dict(map(_permission, told.get("perm", ())))
        check(permitted == before.roles[asked.get("role", "")], f"a role is told as {told}")


def _after(call: str, asked: Message, before: Known) -> Known:
    enabled = before.enabled
    users = {name: set(roles) for name, roles in before.users.items()}
    roles = {name: dict(permissions) for name, permissions in before.roles.items()}
    name, role = asked.get("name", ""), asked.get("role", "")
    if call in ("AuthEnableRequest", "AuthDisableRequest"):
        enabled = call == "AuthEnableRequest"
    elif call == "AuthUserAddRequest":
        users[name] = set()
    elif call == "AuthUserDeleteRequest":
        del users[name]
    elif call == "AuthUserGrantRoleRequest":
        users[asked.get("user", "")].add(role)
    elif call == "AuthUserRevokeRoleRequest":
        users[name].remove(role)
    elif call == "AuthRoleAddRequest":
        roles[name] = {}
    elif call == "AuthRoleDeleteRequest":
        del roles[role]
        users = {user: granted - {role} for user, granted in users.items()}
    elif call == "AuthRoleGrantPermissionRequest":
        given = asked["perm"]
        roles[name][given.get("key", b""), given.get("range_end", b"")] = given.get("permType", 0)
    elif call == "AuthRoleRevokePermissionRequest":
        del roles[role][asked.get("key", b""), asked.get("range_end", b"")]
    return Known(enabled, users, roles)


def _permission(told: dict[str, str]) -> tuple[tuple[bytes, bytes], int]:
    key, end = (base64.b64decode(told.get(name, "")) for name in ("key", "range_end"))
    return (key, end), PERMISSION["permType"].index(told.get("permType", "READ"))


def _check_password(users: Users, call: str, asked: Message) -> None:
    """Check that the state has a hash of the password, or nothing if the user has no password."""
    user, password = users.user(asked.get("name", "")), asked.get("password", "")
    assert user is not None
    without = user.no_password or (call == "AuthUserChangePasswordRequest" and not password)
    if call == "AuthUserAddRequest":
        check(user.no_password == asked.get("options", {}).get("no_password", False), "no_password")
    if without:
        check(not user.password and call != "AuthenticateRequest", "a password of a user that has none")
        return
    _, cost, salt, key = user.password.split(":")
    found = scrypt(password.encode(), salt=bytes.fromhex(salt), n=1 << int(cost), r=8, p=1, dklen=32)
    check(found.hex() == key, f"the password that {call} was given is another one")
