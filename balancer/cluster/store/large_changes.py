"""The changes of a revision that deletes very many keys.

A million deletions would need too much time and memory as KeyValues. So the revision stores only sorted sequences of
the deleted keys (KeyRun), and a KeyValue is created only when a deletion is read.
"""

from collections.abc import Callable, Iterator

from balancer.cluster.store.key_run import KeyRun
from balancer.cluster.store.responses import KeyValue


class LargeChanges:
    """The changes of `revision`, in order. A KeyRun in `parts` has keys that this revision deletes.

    This object never changes. It has a length and an iterator, like the tuple of a revision with fewer changes.
    """

    __slots__ = ("_length", "parts", "revision")

    def __init__(self, revision: int, parts: tuple[KeyValue | KeyRun, ...]) -> None:
        self.revision = revision
        self.parts = parts
        self._length = sum(1 if isinstance(part, KeyValue) else len(part) for part in parts)

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[KeyValue]:
        for part in self.parts:
            if isinstance(part, KeyValue):
                yield part
            else:
                for key in part:
                    yield deletion_of(key, self.revision)

    def wanted(self, wants: Callable[[KeyValue], bool]) -> LargeChanges:
        """Return only the changes for which `wants` is true. `wants` must return the same value for all deletions."""
        deletions = wants(deletion_of(b"", self.revision))
        return LargeChanges(
            self.revision,
            tuple(part for part in self.parts if (wants(part) if isinstance(part, KeyValue) else deletions)),
        )

    def count(self, start: bytes, end: bytes | None) -> int:
        """Return the number of changes with `start` <= key < `end` (None = no upper end)."""
        return sum(
            _is_within(part.key, start, end) if isinstance(part, KeyValue) else part.count(start, end)
            for part in self.parts
        )

    def within(self, start: bytes, end: bytes | None, first: int, limit: int) -> list[KeyValue]:
        """Return at most `limit` changes with `start` <= key < `end`, skipping the first `first`. O(parts + result)."""
        found: list[KeyValue] = []
        for part in self.parts:
            if isinstance(part, KeyValue):
                if not _is_within(part.key, start, end):
                    continue
                if first:
                    first -= 1
                else:
                    found.append(part)
            else:
                below, count = part.below(start), part.count(start, end)
                keys = part.part(below + min(first, count), below + min(first + limit - len(found), count))
                found += [deletion_of(key, self.revision) for key in keys]
                first = max(first - count, 0)
            if len(found) == limit:
                break
        return found


def deletion_of(key: bytes, revision: int) -> KeyValue:
    return KeyValue(key=key, mod_revision=revision)


def _is_within(key: bytes, start: bytes, end: bytes | None) -> bool:
    return start <= key and (end is None or key < end)
