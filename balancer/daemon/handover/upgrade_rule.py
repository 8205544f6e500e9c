"""Which versions may meet in an upgrade: those from 0.9.0 on, and only forwards. See also `upgrade_steps`.

Invariant: a refusal comes before any socket or file changes hands, so the running daemon serves on. The replacement of
a crashed supervisor is no upgrade, and is never refused.
"""

from balancer.daemon.handover.keeper_link import KeeperLink
from balancer.daemon.handover.takeover_messages import Hello

LEVEL = 3
"""Raise it when a version writes saved state that the version before it cannot read."""


def objection_to_predecessor(keeper: KeeperLink) -> str:
    """A predecessor names no version. But its keeper is at least as old, and announces stops only from 0.9.0 on."""
    if keeper.announces_stops:
        return ""
    return "this daemon was started with a version before 0.9.0, which is too old: restart once; your data is kept"


def objection_to_successor(hello: Hello) -> str:
    if hello.level >= LEVEL:
        return ""
    return (
        f"the installed version {hello.version} is older, and cannot read the saved state. Install the newer one "
        "again. To go back, stop the daemon and restore a backup"
    )
