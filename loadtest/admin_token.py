"""The generated token of a daemon under test, as `balancer token` finds it."""

from contextlib import closing

from balancer.cli.generated_token import look_up
from balancer.transport.api.blocking_client import Connection

_PATIENCE = 60.0


def generated_token(admin_url: str) -> str | None:
    """Return None if the file names a token, or if the release generates none."""
    with closing(Connection(admin_url, _PATIENCE)) as connection:
        return look_up(connection).token
