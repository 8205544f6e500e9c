"""`balancer token`: print the admin token of a local daemon, for the dashboard and for scripts."""

import click

from balancer.cli.admin_access import admin_option
from balancer.cli.running_daemon import daemon_at


@click.command("token")
@admin_option("url")
def command(url: str | None) -> None:
    """Print the admin token of a daemon on this machine, for the dashboard or for `curl --oauth2-bearer`.

    Run it as root, or as the account that started the daemon. Exit status: 0 done, 1 this account cannot get the token,
    2 no daemon reached.
    """
    with daemon_at(url, None) as daemon:
        click.echo(daemon.local_token())
