"""Refuses a newer kind of command until all members are able to apply it.

way_back.py lists the kinds that earlier releases cannot apply. The first entry of such a kind changes the cluster
permanently:

- A member creates this entry only if all other members have connected since its start, and none runs an older release.
  For TREE_COMMAND_2 a majority is enough, because a full store must be cleaned also while a member is down.
- After this entry, the members refuse connections of older releases.
- Older releases do not start on the data of these members any more.

Invariant: before a member writes the first such entry to its log, it saves in its file `origin` that the cluster has
changed.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import msgspec

from balancer.clock import monotonic
from balancer.cluster.engine.log_entry import EntryKind, NodeId
from balancer.cluster.engine.ready import Ready
from balancer.cluster.member.bootstrap import save_origin
from balancer.cluster.member.bootstrap_rules import Origin
from balancer.cluster.member.way_back import FEATURES, lost_releases
from balancer.cluster.peers.connection import PeerError
from balancer.cluster.peers.frames import Answer, Ask, Member
from balancer.cluster.storage.disk import Disk
from balancer.cluster.storage.writer import Storage
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.state_machine import StateMachine
from balancer.cluster.store.users import FIRST_REVISION
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.ticks import sleep_about

log = get_logger()

PATIENCE = 2.0
"""Seconds that a starting member waits for the other members. In this time, each of them tries to connect."""
POLL = 0.02
LEARN_EVERY = 1.0  # seconds


class ReleaseGate:
    """The gate of one member. It owns the member's origin while the member runs.

    `newest_kind(node_id)` returns the highest `EntryKind` that the program of another member can apply, or None if that
    member has not connected since the start.
    """

    def __init__(self, disk: Disk, origin: Origin, newest_kind: Callable[[NodeId], int | None]) -> None:
        self._disk = disk
        self._origin = origin
        self._newest_kind = newest_kind
        self._opened = 0  # the newest kind that `open` has allowed
        self._first_wait_ends: dict[EntryKind, float] = {}
        self._saving = threading.Lock()
        self._answered: set[NodeId] | None = None  # who has answered since the last snapshot with a tree was loaded

    @property
    def origin(self) -> Origin:
        return self._origin

    def needed_kind(self) -> int:
        """Return the highest `EntryKind` that each member of the cluster must be able to apply."""
        return max(self._opened, self._origin.newest_kind)

    def allows(self, kind: EntryKind) -> bool:
        return self.needed_kind() >= kind

    async def open(self, wanted: EntryKind, members: Callable[[], Sequence[Member]]) -> None:
        """Allow commands of this kind. Raises CoordinationError if one of the `members` cannot apply them.

        If another member has not connected yet, wait for it: this member may have started only a moment ago.
        """
        until = monotonic() + PATIENCE
        first_wait_ends = self._first_wait_ends.setdefault(wanted, until)  # clients may give up sooner, and try again
        while not self.allows(wanted):
            kinds = {member.name: self._newest_kind(member.node_id) for member in members() if not self._is_own(member)}
            older = [name for name, kind in sorted(kinds.items()) if kind is not None and kind < wanted]
            unseen = [name for name, kind in sorted(kinds.items()) if kind is None]
            has_majority = 2 * len(unseen) <= len(kinds)
            excused = wanted is EntryKind.TREE_COMMAND_2 and has_majority and monotonic() >= first_wait_ends
            if not older and (excused or not unseen):
                # From now on, no older member can connect. So this member cannot send the command to an older leader.
                self._opened = wanted
            elif older or monotonic() >= until:
                raise self._refusal(wanted, older, unseen)
            else:
                await asyncio.sleep(POLL)

    def _is_own(self, member: Member) -> bool:
        return member.node_id == self._origin.node_id

    def _refusal(self, wanted: EntryKind, older: Sequence[str], unseen: Sequence[str]) -> CoordinationError:
        reasons = [f"{name} runs an older release: upgrade it" for name in older]
        reasons += [f"{name} has not connected to {self._origin.name} yet: start it, or remove it" for name in unseen]
        return CoordinationError(
            Code.FAILED_PRECONDITION,
            f"all members must run a release with {FEATURES[wanted].name}. {'; '.join(reasons)}",
        )

    def loaded(self, machine: StateMachine) -> None:
        """If a loaded snapshot shows that the cluster has used a newer kind, record it in the file `origin`. Blocks."""
        if machine.tree.zxid:
            self.save(newest_kind=EntryKind.TREE_COMMAND)
            self._answered = set()
        elif machine.users.revision != FIRST_REVISION:
            self.save(newest_kind=EntryKind.USER_COMMAND)

    async def learn(
        self, members: Callable[[], Sequence[Member]], ask: Callable[[str, Ask], Awaitable[Answer]]
    ) -> None:
        """Ask each other member for its newest kind after a snapshot, which does not show TREE_COMMAND_2.

        Otherwise this member could go back to a release that the others refuse.
        """
        while self._origin.newest_kind < max(EntryKind):
            for member in members():
                answered = self._answered  # another thread can replace it
                if answered is None or member.node_id in answered or self._is_own(member):
                    continue
                with suppress(PeerError, OSError):
                    answer = await ask(member.address, Ask(self._origin.name, self._origin.uuid))
                    if answer.uuid == member.uuid:
                        await asyncio.to_thread(self.save, newest_kind=min(answer.newest_kind, max(EntryKind)))
                        answered.add(member.node_id)
            await sleep_about(LEARN_EVERY)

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
                report_lost_releases(old, new)


def report_lost_releases(old: Origin, new: Origin) -> None:
    reason = lost_releases(new.newest_kind, new.engine)
    if reason != lost_releases(old.newest_kind, old.engine):
        log.warning(events.WAY_BACK_ENDED, name=new.name, reason=reason)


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
