"""Which versions may meet in an upgrade: those from 0.10.0 on, and only forwards. See also `upgrade_steps`.

Invariant: a refusal comes before any socket or file changes hands, so the running daemon serves on. The replacement of
a crashed supervisor is no upgrade, and is never refused.
"""

import json
from pathlib import Path

from balancer.daemon.handover.keeper_link import KeeperLink
from balancer.daemon.messages.takeover import Hello
from balancer.daemon.privileges.runtime_dir import RECORD

LEVEL = 3
"""Raise it when a version writes saved state that the version before it cannot read."""


def objection_to_keeper(keeper: KeeperLink) -> str:
    """A keeper outlives upgrades, and announces stops only from 0.9.0 on."""
    if keeper.announces_stops:
        return ""
    return "this daemon was started with a version before 0.9.0, which is too old: restart once; your data is kept"


def objection_to_predecessor(level: int, runtime: Path) -> str:
    """0.9.0 and 0.10.0 both offer no level. But only the record of 0.10.0 names the state directory."""
    if level:
        return ""
    try:
        if "state_dir" in json.loads((runtime / RECORD).read_bytes()):
            return ""
    except OSError, ValueError:  # a daemon also runs if it cannot save its record
        return ""
    return (
        "this daemon runs a version before 0.10.0, which is too old: upgrade to 0.10.0 first, or restart once; "
        "your data is kept"
    )


def objection_to_successor(hello: Hello) -> str:
    if hello.level >= LEVEL:
        return ""
    return (
        f"the installed version {hello.version} is older, and cannot read the saved state. Install the newer one "
        "again. To go back, stop the daemon and restore a backup"
    )
