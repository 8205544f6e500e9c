"""What becomes of holders and waiters when their client closes, or when the program ends.

Both events announce a loss. The end of the program also revokes all leases, because no work follows. After `close`,
a holder may still be at work. So its lease is renewed a last time, and the holder revokes it when it is done.

Invariant: `close` revokes the lease of no holder, because it cannot know whether the work has ended.
"""

import asyncio
from collections.abc import Hashable
from contextlib import closing
from typing import NamedTuple

from balancer.client.background import LAST_TRY, Cleanup
from balancer.client.calls import Calls
from balancer.client.errors import CoordinationError
from balancer.client.lease import Context, Lease
from balancer.client.program_end import at_program_end, hook_child_exit
from balancer.client.retries import log

PROGRAM_ENDS = "the program ends"
CLIENT_CLOSED = "its client was closed"

_POLL = 0.02  # seconds; a block may end in another event loop, which shares no event with `close`


class Caller(NamedTuple):
    """The code that acquires a lock."""

    owner: Hashable  # its task or thread, or None if the grant belongs to none
    waiter: Hashable  # what waits for the lock; with `asyncio.wait_for`, this can be a task that the owner has started
    keeps: object = None  # what must not be collected while the lock is held


class _Entry(NamedTuple):
    context: Context
    holder: Caller | None  # None for a waiter


_unreleased: dict[Lease, _Entry] = {}  # of all clients and event loops


def track(lease: Lease, context: Context, holder: Caller | None = None) -> None:
    _unreleased[lease] = _Entry(context, holder)
    hook_child_exit()


def untrack(lease: Lease) -> None:
    _unreleased.pop(lease, None)


def announce_close(context: Context) -> None:
    """Mark all of a client as lost, and release its waiters."""
    _forget_expired()
    # One loss can cause others, so choose the leases first.
    unannounced = {lease: holder for lease, holder in _leases_of(context).items() if lease.why != CLIENT_CLOSED}
    for lease, holder in unannounced.items():
        lease.lose_from_any_thread(CLIENT_CLOSED)
        if lease.why == CLIENT_CLOSED and holder is not None:
            context.background.cleanup(_renew_last(lease, context), f"renew {lease.subject}")
        else:
            _revoke(lease, context)


async def wait_for_holders(context: Context, closer: Hashable, until: float) -> None:
    """Wait for other threads and tasks, because the process or its event loop may end directly after `close`."""
    now = asyncio.get_running_loop().time
    while now() < until:
        _forget_expired()
        if all(holder is None or holder.owner in (None, closer) for holder in _leases_of(context).values()):
            return
        await asyncio.sleep(_POLL)


async def release_after_close(lease: Lease, context: Context, timeout: float) -> None:
    """Revoke a lease that `close` has left to its holder. If this is cancelled, the program's end tries again."""
    if lease not in _unreleased:
        return
    try:
        async with asyncio.timeout(timeout), context.background.renewals:
            with closing(context.calls.endpoints.reopened()) as endpoints:
                await lease.send_revocation(Calls(endpoints))
    except CoordinationError, TimeoutError:
        log.warning("%s may stay until its TTL ends: the cluster has not confirmed its release", lease.subject)
    untrack(lease)


async def release_all(context: Context) -> None:
    """Mark all of a client as lost, and release it, because the program ends."""
    _forget_expired()
    leases = _leases_of(context)
    if context.background.closing:
        await asyncio.gather(*(release_after_close(lease, context, LAST_TRY) for lease in leases))
        return
    for lease in leases:
        lease.lose_from_any_thread(PROGRAM_ENDS)
        _revoke(lease, context)
    await context.background.finish(context.calls.endpoints.patience)


def _leases_of(context: Context) -> dict[Lease, Caller | None]:
    entries = _unreleased.copy().items()
    return {lease: entry.holder for lease, entry in entries if entry.context is context and not lease.inherited}


def _revoke(lease: Lease, context: Context) -> None:
    untrack(lease)
    context.background.insist(Cleanup(lease.send_revocation, lease.subject))


async def _renew_last(lease: Lease, context: Context) -> None:
    async with context.background.renewals:
        await lease.prolong()


def _forget_expired() -> None:
    """A holder may never release, and a closed client has no task that could notice the end of the TTL."""
    for lease, entry in _unreleased.copy().items():
        if entry.context.background.closed and lease.is_expired():
            untrack(lease)


@at_program_end
def _release_at_exit() -> None:
    """The end of an event loop would be too early, because a program may go on working under its lock."""
    contexts = {entry.context for lease, entry in _unreleased.copy().items() if not lease.inherited}

    async def release() -> None:
        await asyncio.gather(*map(release_all, contexts))

    if contexts:
        asyncio.run(release())
