"""Refuses a kind of command above `BASE_KIND` until all members are able to apply it.

The first entry of such a kind changes the cluster permanently:

- A member creates this entry only if all other members have connected since its start, and all can apply it.
- After this entry, the members refuse connections of programs that cannot.
- Such programs do not start on the data of these members any more.

Invariant: before a member writes the first such entry to its log, it saves in its file `origin` that the cluster has
changed.
"""

import asyncio
import threading
from collections.abc import Callable, Sequence

import msgspec

from balancer.clock import monotonic
from balancer.cluster.engine.log_entry import BASE_KIND, EntryKind, NodeId
from balancer.cluster.engine.ready import Ready
from balancer.cluster.member.bootstrap import save_origin
from balancer.cluster.member.bootstrap_rules import Origin
from balancer.cluster.peers.frames import Member
from balancer.cluster.storage.disk import Disk
from balancer.cluster.storage.writer import Storage
from balancer.cluster.store.errors import Code, CoordinationError

PATIENCE = 2.0
"""Seconds that a starting member waits for the other members. In this time, each of them tries to connect."""
POLL = 0.02


class ReleaseGate:
    """The gate of one member. It owns the member's origin while the member runs.

    `newest_kind(node_id)` returns the highest `EntryKind` that the program of another member can apply, or None if that
    member has not connected since the start.
    """

    def __init__(self, disk: Disk, origin: Origin, newest_kind: Callable[[NodeId], int | None]) -> None:
        self._disk = disk
        self._origin = origin
        self._newest_kind = newest_kind
        self._opened: int = BASE_KIND  # the newest kind that `open` has allowed
        self._saving = threading.Lock()

    @property
    def origin(self) -> Origin:
        return self._origin

    def needed_kind(self) -> int:
        """Return the highest `EntryKind` that each member of the cluster must be able to apply."""
        return max(self._opened, self._origin.newest_kind)

    def allows(self, kind: int) -> bool:
        return self.needed_kind() >= kind

    async def open(self, wanted: int, members: Callable[[], Sequence[Member]]) -> None:
        """Allow commands of this kind. Raises CoordinationError if one of the `members` cannot apply them.

        If another member has not connected yet, wait for it: this member may have started only a moment ago.
        """
        until = monotonic() + PATIENCE
        while not self.allows(wanted):
            kinds = {member.name: self._newest_kind(member.node_id) for member in members() if not self._is_own(member)}
            older = [name for name, kind in sorted(kinds.items()) if kind is not None and kind < wanted]
            unseen = [name for name, kind in sorted(kinds.items()) if kind is None]
            if not older and not unseen:
                # From now on, no older member can connect. So this member cannot send the command to an older leader.
                self._opened = wanted
            elif older or monotonic() >= until:
                raise self._refusal(older, unseen)
            else:
                await asyncio.sleep(POLL)

    def _is_own(self, member: Member) -> bool:
        return member.node_id == self._origin.node_id

    def _refusal(self, older: Sequence[str], unseen: Sequence[str]) -> CoordinationError:
        reasons = [f"{name} does not: upgrade it" for name in older]
        reasons += [f"{name} has not connected to {self._origin.name} yet: start it, or remove it" for name in unseen]
        return CoordinationError(Code.FAILED_PRECONDITION, f"all members must know this command. {'; '.join(reasons)}")

    def save(self, *, newest_kind: int = 0, removed: bool = False, distrusted: str = "") -> None:
        """Save the origin with these changes. Blocks."""
        with self._saving:
            old = self._origin
            new = msgspec.structs.replace(
                old,
                newest_kind=max(old.newest_kind, newest_kind),
                removed=old.removed or removed,
                distrusted=old.distrusted or distrusted,
            )
            if new != old:
                save_origin(self._disk, new)
                self._origin = new


class GuardedLog(Storage):
    """The log of a member. It saves the origin before it writes the first entry of a newer kind."""

    def __init__(self, log: Storage, gate: ReleaseGate) -> None:
        self._log = log
        self._gate = gate
        self._saved = EntryKind.MEMBERSHIP

    def write(self, readys: Sequence[Ready]) -> None:
        for ready in readys:
            for entry in ready.entries or [slot.entry for slot in ready.slots]:
                if entry.kind > self._saved:
                    self._gate.save(newest_kind=entry.kind)
                    self._saved = entry.kind
        self._log.write(readys)

    def idle(self) -> None:
        self._log.idle()

    def probe(self) -> None:
        self._log.probe()
