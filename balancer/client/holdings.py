"""The grants of one asyncio lock object, and which of them a bare `release()` ends.

Any task may call `release()`, so with several holders nobody knows who has left. Overlapping calls of `acquire()`
therefore form one Holding. Each adds a place in the queue, and gets a Share that rests on the oldest place. Each
release frees the newest place. A block, and a lock with one holder, have a Holding with a single place.

Invariant: a Holding has one place for each of its users. If one place is lost, all of its users see a loss.
"""

import asyncio
from collections.abc import Hashable
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary, ref

from balancer.client.block import Block
from balancer.client.grant import Grant
from balancer.client.lease import Lease
from balancer.client.loop_local import running_loop
from balancer.client.retries import log
from balancer.client.shutdown import disown, note_owner_ended
from balancer.cluster.store.requests import Compare, PutRequest

type Task = asyncio.Task[Any]


class _Account:
    """What one task has acquired in a Holding, less what it has released."""

    def __init__(self) -> None:
        self.count = 0
        self.only_grant: Grant | None = None

    def add(self, grant: Grant) -> None:
        self.only_grant = None if self.count else grant
        self.count += 1

    def remove(self) -> None:
        self.only_grant = None
        self.count = max(0, self.count - 1)


class _OwnerWatch:
    """Tells `close` if the task of a bare `acquire()` ends without a release."""

    def __init__(self, owner: Task, place: Grant) -> None:
        self._owner = ref(owner)
        self._place = place
        owner.add_done_callback(self._on_end)

    def cancel(self) -> None:
        if owner := self._owner():
            owner.remove_done_callback(self._on_end)

    def _on_end(self, owner: Task) -> None:
        lease = self._place._lease
        if self._place.given_up:  # the lease may serve another grant by now
            return
        if not owner.cancelled():
            if error := owner.exception():  # once it is read, asyncio no longer reports it
                log.warning("a task has failed without releasing %s", lease.subject, exc_info=error)
            elif isinstance(owner.result(), Grant):  # whoever awaits the task works under it
                disown(lease)
        note_owner_ended(lease)


class Holding:
    """Places in the queue whose users cannot be told apart."""

    def __init__(self, oldest: Grant, block: Block | None, group: Hashable) -> None:
        self.oldest = oldest
        self.block = block
        self.group = group  # further places of this group may join; None means none
        self.places: dict[Grant, None] = {}
        self.accounts: WeakKeyDictionary[Task, _Account] = WeakKeyDictionary()

    def add(self, place: Grant, owner: Task | None) -> Grant:
        """Return the grant for the new user."""
        self.places[place] = None
        if place is not self.oldest:
            place.on_loss(lambda: self.oldest.lease.lose(place.why, warn=False))
            disown(place._lease)
            disown(self.oldest._lease)
        account = _Account() if owner is None else self.accounts.setdefault(owner, _Account())
        grant = place if self.group is None else Share(self, place.token, account)
        account.add(grant)
        return grant

    def is_used_by(self, owner: Task | None) -> bool:
        return self._account_of(owner).count > 0

    def grant_of(self, owner: Task | None) -> Grant:
        """Return the only grant of `owner`, or else a grant that stands for any user."""
        if self.group is None:
            return self.oldest
        account = self._account_of(owner)
        given_up = next((place for place in self.places.copy() if place.given_up), None)
        return account.only_grant or given_up or Share(self, self.oldest.token, account)

    def newest_live_place(self) -> Grant | None:
        return next((place for place in reversed(self.places) if not place.given_up), None)

    def _account_of(self, owner: Task | None) -> _Account:
        return _Account() if owner is None else self.accounts.get(owner, _Account())


class Share(Grant):
    """The grant of one user of a Holding. Its token is its own; key, guard and lease are those of the oldest place."""

    def __init__(self, holding: Holding, token: int, account: _Account) -> None:
        oldest = holding.oldest
        super().__init__(oldest._context, oldest._lease, oldest.key, token)
        self.on_release = account.remove
        self._holding = holding
        self._freed: Grant | None = None

    @property
    def guard(self) -> Compare:
        return (self._freed or self._holding.oldest).guard

    @property
    def held(self) -> bool:
        if self.given_up or not self._holding.oldest.held:
            return False
        return all(place.held or place.given_up for place in self._holding.places.copy())

    @property
    def remaining(self) -> float:
        places = self._holding.places.copy() if self.held else {}
        return min((place.remaining for place in places if not place.given_up), default=0.0)

    @property
    def lease(self) -> Lease:
        return self._holding.oldest.lease

    async def write(self, request: PutRequest) -> None:
        if self.given_up:
            raise self.loss()
        await super().write(request)

    async def give_up(self, *also: bytes) -> None:
        if place := self._choose_place():
            await place.give_up(*also)

    async def release(self) -> None:
        is_lost = not self.given_up and not self._holding.oldest.held and bool(self.why)
        self._report_release()
        if place := self._choose_place():
            await place.release()
            if is_lost and not self.inherited:
                raise self.loss()

    def _choose_place(self) -> Grant | None:
        if not self.given_up:
            self.given_up = True
            self._freed = self._holding.newest_live_place()
        return self._freed


class Holdings:
    """All that a lock object has acquired and not released, oldest first. Several event loops may share it."""

    def __init__(self) -> None:
        self._holdings: dict[Holding, None] = {}

    def count_held(self) -> int:
        return sum(place.held for holding in self._holdings.copy() for place in holding.places.copy())

    def add(self, place: Grant, block: Block | None, owner: Task | None, *, is_counted: bool) -> Grant:
        """Return the grant for the caller. Places that are counted form one Holding in each event loop."""
        group = asyncio.get_running_loop() if is_counted else None
        holding = self._open_holding(group) or Holding(place, block, group)
        self._holdings[holding] = None
        watch = None
        if owner is not None and block is None:
            watch = _OwnerWatch(owner, place)
        place.on_release = partial(self._remove, holding, place, watch)
        return holding.add(place, owner)

    def owned_by(self, task: Task | None) -> Holding | None:
        newest_first = reversed(self._holdings.copy())
        return next((holding for holding in newest_first if holding.is_used_by(task)), None)

    def next_to_end(self, *, or_block: bool = False) -> Holding | None:
        """Choose for a caller that owns nothing. A lost grant ends first, because the caller may be its holder."""
        holdings = list(self._holdings.copy())
        holdings = [holding for holding in holdings if not holding.oldest.inherited] or holdings
        if or_block and len(holdings) == 1:
            return holdings[0]
        loop = running_loop()
        outside_blocks = [holding for holding in holdings if holding.block is None]
        return min(outside_blocks, key=lambda holding: (holding.oldest.held, holding.group is not loop), default=None)

    def _open_holding(self, group: Hashable) -> Holding | None:
        if group is None:
            return None
        return next((each for each in self._holdings.copy() if each.group is group and each.oldest.held), None)

    def _remove(self, holding: Holding, place: Grant, watch: _OwnerWatch | None) -> None:
        if watch is not None:
            watch.cancel()
        del holding.places[place]
        if not holding.places:
            del self._holdings[holding]
            holding.accounts.clear()
