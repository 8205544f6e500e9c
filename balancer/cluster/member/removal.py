"""Detects that the cluster has removed this member.

The other members stop sending entries to a removed member. So this member often misses the entry about its removal.

Invariant: only a committed removal counts. A node id belongs to one data directory and is never used again. Committed
entries are the same on all members. So if a member belongs to the cluster at one applied index and not at a later one,
it was removed in between. The removed member learns of this from an entry that it applied itself, or from the answer of
another member. It ignores an answer from before the last index at which it belonged, because the answering member lags
behind.

One case is not detected: a new member is removed before it has learned that it was added. Such a member keeps waiting
to be added, and has no data.

A member of an automatic membership *joins by starting*, also after a removal: it then discards its data. The
removal is committed, so a majority has everything that this data could add. If it was away for long, it was probably
evicted, and starts again by itself. Otherwise an operator has removed it, and it waits for the next start. A
member that is superseded (move_rules.py) also starts again by itself.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from math import inf
from typing import ClassVar

from balancer.clock import monotonic
from balancer.cluster.engine.status import Status
from balancer.cluster.member.bootstrap import new_origin, save_origin
from balancer.cluster.member.bootstrap_rules import Origin, decode_members
from balancer.cluster.peers.connection import PeerError
from balancer.cluster.peers.frames import Answer, Ask
from balancer.cluster.procedures import add_commands
from balancer.cluster.storage.disk import Disk
from balancer.cluster.storage.errors import EXIT_REMOVED, EXIT_TRANSIENT
from balancer.cluster.storage.identity import discard_log
from balancer.errors import BalancerError
from balancer.transport.scheduling.ticks import sleep_about

LOOK = 1.0
"""Seconds between two checks whether this member was removed. Other members are asked only if no leader is known."""
PRESENT_LOOKS = 10
"""An absence ends with this many checks that find a leader. A member forgets a stale leader in less time."""


class RemovedError(BalancerError):
    """The cluster has removed this member. It must not start again with this data directory."""

    exit_code: ClassVar[int] = EXIT_REMOVED

    def __init__(self, name: str, address: str, *, automatic: bool = False) -> None:
        commands = add_commands(name, address)
        steps = f"move its data directory away, start it with `join: true`, and run {commands} at a running member"
        if automatic:
            steps = "restart the balancer: it joins as a new member"
        super().__init__(
            f"{name} was removed from the cluster. If this is permanent, remove `coordination` from its configuration "
            f"file. To add it again, {steps}"
        )


class EvictedError(BalancerError):
    """The cluster has removed this member while it was away. Its next start joins again."""

    exit_code: ClassVar[int] = EXIT_TRANSIENT

    def __init__(self, name: str) -> None:
        super().__init__(f"{name} was removed from the cluster while it was away, and now joins as a new member")


def discard_removed(disk: Disk, origin: Origin) -> Origin:
    """Empty the directory of a removed or moved member. The origin goes last, so a start after a crash continues."""
    discard_log(disk)
    empty = new_origin(origin.name)
    save_origin(disk, empty)
    return empty


def belongs(status: Status) -> bool:
    """Whether the member belongs to the cluster, according to the entries that it has applied."""
    return status.id in (*status.membership.voters, *status.membership.learners)


def proves_removal(answer: Answer, cluster_id: int, status: Status, member_at: int | None = None) -> bool:
    """Whether the answer of another member proves that the member with this `status` was removed.

    `member_at` is an index at which the member is known to have belonged to the cluster.
    """
    member_at = _newest(member_at, status)
    return (
        member_at is not None
        and (answer.cluster_id, answer.begun) == (cluster_id, True)
        and answer.applied > member_at
        and bool(answer.members)
        and status.id not in {member.node_id for member in answer.members}
    )


def _newest(member_at: int | None, status: Status) -> int | None:
    return max(member_at or 0, status.applied) if belongs(status) else member_at


async def until_removed(
    origin: Origin, status: Callable[[], Status], ask: Callable[[str, Ask], Awaitable[Answer]], *, is_new: bool = False
) -> float:
    """Wait until it is known that the cluster has removed this member. `ask(address, question)` raises PeerError.

    Return the seconds for which the member was away. Unless it `is_new`, it may have been down for any time.
    """

    async def asked(address: str) -> Answer | None:
        try:
            return await ask(address, Ask(origin.name, origin.uuid))
        except PeerError:
            return None

    # A founder belongs to the cluster from the start. A stored origin may lack the index at which a member joined.
    now = status()
    member_at = _newest((origin.joined_at or None) if origin.joined else 0, now)
    present_at = deque([monotonic() if is_new else -inf] * PRESENT_LOOKS, maxlen=PRESENT_LOOKS)
    while True:
        await sleep_about(LOOK)
        before, now = now, status()
        if now.leader and now.applied >= before.last_index:  # an entry that still waits may be its eviction
            present_at.append(monotonic())
        member_at = _newest(member_at, now)
        if member_at is None:
            continue
        left = now.applied > member_at
        if left and len(now.membership.voters) > 1:
            break
        # A single remaining voter needs the vote of this member, until it has the removal on its own disk.
        if left or not now.leader:
            # A new member may have only the beginning of the log, with members that have left long ago.
            members = decode_members(now.membership.context) if now.applied >= member_at else origin.members
            answers = await asyncio.gather(*(asked(each.address) for each in members if each.node_id != now.id))
            if any(answer and proves_removal(answer, origin.cluster_id, now, member_at) for answer in answers):
                break
    # A client may have sent the removal to this member. Wait, so that this client gets its answer first.
    await asyncio.sleep(LOOK)
    return monotonic() - present_at[0]
