"""What an operator must do before an upgrade, because the running site depends on something that this version ends.

Invariant: only an upgrade from the release before is checked. A check changes nothing, so the running daemon serves on.
"""

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple

from balancer.config.model import Config
from balancer.daemon.handover.upgrade_rule import LEVEL


class RunningSite(NamedTuple):
    """`config` is the file as this version reads it. The other fields describe the running supervisor."""

    config: Config
    level: int
    pid: int
    runtime: Path
    state: Path


type Check = Callable[[RunningSite], Iterable[str]]
"""Yields a line for each thing that would stop working, with the step that keeps it working."""

_CHECKS: tuple[Check, ...] = ()


def missing_steps(site: RunningSite, *further: Check) -> list[str]:
    """Return why the upgrade must be refused. Blocks."""
    if site.level >= LEVEL:
        return []
    return [step for check in (*_CHECKS, *further) for step in check(site)]
