"""The lists of networks in a configuration.

`{file: PATH}` is the entry `file:PATH`, which is also the key of its content among the files of a generation.

Invariant: the entry stays in its list, whatever the file contains. So an empty file never looks like an unset key.
"""

from collections.abc import Iterator
from typing import Final

from balancer.config.model.config import Config
from balancer.config.model.listeners import Listener
from balancer.config.model.routes import Route

FILE: Final = "file:"


def is_file(entry: str) -> bool:
    return entry.startswith(FILE)


def network_lists(part: Listener | Route) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield each list of `part`, after the key below which it stands."""
    yield "allow", part.allow
    yield "deny", part.deny
    skipped = () if part.access_log is None else part.access_log.skip or ()
    left = [("access_log", each.match) for each in skipped]
    if isinstance(part, Route):
        left.append(("match", part.match))
    else:
        yield "trusted_proxies", part.trusted_proxies
        yield "proxy_protocol", part.proxy_protocol
    seen: set[int] = set()  # nested named conditions can repeat a part exponentially often
    while left:
        key, match = left.pop()
        if id(match) not in seen:
            seen.add(id(match))
            yield key, match.client
            left += [(key, inner) for group in (*match.any, match.none) for inner in group]


def network_files(config: Config) -> list[str]:
    """Return each entry that names a file, once."""
    parts: tuple[Listener | Route, ...] = (*config.listeners, *config.routes)
    lists = dict.fromkeys(entries for part in parts for _, entries in network_lists(part))
    return list(dict.fromkeys(entry for entries in lists for entry in entries if is_file(entry)))
