"""The token of a daemon under test, as `balancer token` finds it."""

from contextlib import closing

from balancer.cli.local_daemons import LocalDaemons
from balancer.cli.local_tokens import LocalTokens
from balancer.transport.api.blocking_client import Connection

_PATIENCE = 60.0


def generated_token(admin_url: str) -> str | None:
    """Return None if the file names a token, or if the release generates none."""
    local = LocalTokens(LocalDaemons.of_this_account())
    with closing(Connection(admin_url, _PATIENCE)) as connection:
        connection.ask("GET", "/livez")  # a daemon writes its record when it begins to answer
        daemon = local.daemon_at(connection)
        tokens = local.find(connection).tokens
    return tokens[-1] if tokens and daemon is not None and not daemon.record.token_files else None
