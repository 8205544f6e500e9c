"""The paths that differ from a guarded one only in their last slash. `case_guards` decides about them.

Invariant: a path costs one lookup in a set, and one test for each pattern that has its beginning.
"""

import re
from typing import Final

from balancer.config.model import Match
from balancer.config.schema.path_pattern import common_beginning, matcher_of
from balancer.config.schema.pattern_matcher import Matcher
from balancer.routing.match import normal_pattern

_MAY_END_WITH_SLASH: Final = re.compile(r"/(?:[()$|?]|\Z|(?:\.|\[[^\]]*\]|\\\w)[*?])")
_ANY_DIRECTORY: Final = b"/unnamed-7q/"


def with_other_slash(path: bytes) -> bytes:
    return path[:-1] if path.endswith(b"/") else path + b"/"


class _Patterns:
    """Patterns by their beginnings."""

    __slots__ = ("_by_beginning", "lengths")

    def __init__(self) -> None:
        self._by_beginning: dict[bytes, dict[str, Matcher]] = {}
        self.lengths: list[int] = []

    def add(self, pattern: str) -> None:
        beginning = common_beginning(pattern)
        self._by_beginning.setdefault(beginning, {})[pattern] = matcher_of(pattern)
        if len(beginning) not in self.lengths:
            self.lengths.append(len(beginning))

    def match(self, path: bytes) -> bool:
        for length in self.lengths:
            matchers = self._by_beginning.get(path[:length])
            if matchers is not None:
                for matcher in matchers.values():
                    if matcher.matches(path):
                        return True
        return False


class SlashSpellings:
    """The paths that some conditions accept after a last slash is added or removed."""

    __slots__ = ("_directories", "_paths", "_patterns", "is_used")

    def __init__(self) -> None:
        self._paths: set[bytes] = set()
        self._patterns = _Patterns()
        self._directories = _Patterns()  # the patterns that can name a path with a last slash
        self.is_used = False

    def add(self, match: Match) -> None:
        """Add the paths of `match` itself, without those of its parts."""
        for path in (match.path, match.path_prefix if (match.path_prefix or "").endswith("/") else None):
            if path is not None and path != "/":
                self._paths.add(with_other_slash(normal_pattern(path)))
                self.is_used = True
        pattern = match.path_regex
        if pattern is not None:
            self._patterns.add(pattern)
            # A rule against all listings, such as `.*/`, names no page.
            if _MAY_END_WITH_SLASH.search(pattern) and not matcher_of(pattern).matches(_ANY_DIRECTORY):
                self._directories.add(pattern)
            self.is_used = True

    def has(self, path: bytes) -> bool:
        if path in self._paths:
            return True
        if path.endswith(b"/"):
            return len(path) > 1 and self._patterns.match(path[:-1])
        return len(self._directories.lengths) > 0 and self._directories.match(path + b"/")
