"""Rewrites the negative look-ahead of a pattern `START(?!WORDS)END`, because our regular expressions have none.

Invariant: the result matches the same paths. A look-ahead tests one position, and START may occur at several.
"""

import re
from collections.abc import Collection
from typing import Final

_FIXED: Final = re.compile(r"(?:\(\?i\))?\^(?:[\w/~.-]|\\[./-]|\[\^/\][+*]/|\((?:\?:)?[\w|-]+\)/)*")
_WORD: Final = re.compile(r"((?:[A-Za-z0-9_/-]|\\[./-]){1,60})(\$|\.\*|)")  # each character nests one more group
_SEGMENT: Final = re.compile(r"([^|()]+)\((?:\?:)?(?:\\?/\|\$|\$\|\\?/)\)")  # such as `well-known(/|$)`
_GROUP: Final = re.compile(r"\((?:\?:)?([^()]+)\)(\$?)")
_ANY_END: Final = ("", ".*", ".*$")


def has_one_position(start: str) -> bool:
    """Whether `start` can match a path in only one way. Then an exclusion can replace the look-ahead."""
    return _FIXED.fullmatch(start) is not None


def expanded(start: str, words: str, end: str, *, ignore_case: bool) -> str | None:
    """Return the pattern without its look-ahead, or None unless the words are literal and any text may follow."""
    if ignore_case or "(?i)" in start:
        words = words.lower()
    words = _SEGMENT.sub(r"\1/|\1$", words)
    if group := _GROUP.fullmatch(words):
        words = "|".join(word + group[2] for word in group[1].split("|"))
    literals = []
    for word in words.split("|"):
        literal = _WORD.fullmatch(word)
        if literal is None:
            return None
        literals.append(literal[1].replace("\\", "") + literal[2].removesuffix(".*"))
    return f"{start}{_complement(literals)}$" if end in _ANY_END else None


def _complement(words: Collection[str]) -> str:
    """Return a pattern for all texts that begin with none of `words`. In these, `$` is the end of the text."""
    initials = sorted({word[0] for word in words} - {"$"})
    if not initials:
        return ".+"
    branches = [f"[^{re.escape(''.join(initials))}].*"]
    for initial in initials:
        rests = [word[1:] for word in words if word[0] == initial]
        if all(rests):
            branches.append(re.escape(initial) + _complement(rests))
    group = f"(?:{'|'.join(branches)})"
    return group if "$" in words else f"{group}?"
