"""`balancer cluster role`: show and change the roles of the cluster, and the keys that each role allows."""

import os
import shlex
from collections.abc import Callable
from typing import Any, Final

import click

from balancer.cli.cluster.client import shown, with_admin_client
from balancer.client.coordination import Coordination
from balancer.client.kv import prefix_range
from balancer.client.users import Permission, PermissionType

_NO_END: Final = b"\0"


@click.group("role")
def role() -> None:
    """Show and change roles. A role has permissions: the keys that its users may read, write, or both.

    The role root always exists, and allows everything.
    """


@role.command("add")
@click.argument("role_name", metavar="ROLE")
@with_admin_client
async def add(client: Coordination, role_name: str) -> None:
    """Add ROLE. It allows nothing yet."""
    await client.add_role(role_name)
    click.echo(f"role {role_name} was added")
    command = f"balancer cluster role grant-permission {shlex.quote(role_name)} readwrite --prefix KEY"
    click.echo(f"to allow it some keys: {command}")


@role.command("delete")
@click.argument("role_name", metavar="ROLE")
@with_admin_client
async def delete(client: Coordination, role_name: str) -> None:
    """Delete ROLE, and take it from all users."""
    await client.delete_role(role_name)
    click.echo(f"role {role_name} was deleted")


@role.command("get")
@click.argument("role_name", metavar="ROLE")
@with_admin_client
async def get(client: Coordination, role_name: str) -> None:
    """Print the permissions of ROLE, one per line."""
    for permission in await client.permissions_of(role_name):
        click.echo(f"{permission.type.value:<9}  {keys_of(permission.key, permission.range_end)}")


@role.command("list")
@with_admin_client
async def show_all(client: Coordination) -> None:
    """Print the names of all roles, one per line."""
    for name in await client.roles():
        click.echo(shown(name.encode()))


def _range_arguments[F: Callable[..., Any]](function: F) -> F:
    for decorate in (
        click.option("--from-key", is_flag=True, help="All keys from KEY on."),
        click.option("--prefix", is_flag=True, help="All keys that begin with KEY."),
        click.argument("end", required=False),
        click.argument("key"),
    ):
        function = decorate(function)
    return function


@role.command("grant-permission")
@click.argument("role_name", metavar="ROLE")
@click.argument(
    "kind", metavar="read|write|readwrite", type=click.Choice(["read", "write", "readwrite"], case_sensitive=False)
)
@_range_arguments
@with_admin_client
async def grant_permission(
    client: Coordination, role_name: str, kind: str, key: str, end: str | None, prefix: bool, from_key: bool
) -> None:
    """Allow the users of ROLE to read or write KEY, or to do both.

    With END, the permission is for all keys from KEY up to END, without END itself.
    """
    first, last = _range_of(key, end, prefix=prefix, from_key=from_key)
    await client.grant_permission(role_name, Permission(PermissionType(kind.upper()), first, last))
    click.echo(f"role {role_name} may {_VERBS[kind.lower()]} {keys_of(first, last)}")


@role.command("revoke-permission")
@click.argument("role_name", metavar="ROLE")
@_range_arguments
@with_admin_client
async def revoke_permission(
    client: Coordination, role_name: str, key: str, end: str | None, prefix: bool, from_key: bool
) -> None:
    """Take the permission for KEY from ROLE. Write the keys as they were granted."""
    first, last = _range_of(key, end, prefix=prefix, from_key=from_key)
    await client.revoke_permission(role_name, first, last)
    click.echo(f"role {role_name} has no permission for {keys_of(first, last)} any more")


_VERBS: Final = {"read": "read", "write": "write", "readwrite": "read and write"}


def _range_of(key: str, end: str | None, *, prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    """Return the first key of a permission, and the end of its range as in etcd. Raises click.UsageError."""
    if (end is not None) + prefix + from_key > 1:
        raise click.UsageError("END, --prefix and --from-key exclude each other: give only one of them")
    first = os.fsencode(key)
    if prefix:
        return prefix_range(first)
    if from_key:
        return first or b"\0", _NO_END
    if not first:
        raise click.UsageError("KEY is empty; for all keys, write --prefix ''")
    last = b"" if end is None else os.fsencode(end)
    if end is not None and last <= first:
        raise click.UsageError(f"END must be greater than KEY: there are no keys from {key!r} up to {end!r}")
    return first, last


def keys_of(key: bytes, range_end: bytes) -> str:
    first = shown(key)
    if not range_end:
        return f"the key {first}"
    if range_end == _NO_END:
        return "all keys" if key in (b"", b"\0") else f"the keys from {first} on"
    if prefix_range(key) == (key, range_end):
        return f"the keys that begin with {first}"
    return f"the keys from {first} up to {shown(range_end)}, without {shown(range_end)}"
