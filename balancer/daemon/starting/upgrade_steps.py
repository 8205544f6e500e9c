"""What an operator must do before an upgrade, because the running site depends on something that this version ends.

Invariant: only an upgrade from the release before is checked. A check changes nothing, so the running daemon serves on.
"""

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple

from balancer.config.model import Config
from balancer.daemon.handover.upgrade_rule import LEVEL
from balancer.daemon.loading.foreign_paths import steps_for_paths


class RunningSite(NamedTuple):
    """`config` is the file as this version reads it. The other fields describe the running supervisor."""

    config: Config
    level: int
    pid: int
    runtime: Path
    state: Path


type Check = Callable[[RunningSite], Iterable[str]]
"""Yields a line for each thing that would stop working, with the step that keeps it working."""


def _steps_for_paths(site: RunningSite) -> Iterable[str]:
    return steps_for_paths(site.config)


def _steps_for_registrations(site: RunningSite) -> list[str]:
    if site.config.coordination is None:  # such a balancer does not import the modules for clusters
        return []
    from balancer.daemon.starting.registration_steps import registration_steps

    return list(registration_steps(site.config, site.runtime, site.state))


_CHECKS: tuple[Check, ...] = (_steps_for_paths, _steps_for_registrations)


def missing_steps(site: RunningSite) -> list[str]:
    """Return why the upgrade must be refused. Call this as `user`. Blocks."""
    if site.level >= LEVEL:
        return []
    return [step for check in _CHECKS for step in check(site)]
