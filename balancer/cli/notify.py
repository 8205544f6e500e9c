"""`balancer notify test`: let a running daemon post a test message to its webhook."""

import json

import click

from balancer.cli.running_daemon import RunningDaemon, with_daemon

_TIMEOUT = 20.0  # seconds; the daemon waits up to 10 s for the webhook


@click.group("notify")
def command() -> None:
    """Test the messages about problems, which `notify` in the configuration switches on."""


@command.command("test")
@with_daemon
def send_test(daemon: RunningDaemon) -> None:
    """Post a test message. The daemon sends it, with its own URL, proxy and network.

    Exit status: 0 the webhook has accepted it, 1 it has not, will not show it, or `notify` is off, 2 no daemon reached.
    """
    daemon.stay()  # another balancer's success would hide that this one does not reach the webhook
    answer = daemon.ask("/api/v1/notify/test", "POST", {}, timeout=_TIMEOUT)
    click.echo("the webhook has accepted the test message")
    if json.loads(answer.body).get("format") == "teams":
        click.echo("Teams posts it afterwards. If it does not appear, the run history of the workflow has the reason.")
