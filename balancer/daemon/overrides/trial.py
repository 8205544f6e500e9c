"""Remembers what the reloads of a trial do to the live changes, so that its rollback can undo that. No I/O.

A file can end a drain or a deployment, and a return to the earlier file does not bring it back.

A rollback keeps the local edits that an operator has reloaded meanwhile. So what it restores must follow their renames.

Invariant: an entry that an operator has changed since the reload keeps its new value.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from balancer.config.model import Config
from balancer.config.renames import Hosts, Renames, renames_in_file
from balancer.daemon.overrides.live_changes import LiveChanges


class Trial:
    """`files` are those to which the restored entries refer, the oldest first."""

    def __init__(self) -> None:
        self.files: list[Config] = []
        self._reloads: list[tuple[LiveChanges, LiveChanges]] = []

    def record(self, before: LiveChanges, after: LiveChanges, file: Config | None = None) -> None:
        """`file` was in use before the reload."""
        if before == after:
            return
        self._reloads.append((before, after))
        if file is not None:
            self.files.append(file)

    def renames(self, in_use: Config, new: Config, hosts: Hosts) -> Renames:
        """Return the renames that lead the result of `undone` to `new`. In a conflict, the later file decides."""
        pools = {pool.name for pool in in_use.pools}

        def counts(was: str, now: str) -> bool:
            return was == now or was not in pools

        found = renames_in_file(in_use, new, hosts)
        for file in reversed(self.files):
            earlier = renames_in_file(file, new, hosts)
            heirs = {was: now for was, now in earlier.heirs.items() if counts(was[0], now[0])}
            backends = {was: now for was, now in earlier.backends.items() if counts(was[0], now[0])}
            found = replace(
                found,
                heirs={**heirs, **found.heirs},
                backends={**backends, **found.backends},
                added=found.added | earlier.added,
            )
        return found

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


def _undone[Key, Value](
    before: Mapping[Key, Value], after: Mapping[Key, Value], now: Mapping[Key, Value]
) -> dict[Key, Value]:
    restored = {key: value for key, value in before.items() if now.get(key) == after.get(key)}
    changed_since = {key: value for key, value in now.items() if value != after.get(key)}
    return restored | changed_since
