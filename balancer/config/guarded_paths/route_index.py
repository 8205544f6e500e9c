"""Finds the routes that may apply to some hosts and paths, so that a long file need not compare all pairs."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from functools import cached_property


class _ByBeginning:
    """Positions of routes, by the beginnings of their paths."""

    def __init__(self) -> None:
        self.positions: dict[str, list[int]] = {}

    @cached_property
    def _lengths(self) -> set[int]:
        return set(map(len, self.positions))

    @cached_property
    def _sorted(self) -> list[str]:
        return sorted(self.positions)

    def above(self, path: str) -> Iterator[int]:
        for length in self._lengths:
            yield from self.positions.get(path[:length], ())

    def below(self, path: str) -> Iterator[int]:
        for place in range(bisect_left(self._sorted, path), len(self._sorted)):
            if not self._sorted[place].startswith(path):
                return
            yield from self.positions[self._sorted[place]]


class RouteIndex:
    """`routes` has the hosts of each route, and the beginnings of its paths. Results are positions in it, in order."""

    def __init__(self, routes: Iterable[tuple[Iterable[str], Iterable[str]]]) -> None:
        self._by_host: dict[str, _ByBeginning] = {}  # "" has the routes without hosts
        for position, (hosts, beginnings) in enumerate(routes):
            for host in hosts or ("",):
                paths = self._by_host.get(host) or self._by_host.setdefault(host, _ByBeginning())
                for beginning in beginnings:
                    paths.positions.setdefault(beginning, []).append(position)
        self._has_wildcards = any(host.startswith("*") for host in self._by_host)

    def for_request(self, host: str, path: str) -> list[int]:
        return sorted({position for paths in self._covering(host) for position in paths.above(path)})

    def overlapping(self, hosts: Iterable[str], beginnings: Iterable[str]) -> list[int]:
        """Without `hosts`, the routes of all hosts count."""
        tables = {paths for host in hosts or ("*",) for paths in (*self._covering(host), *self._covered(host))}
        found = {each for paths in tables for path in beginnings for each in (*paths.above(path), *paths.below(path))}
        return sorted(found)

    def _covering(self, host: str) -> list[_ByBeginning]:
        wildcards = [f"*{host[at:]}" for at, sign in enumerate(host) if sign == "."] if self._has_wildcards else ()
        return [self._by_host[name] for name in ("", host, *wildcards) if name in self._by_host]

    def _covered(self, host: str) -> list[_ByBeginning]:
        if not host.startswith("*"):
            return []
        return [paths for name, paths in self._by_host.items() if name.endswith(host[1:])]
