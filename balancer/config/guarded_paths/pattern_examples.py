"""Makes a few texts that a regular expression (RE2) probably matches. Callers test each with the real matcher."""

import re
from functools import lru_cache
from itertools import islice, product
from typing import Final

from balancer.config.schema.path_pattern import matcher_of

EXAMPLES_MAX: Final = 24  # for each part of a pattern, because alternatives multiply
_REPEATS_MAX: Final = 64
_CHARACTERS: Final = "x1X/.-_" + "".join(map(chr, range(0x21, 0x7F)))  # for a class, the first that fits
_TOKEN: Final = re.compile(
    r"""(?P<silent>[\^$]|\\[AzbB]|\(\?[a-zA-Z-]+\))
    |(?P<open>\((?:\?P?<\w+>|\?[a-zA-Z-]*:)?)
    |(?P<repeat>[*+?]|\{(?P<least>\d+)(?:,\d*)?\})\??
    |\\Q(?P<quoted>.*?)(?:\\E|\Z)
    |(?P<several>\.|\[\^?\]?(?:\[:\^?\w+:\]|\\.|[^\]\\])*\]|\\[dDwWS]|\\x\w\w)
    |\\?(?P<literal>.)""",
    re.DOTALL | re.VERBOSE,
)


@lru_cache(maxsize=1024)
def examples_of(pattern: str) -> tuple[str, ...]:
    """`pattern` must be valid."""
    groups: list[list[list[list[str]]]] = [[[]]]  # the open groups, their alternatives, and the examples of each item
    for token in _TOKEN.finditer(pattern):
        items = groups[-1][-1]
        if token["open"]:
            groups.append([[]])
        elif token[0] == "|":
            groups[-1].append([])
        elif token[0] == ")" and len(groups) > 1:
            group = _of_group(groups.pop())
            groups[-1][-1].append(group)
        elif token["repeat"] and items:
            least = int(token["least"] or token["repeat"] == "+")
            items[-1] = [each * min(least, _REPEATS_MAX) for each in items[-1]] if least else [*items[-1], ""]
        elif token["several"]:
            items.append([_member_of(token["several"])])
        elif not token["silent"]:
            items.append([token["literal"] or token["quoted"] or ""])
    texts = _of_group(groups[0])
    return tuple(dict.fromkeys(text if text.startswith("/") else f"/{text}" for text in texts))


def _of_group(alternatives: list[list[list[str]]]) -> list[str]:
    each_has = max(EXAMPLES_MAX // len(alternatives), 2)
    return ["".join(parts) for items in alternatives for parts in islice(product(*items), each_has)]


@lru_cache(maxsize=256)
def _member_of(characters: str) -> str:
    matcher = matcher_of(characters)
    return next((each for each in _CHARACTERS if matcher.matches(each.encode())), "x")
