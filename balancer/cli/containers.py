"""`balancer containers`: show the containers of a running daemon, and the routes from their labels."""

import sys

import click
from rich.markup import escape
from rich.table import Table

from balancer.admin.containers import ContainerList
from balancer.cli.running_daemon import RefusedError, RunningDaemon, with_daemon_to_read
from balancer.cli.terminal import print_table, printable, table_console

_NONE = "no containers found: they need the label traefik.enable=true, unless `expose_all` is set in `containers`"


@click.command("containers")
@click.option("--json", "as_json", is_flag=True, help="Print the daemon's answer as JSON.")
@with_daemon_to_read
def command(daemon: RunningDaemon, as_json: bool) -> None:
    """Show the routers that a running daemon has created from the labels of containers, in the order in which they are
    tried. The state of each container and all problems are shown, too.

    Exit status: 0 shown, 1 refused, 2 no daemon reached.
    """
    answer = daemon.ask("/api/v1/containers")
    if as_json:
        sys.stdout.write(answer.body.decode())
        return
    known = daemon.decoded(answer, ContainerList)
    if not known.api:
        raise RefusedError("the configuration of this daemon has no `containers`")
    console = table_console()
    console.print(f"containers behind {escape(known.api)}", highlight=False)
    for problem in [f"the API does not answer: {known.problem}"] * bool(known.problem) + known.problems:
        console.print(f"[red]problem[/] {escape(printable(problem))}", highlight=False, soft_wrap=True)
    if not known.containers and not known.routers:
        if not known.problem:
            console.print(_NONE, highlight=False, soft_wrap=True)
        return
    routers = Table("router", "rule", "priority", "listeners", "pool", box=None)
    for one in known.routers:
        cells = one.name, one.rule, str(one.priority), ", ".join(one.listeners), one.pool or "(redirects)"
        routers.add_row(*(escape(printable(cell)) for cell in cells))
    containers = Table("container", "state", box=None)
    for container in known.containers:
        containers.add_row(escape(printable(container.name)), container.state)
    for table in (routers, containers):
        console.print()
        print_table(console, table)
