"""Respells the paths of a condition as requests usually have them: `@` without an escape, and `é` with escapes."""

import re
from typing import Final
from urllib.parse import quote

from msgspec.structs import replace

from balancer.config.model import Match
from balancer.protocols.http1.target import with_plain_signs

# Classes and quoted parts stay, because an escape cannot replace a character there.
_PART: Final = re.compile(
    r"""\\Q.*?(?:\\E|\Z)
    |\[\^?\]?(?:\[:\^?\w+:\]|\\.|[^\]\\])*\]
    |\\?(?P<escape>%[0-9A-Fa-f]{2})(?![*+?{])
    |\\?(?P<unsent>[^!-~])
    |\\.""",
    re.DOTALL | re.VERBOSE,
)


def usual_spelling(match: Match) -> Match:
    return replace(
        match,
        path=match.path and _path(match.path),
        path_prefix=match.path_prefix and _path(match.path_prefix),
        path_regex=match.path_regex and _PART.sub(_pattern_part, match.path_regex),
        any=tuple(tuple(map(usual_spelling, group)) for group in match.any),
    )


def _path(path: str) -> str:
    return with_plain_signs(path.encode()).decode()


def _pattern_part(part: re.Match[str]) -> str:
    if part["escape"]:
        return re.escape(_path(part["escape"].upper()))
    if part["unsent"]:
        return f"(?:{quote(part['unsent'])})"
    return part[0]
