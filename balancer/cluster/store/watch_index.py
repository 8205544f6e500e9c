"""Index of watchers by key. It is used for every change, so a lookup must not visit all watchers.

Nearly all watches are for one key or for one prefix. To find the watchers of a key, the index first looks up the key
itself. Then it cuts the key to the length of each watched prefix, and looks up the result. Other ranges are compared
with the key one by one.
"""

from collections.abc import Iterator

from balancer.cluster.store.key_space import bounds


def prefix_end(prefix: bytes) -> bytes:
    """Return the range_end for the range of all keys that begin with `prefix`."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else b"\0"


class WatchIndex[W]:
    def __init__(self) -> None:
        self._keys: dict[bytes, dict[W, None]] = {}
        self._prefixes: dict[bytes, dict[W, None]] = {}
        self._lengths: dict[int, int] = {}  # for each length, the number of watched prefixes that have it
        self._others: dict[tuple[bytes, bytes | None], dict[W, None]] = {}

    def add(self, watcher: W, key: bytes, range_end: bytes) -> None:
        if not range_end:
            self._keys.setdefault(key, {})[watcher] = None
        elif _is_prefix(key, range_end):
            if key not in self._prefixes:
                self._prefixes[key] = {}
                self._lengths[len(key)] = self._lengths.get(len(key), 0) + 1
            self._prefixes[key][watcher] = None
        else:
            self._others.setdefault(bounds(key, range_end), {})[watcher] = None

    def remove(self, watcher: W, key: bytes, range_end: bytes) -> None:
        """Remove a watcher. The arguments are the same as for `add`."""
        if not range_end:
            _remove(self._keys, key, watcher)
        elif not _is_prefix(key, range_end):
            _remove(self._others, bounds(key, range_end), watcher)
        elif _remove(self._prefixes, key, watcher):
            self._lengths[len(key)] -= 1
            if not self._lengths[len(key)]:
                del self._lengths[len(key)]

    def __iter__(self) -> Iterator[W]:
        for table in (self._keys, self._prefixes, self._others):
            for watchers in table.values():
                yield from watchers

    def watching(self, key: bytes) -> Iterator[W]:
        """Yield the watchers of this key. Each watcher occurs once, because it has only one range."""
        yield from self._keys.get(key, ())
        for length in self._lengths:
            if length <= len(key):
                yield from self._prefixes.get(key[:length], ())
        for (start, end), watchers in self._others.items():
            if start <= key and (end is None or key < end):
                yield from watchers


def _is_prefix(key: bytes, range_end: bytes) -> bool:
    return range_end == prefix_end(key)


def _remove[K, W](table: dict[K, dict[W, None]], key: K, watcher: W) -> bool:
    """Remove a watcher from `table`. Return whether it was the last one for its key."""
    watchers = table[key]
    del watchers[watcher]
    if not watchers:
        del table[key]
    return not watchers
