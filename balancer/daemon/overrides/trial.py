"""Remembers what the reloads of a trial do to the live changes, so that its rollback can undo that. No I/O.

A file can end a drain or a deployment, and a return to the earlier file does not bring it back.

Invariant: an entry that an operator has changed since the reload keeps its new value.
"""

from collections.abc import Mapping
from typing import TypeVar

from msgspec.structs import replace

from balancer.daemon.overrides.live_changes import LiveChanges

Key = TypeVar("Key")
Value = TypeVar("Value")


class Trial:
    def __init__(self) -> None:
        self._reloads: list[tuple[LiveChanges, LiveChanges]] = []

    def record(self, before: LiveChanges, after: LiveChanges) -> None:
        if before != after:
            self._reloads.append((before, after))

    def undone(self, live: LiveChanges) -> LiveChanges:
        for before, after in reversed(self._reloads):
            live = replace(
                live,
                deployed=_undone(before.deployed, after.deployed, live.deployed),
                added=_undone(before.added, after.added, live.added),
                changes=_undone(before.changes, after.changes, live.changes),
                deployments=_undone(before.deployments, after.deployments, live.deployments),
                addresses=_undone(before.addresses, after.addresses, live.addresses),
            )
        return live


def _undone(before: Mapping[Key, Value], after: Mapping[Key, Value], now: Mapping[Key, Value]) -> dict[Key, Value]:
    restored = {key: value for key, value in before.items() if now.get(key) == after.get(key)}
    changed_since = {key: value for key, value in now.items() if value != after.get(key)}
    return restored | changed_since
