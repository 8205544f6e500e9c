"""`balancer cluster`: commands for the locks, keys, members and users of the cluster."""

from importlib import import_module
from typing import Final

import click

from balancer import lazy_imports
from balancer.cli.cluster.access import endpoints_option, group_access_options
from balancer.cli.cluster.guesses import HintingGroup

_COMMANDS: Final = {
    "dev": "balancer.cli.cluster.dev",
    "token": "balancer.cli.cluster.token",
    "status": "balancer.cli.cluster.status",
    "members": "balancer.cli.cluster.members",
    "locks": "balancer.cli.cluster.locks",
    "sessions": "balancer.cli.cluster.sessions",
    "confirm-move": "balancer.cli.cluster.confirm_move",
    "lock": "balancer.cli.cluster.lock",
    "elect": "balancer.cli.cluster.lock",
    "register": "balancer.cli.cluster.register",
    "kv": "balancer.cli.cluster.kv",
    "snapshot": "balancer.cli.cluster.snapshot",
    "credentials": "balancer.cli.cluster.credentials",
    "certificates": "balancer.cli.cluster.certificates",
    "user": "balancer.cli.cluster.users",
    "role": "balancer.cli.cluster.roles",
    "auth": "balancer.cli.cluster.auth",
}
"""For each command, the module that defines a click command of this name."""
_LONG_RUNNING: Final = ("dev", "lock", "elect", "register", "snapshot")


class _Commands(HintingGroup):
    """A group that imports the module of a command only when the command is used. Scripts run `kv` and `lock` often.
    These commands start faster without the code that reads configuration files.
    """

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the commands in the order of `_COMMANDS`."""
        return list(_COMMANDS)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] in _LONG_RUNNING:
            lazy_imports.finish()
        return super().resolve_command(ctx, args)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the command `cmd_name`, or None if there is no such command."""
        module = _COMMANDS.get(cmd_name)
        if module is None:
            return None
        command: click.Command = getattr(import_module(module), cmd_name.replace("-", "_"))
        return command


@click.group("cluster", cls=_Commands)
@endpoints_option
@group_access_options
def command(endpoints: str | None) -> None:
    """Use the locks, elections, keys, members and users of the cluster, which is embedded or an etcd.

    The addresses of the cluster come from --endpoints, else from $BALANCER_ENDPOINTS. The default is
    127.0.0.1:2379. Exit status, unless a command has others: 0 done, 1 refused, 2 the cluster was not reached, 3
    it is not known whether the change was made.
    """
