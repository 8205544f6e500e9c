"""Remembers what the reloads of a trial do to deployments, so that its rollback can undo that. No I/O.

A file can end a deployment, and a return to the earlier file does not bring it back. Other decisions need no such
memory, because they are not `settled` during a trial.

Invariant: a deployment that an operator has changed since the reload keeps its new value.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from balancer.fleet.decisions.record import DecisionRecord


class Trial:
    def __init__(self) -> None:
        self._reloads: list[tuple[DecisionRecord, DecisionRecord]] = []

    def record(self, before: DecisionRecord, after: DecisionRecord) -> None:
        if (before.deployed, before.deployments) != (after.deployed, after.deployments):
            self._reloads.append((before, after))

    def undone(self, live: DecisionRecord) -> DecisionRecord:
        for before, after in reversed(self._reloads):
            live = replace(
                live,
                deployed=_undone(before.deployed, after.deployed, live.deployed),
                deployments=_undone(before.deployments, after.deployments, live.deployments),
            )
        return live


def _undone[Value](
    before: Mapping[str, Value], after: Mapping[str, Value], now: Mapping[str, Value]
) -> dict[str, Value]:
    restored = {key: value for key, value in before.items() if now.get(key) == after.get(key)}
    changed_since = {key: value for key, value in now.items() if value != after.get(key)}
    return restored | changed_since
