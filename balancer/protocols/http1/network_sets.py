"""The set of networks behind each list of the configuration: `allow`, `deny`, `match.client` and trusted proxies.

The contents of files are live state of the process, like the health of backends. So a ban changes no plan.

Invariant: a file that was not loaded raises KeyError. It never counts as empty, which would open a `deny`.
"""

from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from balancer.config.model.network_lists import is_file
from balancer.protocols.http1.ip_numbers import CLIENTS_REMEMBERED, ip_number, ipv4_of
from balancer.protocols.http1.network_table import UNLISTED, NetworkTable, pack, parse_network

UNIX: Final = "unix"
"""In a list, this word stands for all peers on a Unix socket."""
ALL: Final = "all"
"""In a list, this word stands for every client, even if its address is unknown."""

SHORT: Final = 100  # an event loop may build a set of this size, which takes less than a few milliseconds
SETS_REMEMBERED: Final = 64  # many routes have the same list
RETIRED_MAX: Final = 16  # files that a reload has removed stay for the requests that began before it


class NetworkFiles:
    """The table of each file, by its entry. `version` rises with each change."""

    __slots__ = ("tables", "version")

    def __init__(self) -> None:
        self.tables: dict[str, NetworkTable] = {}
        self.version = 0

    def use(self, files: Mapping[str, bytes]) -> None:
        """Take the lists from all files of a generation."""
        retired = [item for item in self.tables.items() if item[0] not in files]
        self.tables = dict(retired[-RETIRED_MAX:])
        self.update(files)

    def update(self, files: Mapping[str, bytes]) -> None:
        self.tables.update({entry: NetworkTable(packed) for entry, packed in files.items() if is_file(entry)})
        self.version += 1


NETWORK_FILES: Final = NetworkFiles()


class Networks:
    """The networks and files of one list. The caller gives the words UNIX and ALL their meaning."""

    __slots__ = ("_recent", "_version", "_written", "files", "has_all", "has_unix", "is_set")

    def __init__(self, entries: tuple[str, ...]) -> None:
        self.is_set = bool(entries)
        self.has_all = ALL in entries
        self.has_unix = UNIX in entries
        self.files = [entry for entry in entries if is_file(entry)]
        written = [parse_network(entry) for entry in entries if entry not in (ALL, UNIX) and not is_file(entry)]
        self._written = NetworkTable(pack(written)) if written else None
        self._recent: dict[str, int] = {}
        self._version = NETWORK_FILES.version

    def contains(self, address: str) -> bool:
        return self.longest_prefix(address) != UNLISTED

    def longest_prefix(self, address: str) -> int:
        """Return the prefix length of the smallest network that contains the address, or UNLISTED."""
        if not self.is_set:
            return UNLISTED
        if self._version != NETWORK_FILES.version:
            self._version = NETWORK_FILES.version
            self._recent.clear()
        length = self._recent.get(address)
        if length is None:
            if len(self._recent) >= CLIENTS_REMEMBERED:
                self._recent.clear()
            length = self._recent[address] = self._search(address)
        return length

    def _search(self, address: str) -> int:
        version = 4
        value = ipv4_of(address)
        if value < 0:
            number = ip_number(address)
            if number is None:
                return UNLISTED
            version, value = number
        length = UNLISTED if self._written is None else self._written.longest_prefix(version, value)
        for entry in self.files:
            length = max(length, NETWORK_FILES.tables[entry].longest_prefix(version, value))
        return length


# Two caches, so that many short lists do not evict a long one.
_short_set: Final = lru_cache(maxsize=SETS_REMEMBERED)(Networks)
_long_set: Final = lru_cache(maxsize=SETS_REMEMBERED)(Networks)


def networks_of(entries: tuple[str, ...]) -> Networks:
    """Return the cached set. For more than SHORT entries, make the first call in a thread."""
    return _long_set(entries) if len(entries) > SHORT else _short_set(entries)
