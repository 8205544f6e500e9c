"""The spellings of a path that differ only in their case or last slash, and that the paths of some routes may accept.

`case_guards` decides about them. Invariant: the case of a path without capitals costs one comparison, unless a route
has capitals.
"""

import re
from typing import Final
from urllib.parse import quote, unquote

from balancer.config.model import Match
from balancer.routing.last_slash import SlashSpellings, with_other_slash
from balancer.routing.path_beginnings import beginnings

_ESCAPES: Final = re.compile(rb"(?:%[89a-f][0-9a-f])+|(%[0-7][0-9a-f])")
# In a pattern, the letters of escapes, classes and group names are no text of the path.
_WORD: Final = re.compile(r"\\[pP]\{\w+\}|\\.|%\w\w|\[(?:\\.|[^\]\\])*\]|\(\?P?<\w+>|\(\?[a-zA-Z-]+|([A-Za-z]+)")


def lower_case(path: bytes) -> bytes:
    """Return a normalised path in lower case, and normalised again: `/%C3%89T%C3%89` gives `/%C3%A9t%C3%A9`."""
    lower = path.lower()
    return _ESCAPES.sub(_lower_escapes, lower) if b"%" in lower else lower


def _lower_escapes(found: re.Match[bytes]) -> bytes:
    if found[1]:
        return found[1].upper()
    letters = unquote(found[0].decode("ascii"), errors="surrogateescape")
    return quote(letters.lower(), errors="surrogateescape").encode("ascii")


class CaseSpellings:
    """How some conditions spell their paths."""

    __slots__ = ("_by_lower", "_has_capitals", "_lengths", "_slashes", "_words", "is_used")

    def __init__(self) -> None:
        self._by_lower: dict[bytes, set[bytes]] = {}  # the beginnings of the paths; b"" stands for unknown ones
        self._lengths: list[int] = []  # of these keys, in order
        self._words: dict[bytes, bytes] = {}  # the words with capitals in patterns, by their lower case
        self._has_capitals = False
        self._slashes = SlashSpellings()
        self.is_used = False

    def add(self, match: Match) -> None:
        self._slashes.add(match)
        self.is_used = self.is_used or self._slashes.is_used
        pattern = match.path_regex or ""
        if pattern.startswith("(?i)"):
            pattern = ""
        if match.path or match.path_prefix or pattern:
            for beginning in beginnings(match):
                self._add_beginning(beginning)
        for word in _WORD.findall(pattern):
            if word != word.lower():
                self._words[word.lower().encode("ascii")] = word.encode("ascii")
                self._has_capitals = True
        for group in match.any:
            for part in group:
                self.add(part)

    def _add_beginning(self, beginning: bytes) -> None:
        self.is_used = True
        lower = lower_case(beginning)
        self._by_lower.setdefault(lower, set()).add(beginning)
        self._has_capitals = self._has_capitals or lower != beginning
        if len(lower) not in self._lengths:
            self._lengths = sorted([*self._lengths, len(lower)])

    def of(self, path: bytes) -> list[bytes]:
        """Return the other spellings of `path`. Those that keep the end of the path come first."""
        if not path:
            return []
        slashes = self._slashes
        if not self._has_capitals and path.lower() == path:
            return [with_other_slash(path)] if slashes.is_used and slashes.has(path) else []
        spellings = self._in_other_case(path)
        if slashes.is_used and path != b"/":
            other = with_other_slash(path)
            spellings += [each for each in [other, *self._in_other_case(other)] if slashes.has(with_other_slash(each))]
        return spellings

    def _in_other_case(self, path: bytes) -> list[bytes]:
        lower = lower_case(path)
        kept = path if len(path) == len(lower) else lower
        nearest: list[bytes] = []
        others: list[bytes] = []
        for length in self._lengths:
            if length > len(lower):
                break
            known = self._by_lower.get(lower[:length])
            if known is not None:
                for beginning in sorted(known):
                    nearest.append(beginning + kept[length:])
                    others += [beginning + lower[length:], beginning + self._with_words(lower[length:])]
        return [each for each in dict.fromkeys(nearest + others) if each != path]

    def _with_words(self, lower: bytes) -> bytes:
        for word, written in self._words.items():
            lower = lower.replace(word, written)
        return lower
