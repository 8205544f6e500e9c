"""Key space with etcd's data model: each change has a revision, and old revisions can be read until they are compacted.

An empty store is at revision 1. Each transaction that changes something increases the revision by exactly 1. If a key
is put again after its deletion, it gets a new create_revision, and its version starts at 1.

- `_current` has the newest version of each existing key, so reading it takes O(1). `_live` has these keys in order.
- `_histories` has the versions of each key that are still in the log, including deletions. Older versions are found by
  bisection.
- `_bases` has the versions that are older than the log but still readable. There is at most one for each key.

Deleted keys are sorted in a set of their own, so that reading a range at the newest revision does not visit the deleted
keys. This matters for locks, because their keys are created and deleted often.

A deletion of very many keys takes effect at once: it corrects the sorted keys and the size. The versions are removed
later, in short steps between other work. Until then, `_current` and `_bases` still have outdated versions. Each member
does this cleanup at its own pace, so no answer may depend on its progress.

Invariant: every method that uses a single key calls `_finish` first, which removes the outdated versions of that key.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from operator import attrgetter
from typing import Protocol
from weakref import ref

from balancer.cluster.store import deleted_versions, digests, large_deletions
from balancer.cluster.store.deleted_versions import DeletedVersions
from balancer.cluster.store.key_run import KeyRun
from balancer.cluster.store.large_changes import LargeChanges, deletion_of
from balancer.cluster.store.large_deletions import LargeDeletion, LargeDeletions
from balancer.cluster.store.postponed_work import PostponedWork
from balancer.cluster.store.refusals import COMPACTED, FUTURE_REVISION
from balancer.cluster.store.responses import KeyValue
from balancer.cluster.store.revision_log import Changes, RevisionLog
from balancer.cluster.store.sorted_keys import CHUNK, SortedKeys

NOT_COMPACTED = -1
"""The value of `compacted` in a new store, as in etcd. Revision 0 can then be compacted once."""

type Deleted = tuple[KeyValue, ...] | DeletedVersions
"""The last versions of deleted keys, in ascending order."""

EVERYTHING_ON = b"\0"
"""A range with this `range_end` contains all keys from its `key` on."""

VERSION_COST = 256
"""Each version adds this many bytes to the store's size, for its objects and references. etcd's quota also counts
overhead.
"""

STEP = 32
"""One step of the cleanup visits this many keys, in less than a millisecond."""

_mod_revision = attrgetter("mod_revision")


class Attachments(Protocol):
    """The leases to which keys are attached.

    The leases call `finish` for keys that a large deletion may have deleted.
    """

    finish: Callable[[Iterable[bytes]], None]

    def attach(self, lease: int, key: bytes, /) -> None: ...

    def detach(self, lease: int, key: bytes, /) -> None: ...

    def detach_range(self, start: bytes, end: bytes | None, /) -> None: ...


def cost(kv: KeyValue) -> int:
    """Return the bytes that a version adds to `size`."""
    return VERSION_COST + len(kv.key) + len(kv.value)


def cost_of_keys(keys: KeyRun) -> int:
    """Return the `cost` of one version without a value for each of the `keys`."""
    return len(keys) * VERSION_COST + keys.size


def bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """Return the first key of the range and the first key after it, or None if the range has no upper end."""
    if not range_end:
        return key, key + b"\0"
    return key, None if range_end == EVERYTHING_ON else range_end


class KeySpace:
    """The keys with all their versions. All changes between two calls of `commit` get the same revision.

    `size` is the sum of the `cost` of all versions, in bytes. It includes compacted versions until `sweep` frees them.
    It may also be too high while a large deletion is being freed; `settle_size` corrects this.

    `work` is the remaining cleanup after large deletions.
    A deletion of more than `large` keys counts as large. This limit may differ between members.
    """

    def __init__(self, attachments: Attachments) -> None:
        self.size = 0
        self.digest = 0
        self.work = PostponedWork()
        self._attachments = attachments
        self._current: dict[bytes, KeyValue] = {}
        self._bases: dict[bytes, KeyValue] = {}
        self._live = SortedKeys()
        self._unfinished: list[LargeDeletion] = []  # deletions whose outdated versions are still stored
        attachments.finish = self._finish_all
        self.revision = 1
        self.compacted = NOT_COMPACTED
        self.log = RevisionLog()
        self._histories: dict[bytes, list[KeyValue]] = {}
        self._dead = SortedKeys()
        self._changes: list[KeyValue] = []
        self.large = large_deletions.LARGE
        self._runs: list[tuple[int, LargeDeletion]] = []  # large deletions, with their positions in `_changes`
        self._deletions = LargeDeletions()

    @property
    def changing(self) -> bool:
        """Whether there are changes that are not committed yet."""
        return bool(self._changes or self._runs)

    @property
    def reading_revision(self) -> int:
        """The newest revision that can be read. It includes the changes of the running transaction."""
        return self.revision + 1 if self._changes or self._runs else self.revision

    # ---- changes

    def put(self, key: bytes, value: bytes, lease: int) -> KeyValue | None:
        """Set a key and return its previous version. O(1), or O(log n) for a new key."""
        if self._unfinished:
            self._finish(key)
        revision = self.revision + 1
        before = self._current.get(key)
        history = self._histories.get(key)
        if before is None:
            kv = KeyValue(key, revision, revision, 1, value, lease)
            self._live.add(key)
            if self._deletions or history is not None:
                history = self._revive(key, history)
            attached = 0
        else:
            key = before.key  # use the existing bytes object, so that all versions share it
            kv = KeyValue(key, before.create_revision, revision, before.version + 1, value, lease)
            attached = before.lease
        if attached != lease:
            if attached:
                self._attachments.detach(attached, key)
            if lease:
                self._attachments.attach(lease, key)
        self._current[key] = kv
        if history is None:
            self._histories[key] = [kv]
        else:
            history.append(kv)
        self._changes.append(kv)
        self.size += VERSION_COST + len(key) + len(value)
        return before

    def _revive(self, key: bytes, history: list[KeyValue] | None) -> list[KeyValue] | None:
        """If the key was deleted, remove it from the set of deleted keys. Return the history of the key."""
        deletion = self._deletions.give_back(key) if self._deletions else None
        if deletion is not None:
            history = self._histories.setdefault(key, [])
            history.append(deletion)
        elif history:
            self._dead.remove(key)
        return history

    def delete(self, key: bytes) -> KeyValue | None:
        """Delete a key and return its last version, or None if the key does not exist. O(log n)."""
        if self._unfinished:
            self._finish(key)
        before = self._current.pop(key, None)
        if before is None:
            return None
        key = before.key
        tombstone = KeyValue(key, 0, self.revision + 1)
        self._live.remove(key)
        self._dead.add(key)
        history = self._histories.get(key)
        if history is None:
            self._histories[key] = [tombstone]
        else:
            history.append(tombstone)
        if before.lease:
            self._attachments.detach(before.lease, key)
        self._changes.append(tombstone)
        self.size += VERSION_COST + len(key)
        return before

    def delete_range(self, key: bytes, range_end: bytes, *, previous: bool = False) -> tuple[int, Deleted]:
        """Delete all keys of a range in ascending order.

        Return their number. With `previous`, also return their versions.
        """
        if not range_end:
            before = self.delete(key)
            return (0, ()) if before is None else (1, (before,))
        start, end = bounds(key, range_end)
        count = self._live.count(start, end)
        if count <= self.large and (count <= large_deletions.LARGE_AFTER_MANY or len(self._changes) <= self.large):
            found = [self.delete(name) for name in self._live.between(start, end)] if count else ()
            return count, tuple([kv for kv in found if kv is not None])
        # Keys that the running transaction has put are excluded from a large deletion. So a large deletion removes only
        # versions that are older than this transaction.
        own = self._own_puts(start, end)
        later = previous and not own and count > deleted_versions.AT_ONCE
        gone: Deleted = tuple(self.select(key, range_end)[0]) if previous and not later else ()
        for name in own:
            self._delete_run(start, name)
            self.delete(name)
            start = name + b"\0"
        self._delete_run(start, end)
        if later:
            deletion = self._deletions[-1]
            gone = DeletedVersions(deletion.keys, self._finish_all)
            deletion.answer = ref(gone)
        return count, gone

    def _own_puts(self, start: bytes, end: bytes | None) -> list[bytes]:
        return sorted({kv.key for kv in self._changes if kv.version and kv.key >= start and (not end or kv.key < end)})

    def _delete_run(self, start: bytes, end: bytes | None) -> None:
        keys = self._live.cut(start, end)
        if keys:
            self._attachments.detach_range(start, end)
            self._delete_later(keys)

    def delete_leased(self, keys: KeyRun) -> None:
        """Delete all keys of a large lease. The caller must have detached them from the lease."""
        (first,), (last,) = keys.part(0, 1), keys.part(len(keys) - 1, len(keys))
        if self._live.count(first, last + b"\0") == len(keys):
            # the range contains only these keys, so cutting it out is faster
            keys = self._live.cut(first, last + b"\0")
        else:
            self._live.subtract(keys)
        self._delete_later(keys)

    def _delete_later(self, keys: KeyRun) -> None:
        """Schedule the deletion of keys that are already removed from `_live`. O(1)."""
        deletion = LargeDeletion(self.revision + 1, keys)
        self._runs.append((len(self._changes), deletion))
        self._deletions.append(deletion)
        self._unfinished.append(deletion)
        self.size += cost_of_keys(keys)

    def commit(self) -> Changes:
        """End the transaction and return its changes. If it changed anything, the changes become the next revision."""
        if self._runs:
            return self._commit_large()
        if not self._changes:
            return ()
        changes = tuple(self._changes)
        self._changes.clear()
        self.revision += 1
        self.log.append(changes)
        digest = self.digest
        for kv in changes:
            digest += digests.of_version(kv)
        if len(changes) > 1:
            digest += digests.of_order(changes)
        self.digest = digest % digests.MODULUS
        return changes

    def _commit_large(self) -> Changes:
        parts: list[KeyValue | KeyRun] = []
        done = 0
        for place, deletion in self._runs:
            parts += [*self._changes[done:place], deletion.keys]
            done = place
        parts += self._changes[done:]
        self.revision += 1
        changes = LargeChanges(self.revision, tuple(parts))
        self.log.append(changes)
        self.digest = (self.digest + sum(map(digests.of_version, self._changes))) % digests.MODULUS
        self.work.add(self._apply_deletions(changes, [deletion for _, deletion in self._runs]))
        self._changes.clear()
        self._runs.clear()
        return changes

    # ---- reads

    def get(self, key: bytes) -> KeyValue | None:
        """Return the newest version of a key, including changes of the running transaction. O(1)."""
        if self._unfinished:
            self._finish(key)
        return self._current.get(key)

    def get_at(self, key: bytes, revision: int) -> KeyValue | None:
        """Return the version of a key at a revision that is not compacted. O(log versions)."""
        deletion = self._deletions.last_change(key) if self.get(key) is None else None
        if deletion is not None and deletion.mod_revision <= revision:
            return None
        return self._version_at(key, revision)

    def _version_at(self, key: bytes, revision: int) -> KeyValue | None:
        """Like `get_at`, but ignores large deletions. Use it only if none has deleted the key up to this revision."""
        newest = self.get(key)
        if newest is not None and newest.mod_revision <= revision:
            return newest
        history = self._histories.get(key)
        if history is not None and (at := bisect_right(history, revision, key=_mod_revision)):
            found = history[at - 1]
            return found if found.version else None
        return self._bases.get(key)

    def check_revision(self, revision: int) -> None:
        """Raise CoordinationError if `revision` cannot be read. 0 and negative numbers mean the newest revision."""
        if revision > self.reading_revision:
            raise FUTURE_REVISION.error()
        if 0 < revision < self.compacted:
            raise COMPACTED.error()

    def select(self, key: bytes, range_end: bytes, revision: int = 0, limit: int = 0) -> tuple[list[KeyValue], int]:
        """Return keys of a range in ascending order, and the number of keys in the whole range.

        At most `limit` keys are returned (0 = all). At the newest revision, this takes O(log n + result). At an older
        revision, it takes O(keys in the range), including deleted keys.
        """
        newest = not 0 < revision < self.reading_revision
        if not range_end:
            kv = self.get(key) if newest else self.get_at(key, revision)
            return ([], 0) if kv is None else ([kv], 1)
        start, end = bounds(key, range_end)
        if newest:
            current = self._current
            keys = self._live.between(start, end, limit)
            total = self._live.count(start, end) if limit and len(keys) == limit else len(keys)
            return [current[key] for key in keys], total
        names = self._live.between(start, end) + self._dead.between(start, end)
        names += self._deletions.since(revision, start, end)
        names.sort()  # linear, because the list consists of a few sorted parts
        found = [kv for key in names if (kv := self._version_at(key, revision)) is not None]
        return (found[:limit] if limit else found), len(found)

    def count(self, key: bytes, range_end: bytes, revision: int = 0) -> int:
        """Return how many keys a range has. At the newest revision, this does not visit each key."""
        if range_end and not 0 < revision < self.reading_revision:
            return self._live.count(*bounds(key, range_end))
        return self.select(key, range_end, revision)[1]

    def each(self, key: bytes, range_end: bytes) -> Iterator[KeyValue]:
        """Iterate over the newest versions in a range. The store must not change until the caller stops."""
        if range_end:
            return map(self._current.__getitem__, self._live.walk(*bounds(key, range_end)))
        kv = self.get(key)
        return iter(() if kv is None else (kv,))

    def breadth(self, key: bytes, range_end: bytes, *, past: bool) -> int:
        """Return how many keys have to be read for a range. With `past`, deleted keys count too."""
        start, end = bounds(key, range_end)
        keys = self._live.count(start, end)
        return keys + self._dead.count(start, end) + self._deletions.number(start, end) if past else keys

    def changes_of(self, key: bytes, first: int, last: int, limit: int) -> tuple[list[Changes], int]:
        """Return the changes of one key, grouped by revision. Also return the last revision that the result covers.

        The changes start at revision `first`, which must not be compacted. They end at revision `last`, or earlier if
        there are more than `limit` changes. O(log versions + result).
        """
        history = self._histories.get(key, [])
        if (deletion := self._deletions.last_change(key)) is not None:
            history = [*history, deletion]
        start = bisect_left(history, first, key=_mod_revision)
        stop = bisect_right(history, last, key=_mod_revision)
        if stop - start > limit:
            last = history[start + limit].mod_revision
            stop = bisect_right(history, last, key=_mod_revision)
        return [tuple(changes) for _, changes in groupby(history[start:stop], _mod_revision)], last

    # ---- compaction

    def compact(self, revision: int) -> None:
        """Make all revisions before `revision` unreadable. `sweep` frees the memory later."""
        if revision <= self.compacted:
            raise COMPACTED.error()
        if revision > self.revision:
            raise FUTURE_REVISION.error()
        self.compacted = revision

    @property
    def swept(self) -> bool:
        """Whether the memory of all compacted revisions has been freed."""
        return self.log.first >= self.compacted

    def sweep(self, changes: int) -> None:
        """Free at least `changes` compacted changes, or all if there are fewer. Revisions are freed as a whole.

        The store's size decides whether a put is refused. So all members must free the same changes at the same log
        entry.
        """
        while changes > 0 and not self.swept:
            entry = self.log.take_first()
            if isinstance(entry, LargeChanges):
                self._sweep_large(entry)
            else:
                if len(entry) > 1:
                    self.digest = (self.digest - digests.of_order(entry)) % digests.MODULUS
                for kv in entry:
                    self._sweep_version(kv)
            changes -= len(entry)
            if self.swept:
                self._sweep_replaced()

    def _sweep_version(self, kv: KeyValue) -> None:
        """Replace the key's version in `_bases` with `kv` from the log. If `kv` is a deletion, free both."""
        key = kv.key
        self._drop_base(key)
        if kv.version:
            self._bases[key] = kv
        else:
            self._drop(kv)
        self._shorten(key, kv)

    def _sweep_replaced(self) -> None:
        """Free the versions in `_bases` that were replaced or deleted in the revision `compacted`.

        This work cannot wait for the next compaction, because that may never come: a compaction needs a later revision,
        and a full store refuses puts.
        """
        entry = self.log.at(self.compacted)
        for part in entry.parts if isinstance(entry, LargeChanges) else entry:
            if isinstance(part, KeyValue):
                self._drop_base(part.key)
            else:
                self._free_later(self._deletions.of(part))

    def _drop_base(self, key: bytes) -> None:
        for deletion in self._unfinished:
            if deletion.freed and key in deletion.keys:
                self._free(deletion, key)
        base = self._bases.pop(key, None)
        if base is not None:
            self._drop(base)

    def _drop(self, kv: KeyValue) -> None:
        self.size -= cost(kv)
        self.digest = (self.digest - digests.of_version(kv)) % digests.MODULUS

    def _sweep_large(self, changes: LargeChanges) -> None:
        """Free the changes of a revision with large deletions. O(other changes)."""
        for part in changes.parts:
            if isinstance(part, KeyValue):
                self._sweep_version(part)
            else:
                deletion = self._deletions.take(part)
                self._free_later(deletion)
                self.size -= cost_of_keys(deletion.keys)
                self.work.add(self._forget(deletion))

    def _shorten(self, key: bytes, swept: KeyValue) -> None:
        """Remove all unreadable versions from a key's history at once.

        Removing them one by one would move the rest of the list each time.
        """
        history = self._histories[key]
        hidden = bisect_left(history, self.compacted, key=_mod_revision)
        if history[hidden - 1] is not swept:
            hidden -= 1  # keep the newest version before `compacted` until it moves to `_bases`: reads need it
        if hidden < len(history):
            del history[:hidden]
            return
        del self._histories[key]
        if not swept.version:
            self._dead.remove(key)

    # ---- restoring, in the order of a snapshot

    def restore_base(self, kv: KeyValue) -> None:
        """Restore a version that is older than the log. Raise ValueError if the version is impossible."""
        if not kv.version or kv.key in self._current or kv.mod_revision >= self.log.first:
            raise ValueError(f"not a valid version before the log: {ascii(kv.key)[1:]} at revision {kv.mod_revision}")
        self._bases[kv.key] = kv
        self._live.add(kv.key)
        self._set_current(kv)

    def restore_revision(self, changes: tuple[KeyValue, ...]) -> None:
        """Restore the next revision of the log. Raise ValueError if a valid store could not have this revision."""
        if any(kv.mod_revision != self.log.last + 1 for kv in changes):
            raise ValueError(f"revision {self.log.last + 1} is missing")
        if len(changes) > self.large:
            parts = _runs(changes, self.large)
            if len(parts) < len(changes):
                self._restore_large(parts)
                return
        for kv in changes:
            self._restore_change(kv)
        self.log.append(changes)
        if len(changes) > 1:
            self.digest = (self.digest + digests.of_order(changes)) % digests.MODULUS

    def _restore_large(self, parts: list[KeyValue | KeyRun]) -> None:
        changes = LargeChanges(self.log.last + 1, tuple(parts))
        deletions: list[LargeDeletion] = []
        for part in parts:
            if isinstance(part, KeyValue):
                self._restore_change(part)
            else:
                deletions.append(self._restore_deletion(LargeDeletion(changes.revision, part)))
        self.log.append(changes)
        self.work.add(self._apply_deletions(changes, deletions))
        self.work.finish()
        self._unfinished.clear()

    def _restore_deletion(self, deletion: LargeDeletion) -> LargeDeletion:
        existing = [key for key in deletion.keys if key in self._current]
        if len(existing) < len(deletion.keys) and (existing or deletion.revision != self.compacted):
            raise ValueError(f"keys are deleted that do not exist, at revision {deletion.revision}")
        for key in existing:
            self._live.remove(key)
            self._apply(deletion, key)
        deletion.freed = deletion.counted = not existing
        self._deletions.append(deletion)
        self._unfinished.append(deletion)
        self.size += cost_of_keys(deletion.keys)
        return deletion

    def _restore_change(self, kv: KeyValue) -> None:
        before = self._current.pop(kv.key, None)
        if before is not None and before.lease:
            self._attachments.detach(before.lease, kv.key)
        history = self._histories.setdefault(kv.key, [])
        if kv.version:
            if before is None:
                self._live.add(kv.key)
                self._revive(kv.key, history)
            self._set_current(kv)
        elif before is None and kv.mod_revision != self.compacted:
            raise ValueError(f"a key is deleted that does not exist: {ascii(kv.key)[1:]} at revision {kv.mod_revision}")
        else:
            if before is not None:
                self._live.remove(kv.key)
            self._dead.add(kv.key)
            self._keep(kv)
        history.append(kv)

    def _set_current(self, kv: KeyValue) -> None:
        self._current[kv.key] = kv
        if kv.lease:
            self._attachments.attach(kv.lease, kv.key)
        self._keep(kv)

    def _keep(self, kv: KeyValue) -> None:
        self.size += cost(kv)
        self.digest = (self.digest + digests.of_version(kv)) % digests.MODULUS

    def versions_before_log(self) -> list[KeyValue]:
        """Return the versions that are older than the log, for `restore_base`. O(keys), about 10 ns for each.

        This call is the only step of a snapshot that pauses the member.
        """
        return list(self._bases.values())

    # ---- cleanup after large deletions

    def settle_size(self) -> None:
        """Subtract the values of all freed versions from `size`.

        This can be slow: if a large deletion was compacted before its work was done, all its keys are visited. So call
        this only if the answer to a request depends on the exact size.
        """
        for deletion in self._unfinished:
            if deletion.freed and not deletion.counted:
                bases = filter(None, map(self._bases.get, deletion.keys))
                self.size -= sum(len(kv.value) for kv in bases if kv.mod_revision < deletion.revision)
                deletion.counted = True

    def _finish_all(self, keys: Iterable[bytes]) -> None:
        if self._unfinished:
            for key in keys:
                self._finish(key)

    def _finish(self, key: bytes) -> None:
        """Remove the outdated versions of a key. Repeated calls have no further effect."""
        for deletion in self._unfinished:
            if key in deletion.keys:
                self._apply(deletion, key)
                if deletion.freed:
                    self._free(deletion, key)

    def _apply(self, deletion: LargeDeletion, key: bytes) -> None:
        """Remove the newest version of a deleted key, unless the key was put again."""
        before = self._current.get(key)
        if before is not None and before.mod_revision < deletion.revision:
            del self._current[key]
            deletion.values += len(before.value)
            if (answer := deletion.answer()) is not None:
                answer.add(before)
            if before.lease:
                self._attachments.detach(before.lease, key)

    def _apply_deletions(self, changes: LargeChanges, deletions: list[LargeDeletion]) -> Iterator[None]:
        """Apply the large deletions of a revision, and compute their digest."""
        order = digests.OrderDigest()
        remaining = iter(deletions)
        for part in changes.parts:
            if isinstance(part, KeyValue):
                order.add((part,))
                continue
            deletion = next(remaining)
            for keys in part.pieces(STEP):
                gone = [deletion_of(key, changes.revision) for key in keys]
                order.add(gone)
                deletion.digest += sum(map(digests.of_version, gone))
                for key in keys:
                    self._apply(deletion, key)
                yield
            deletion.applied = True
            if not deletion.freed:
                self._unfinished.remove(deletion)
        if len(changes) > 1:
            deletions[0].digest += order.number()
        self.digest = (self.digest + sum(deletion.digest for deletion in deletions)) % digests.MODULUS
        while self._live.filter_one():
            yield

    def _free_later(self, deletion: LargeDeletion) -> None:
        """Schedule the work that frees the versions of a large deletion. They are all in `_bases`. O(1)."""
        if deletion.freed:
            return
        deletion.freed = True
        deletion.counted = deletion.applied
        self.size -= cost_of_keys(deletion.keys) + (deletion.values if deletion.applied else 0)
        if deletion.applied:
            self._unfinished.append(deletion)
        self.work.add(self._free_all(deletion))

    def _free(self, deletion: LargeDeletion, key: bytes) -> None:
        """Remove the version of a deleted key from `_bases`."""
        base = self._bases.get(key)
        if base is not None and base.mod_revision < deletion.revision:
            del self._bases[key]
            self.digest = (self.digest - digests.of_version(base)) % digests.MODULUS
            if not deletion.counted:
                self.size -= len(base.value)

    def _free_all(self, deletion: LargeDeletion) -> Iterator[None]:
        for keys in deletion.keys.pieces(STEP):
            for key in keys:
                self._free(deletion, key)
            yield
        self._unfinished.remove(deletion)

    def _forget(self, deletion: LargeDeletion) -> Iterator[None]:
        """Free the memory of a large deletion whose revision is compacted, and remove its part of the digest."""
        self.digest = (self.digest - deletion.digest) % digests.MODULUS
        lists = deletion.keys.lists() + deletion.returned.cut(b"", None).lists()
        del deletion
        while lists:
            lists.pop()
            yield


def _runs(changes: tuple[KeyValue, ...], large: int) -> list[KeyValue | KeyRun]:
    """Return the changes of a revision. Long sequences of deletions become KeyRuns.

    A sequence is long if it has more than `large` deletions, with keys in ascending order. As in
    `KeySpace.delete_range`, a KeyRun excludes keys that were put earlier in the same revision.
    """
    parts: list[KeyValue | KeyRun] = []
    put: set[bytes] = set()
    start = 0
    while start < len(changes):
        end = start
        while end < len(changes) and not changes[end].version and changes[end].key not in put:
            if end > start and changes[end].key <= changes[end - 1].key:
                break
            end += 1
        if end - start > large:
            keys = [kv.key for kv in changes[start:end]]
            chunks = [keys[first : first + CHUNK] for first in range(0, len(keys), CHUNK)]
            parts.append(KeyRun(chunks, sum(map(len, keys))))
        else:
            end = max(end, start + 1)
            parts += changes[start:end]
            put.update(kv.key for kv in changes[start:end] if kv.version)
        start = end
    return parts
