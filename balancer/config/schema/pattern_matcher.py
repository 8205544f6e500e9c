"""Matches texts against a compiled pattern of RE2. Hot path.

A request fails most patterns of a site, and a call of RE2 is expensive. So a search for a literal of the pattern comes
first. Invariant: that search only refuses texts that RE2 would refuse, too.
"""

import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

Spans = list[tuple[int, int]]
"""The offsets of the whole match, and of each group. They are -1 for what has not matched."""

_FLAGS: Final = re.compile(r"\(\?[ims]+\)")
# Only the usual parts of https://github.com/google/re2/wiki/Syntax. Anything else is `unknown`.
_TOKEN: Final = re.compile(
    r"""(?P<literal>[\w/,;=%~:@!&' -]|\\[!-/:-@\[-`{-~])
    |(?P<repeat>[*+?]|\{\d+(?:,\d*)?\})
    |(?P<open>\((?:\?[ims]*:|\?P?<\w+>|(?!\?)))
    |(?P<close>\))
    |(?P<bar>\|)
    |(?P<other>[.^$]|\\[dDwWsSbBAz]|\[(?!\^?\])(?:[^\[\]\\]|\\[\WdDwWsS])+\])
    |(?P<unknown>.)""",
    re.ASCII | re.DOTALL | re.VERBOSE,
)


def required_literal(pattern: str) -> bytes:
    """Return a text that each match of a valid pattern contains, or b"" if none is known. Only ASCII is understood."""
    runs = [""]
    depth = 0
    for token in _TOKEN.finditer(pattern):
        kind = token.lastgroup
        if kind == "unknown" or (kind == "bar" and depth == 0):
            return b""
        if kind == "literal" and depth == 0:
            runs[-1] += token[0][-1]
            continue
        if kind == "repeat":
            runs[-1] = runs[-1][:-1]
        elif kind == "open":
            depth += 1
        elif kind == "close":
            depth -= 1
        runs.append("")
    telling = [run for run in runs if run != "/"]  # each path has a slash
    return max(telling, key=len, default="").encode("ascii")


class Matcher:
    """Compares whole texts with `compiled`, which RE2 has made from `pattern`."""

    __slots__ = ("_folds", "_latest", "_literal", "_match", "_numbers")

    def __init__(self, pattern: str, compiled: Any, numbers: dict[str, int] | None = None) -> None:
        """`numbers` has the number of each group, by name."""
        flags = _FLAGS.match(pattern)
        literal = required_literal(pattern if flags is None else pattern[flags.end() :])
        self._folds = flags is not None and "i" in flags[0] and literal.lower() != literal.upper()
        self._literal = literal.lower() if self._folds else literal
        self._match = _match_function(compiled)
        self._numbers = list((numbers or {}).items())
        self._latest: tuple[bytes, Spans] | None = None

    def capture_with(self, compiled: Any, numbers: dict[str, int]) -> None:
        """From now on, `matches` also finds the groups, so that `groups` needs no second match of the same text."""
        self._match = _match_function(compiled)
        self._numbers = list(numbers.items())

    def matches(self, text: bytes) -> bool:
        captures = bool(self._numbers)
        spans = self._spans(text)
        if spans is not None and captures:
            self._latest = text, spans
        return spans is not None

    def groups(self, text: bytes) -> dict[str, bytes] | None:
        """Return the groups that have matched, or None if the pattern does not match."""
        latest = self._latest
        spans = latest[1] if latest is not None and latest[0] == text else self._spans(text)
        if spans is None:
            return None
        groups = {}
        for name, number in self._numbers:
            start, end = spans[number]
            if start >= 0:
                groups[name] = text[start:end]
        return groups

    def _spans(self, text: bytes) -> Spans | None:
        if self._literal not in (text.lower() if self._folds else text):
            return None
        spans = self._match(text, 0, len(text))
        return spans if spans[0][0] >= 0 else None


def _match_function(compiled: Any) -> Callable[[bytes, int, int], Spans]:
    """The library's Python wrapper takes longer than RE2. What it calls is private, so a release may change that."""
    try:
        direct = partial(compiled._regexp.Match, compiled._regexp.Anchor.ANCHOR_BOTH)
        is_known = direct(b"/", 0, 1) == _public_match(compiled, b"/", 0, 1)
    except AttributeError, TypeError:
        is_known = False
    return direct if is_known else partial(_public_match, compiled)


def _public_match(compiled: Any, text: bytes, start: int, end: int) -> Spans:
    match = compiled.fullmatch(text, start, end)
    return [(-1, -1) if match is None else match.span(number) for number in range(compiled.groups + 1)]
