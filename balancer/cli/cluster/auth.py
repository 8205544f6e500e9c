"""`balancer cluster auth`: show and change whether each call to the cluster needs a user."""

from contextlib import suppress

import click

from balancer.cli.cluster.access import credentials_of
from balancer.cli.cluster.client import with_admin_client
from balancer.client.coordination import Coordination
from balancer.client.errors import RefusedError, UnsupportedError
from balancer.client.login import WITHOUT_USER
from balancer.client.users import ROOT
from balancer.cluster.store.errors import Code


@click.group("auth")
def auth() -> None:
    """Show and change whether each call needs a user."""


@auth.command("enable")
@with_admin_client
async def enable(client: Coordination) -> None:
    """Enable users. Each call then needs a user. Before this, give a user to each program that uses the cluster.

    With --user root --password-file FILE, the user root gets the password in FILE. If there is no user root, it is
    created. So you cannot lock yourself out.
    """
    user, password = credentials_of(click.get_current_context())
    if user and not password:
        raise click.UsageError("the file of --password-file has no password: it is empty")
    # An etcd before 3.5 does not report whether users are enabled. If users are already enabled, the steps below change
    # nothing.
    with suppress(UnsupportedError):
        if await _enabled(client):
            click.echo("each call already needs a user")
            return
    users = await client.users()
    if user == ROOT:
        if ROOT in users:
            await client.set_password(ROOT, password)
        else:
            await client.add_user(ROOT, password)
            users = (*users, ROOT)
    if ROOT not in users:
        raise click.ClickException(
            "there is no user root, and only root could change users afterwards. Write its password into a file, "
            "then:\nbalancer cluster --user root --password-file FILE auth enable"
        )
    if ROOT not in await client.roles_of(ROOT):
        await client.grant_role(ROOT, ROOT)
    await client.enable_auth()
    click.echo("each call needs a user now: --user NAME --password-file FILE")


@auth.command("disable")
@with_admin_client
async def disable(client: Coordination) -> None:
    """Disable users. Every program that reaches the cluster can then change it. Users and roles are kept."""
    await client.disable_auth()
    click.echo("no call needs a user now")


@auth.command("status")
@with_admin_client
async def status(client: Coordination) -> None:
    """Print `enabled` if each call needs a user, else `disabled`."""
    click.echo("enabled" if await _enabled(client) else "disabled")


async def _enabled(client: Coordination) -> bool:
    """Whether each call needs a user. Raises UnsupportedError for an etcd before 3.5, which does not report this."""
    try:
        return (await client.auth_status()).enabled
    except RefusedError as error:
        # The cluster refuses calls for these reasons only if users are enabled.
        if error.message == WITHOUT_USER or error.code is Code.PERMISSION_DENIED:
            return True
        raise
