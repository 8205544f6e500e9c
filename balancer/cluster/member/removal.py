"""Detects that the cluster has removed this member.

The other members stop sending entries to a removed member. So this member often misses the entry about its removal.

Invariant: only a committed removal counts. A node id belongs to one data directory and is never used again. Committed
entries are the same on all members. So if a member belongs to the cluster at one applied index and not at a later one,
it was removed in between. The removed member learns of this from an entry that it applied itself, or from the answer of
another member. It ignores an answer from before the last index at which it belonged, because the answering member lags
behind.

One case is not detected: a new member is removed before it has learned that it was added. Such a member keeps waiting
to be added, and has no data.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import ClassVar

from balancer.cluster.engine.status import Status
from balancer.cluster.member.bootstrap_rules import Origin, decode_members
from balancer.cluster.peers.connection import PeerError
from balancer.cluster.peers.frames import Answer, Ask
from balancer.cluster.procedures import START_EMPTY, add_commands
from balancer.cluster.storage.errors import EXIT_REMOVED
from balancer.errors import BalancerError
from balancer.transport.scheduling.ticks import sleep_about

LOOK = 1.0
"""Seconds between two checks whether this member was removed. Other members are asked only if no leader is known."""


class RemovedError(BalancerError):
    """The cluster has removed this member. It must not start again with this data directory."""

    exit_code: ClassVar[int] = EXIT_REMOVED

    def __init__(self, name: str, address: str, *, automatic: bool = False) -> None:
        commands = add_commands(name, address)
        steps = f"move its data directory away, start it with `join: true`, and run {commands} at a running member"
        super().__init__(
            f"{name} was removed from the cluster. If this is permanent, remove `coordination` from its configuration "
            f"file. To add it again, {START_EMPTY if automatic else steps}"
        )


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
    origin: Origin, status: Callable[[], Status], ask: Callable[[str, Ask], Awaitable[Answer]]
) -> None:
    """Wait until it is known that the cluster has removed this member. `ask(address, question)` raises PeerError."""

    async def asked(address: str) -> Answer | None:
        try:
            return await ask(address, Ask(origin.name, origin.uuid))
        except PeerError:
            return None

    # A founder belongs to the cluster from the start. A stored origin may lack the index at which a member joined.
    member_at = _newest((origin.joined_at or None) if origin.joined else 0, status())
    while True:
        await sleep_about(LOOK)
        now = status()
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
