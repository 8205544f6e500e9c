"""`balancer cluster user`: show and change the users of the cluster."""

import shlex
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click

from balancer.cli.cluster.access import password_in, require_privacy
from balancer.cli.cluster.client import shown, with_admin_client
from balancer.client.coordination import Coordination
from balancer.client.users import ROOT
from balancer.credentials.token_prefix import NO_PASSWORD, has_cluster_token

_STANDARD_INPUT: Final = "-"


def _new_password_option[F: Callable[..., Any]](function: F) -> F:
    """Add --new-password-file. The argument `password` is None if the user gives --no-password.

    No option takes the password itself, because other users of the machine can read command lines.
    """
    return click.option(
        "--new-password-file",
        "password",
        metavar="FILE",
        callback=_read_password,
        help="File with the new password, or - for standard input. [default: ask at the terminal]",
    )(function)


def _read_password(context: click.Context, parameter: click.Parameter, path: str | None) -> str | None:
    # Ask for the password here, before the event loop runs. While the event loop runs, Ctrl-C would not interrupt the
    # prompt.
    if context.resilient_parsing:
        return None
    if context.params.get("no_password"):
        if path is not None:
            raise click.UsageError("--new-password-file and --no-password exclude each other: give only one of them")
        return None
    if path is not None:
        password = sys.stdin.read().strip() if path == _STANDARD_INPUT else password_in(path)
    elif sys.stdin.isatty():
        password = click.prompt(f"New password of {context.params['name']}", hide_input=True, confirmation_prompt=True)
    else:
        raise click.UsageError(
            "there is no terminal to ask for the new password: use --new-password-file FILE, or - for standard input"
        )
    if not password:
        raise click.UsageError(f"{_password_source(path)} has no password: it is empty")
    if has_cluster_token(password):
        raise click.UsageError(f"{_password_source(path)}: {NO_PASSWORD}")
    if password != password.strip():
        raise click.UsageError(
            "a password cannot begin or end with a space, because --password-file ignores spaces at both ends"
        )
    return password


def _password_source(path: str | None) -> str:
    return "standard input" if path == _STANDARD_INPUT else "the terminal" if path is None else str(Path(path))


@click.group("user")
def user() -> None:
    """Show and change users. Passwords come from a file or the terminal.

    A user may use the keys that its roles allow (see `balancer cluster role`). Users have no effect before `balancer
    cluster auth enable`.
    """


@user.command("add")
@click.argument("name")
@click.option(
    "--no-password",
    is_flag=True,
    is_eager=True,
    help="The user has no password. It proves its name with a client certificate that has this common name.",
)
@_new_password_option
@with_admin_client
async def add(client: Coordination, name: str, no_password: bool, password: str | None) -> None:
    """Add the user NAME. It has no roles yet."""
    if password is not None:
        require_privacy(click.get_current_context())
    await client.add_user(name, password)
    click.echo(f"user {name} was added")
    then = f"grant-role {shlex.quote(name)} " + (ROOT if name == ROOT else "ROLE")
    click.echo(f"it has no permissions until it has a role: balancer cluster user {then}")


@user.command("delete")
@click.argument("name")
@with_admin_client
async def delete(client: Coordination, name: str) -> None:
    """Delete the user NAME. Programs that are logged in as this user lose their access at once."""
    await client.delete_user(name)
    click.echo(f"user {name} was deleted")


@user.command("get")
@click.argument("name")
@with_admin_client
async def get(client: Coordination, name: str) -> None:
    """Print the roles of the user NAME, one per line."""
    for role in await client.roles_of(name):
        click.echo(shown(role.encode()))


@user.command("list")
@with_admin_client
async def show_all(client: Coordination) -> None:
    """Print the names of all users, one per line."""
    for name in await client.users():
        click.echo(shown(name.encode()))


@user.command("passwd")
@click.argument("name")
@_new_password_option
@with_admin_client
async def passwd(client: Coordination, name: str, password: str) -> None:
    """Change the password of the user NAME. Programs that use it must authenticate again."""
    require_privacy(click.get_current_context())
    await client.set_password(name, password)
    click.echo(f"the password of user {name} was changed")


@user.command("grant-role")
@click.argument("name")
@click.argument("role")
@with_admin_client
async def grant_role(client: Coordination, name: str, role: str) -> None:
    """Give ROLE to the user NAME."""
    await client.grant_role(name, role)
    click.echo(f"user {name} has the role {role} now")


@user.command("revoke-role")
@click.argument("name")
@click.argument("role")
@with_admin_client
async def revoke_role(client: Coordination, name: str, role: str) -> None:
    """Take ROLE from the user NAME."""
    await client.revoke_role(name, role)
    click.echo(f"user {name} does not have the role {role} any more")
