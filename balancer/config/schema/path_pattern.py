"""Compiles the patterns of `path_regex` with RE2, which matches in linear time.

Clients choose the paths. An engine that backtracks, like Python's, can spend minutes on a path of 8 KB.
"""

import functools
import re
from collections.abc import Callable
from typing import Any

from balancer.config.schema.pattern_matcher import Matcher
from balancer.errors import BalancerError

# The memory limit of RE2 for one pattern, in bytes. At this limit, RE2 drops cached states of its automaton.
MAX_MEMORY = 1 << 20
# `matches_no_path` asks RE2 for the first and the last text, in sort order, that a pattern can match. RE2 cuts both
# texts to this length. Usually, the first byte is enough for a decision. More bytes give tighter bounds for a pattern
# such as `/a`.
_RANGE_BYTES = 8
_BEGINNING_BYTES = 64  # like _RANGE_BYTES, but for `common_beginning`


class PatternError(BalancerError):
    """The pattern is not valid in RE2. The message has the reason."""


def compile_path_pattern(pattern: str) -> Callable[[bytes], bool]:
    """Return a function that tests a whole path in O(length of the path). Raises PatternError."""
    return matcher_of(pattern).matches


@functools.lru_cache(maxsize=256)  # a route and its rewrite share one; without that, they only match twice
def matcher_of(pattern: str) -> Matcher:
    return Matcher(pattern, _compiled(pattern))


def capturing_matcher(pattern: str) -> Matcher:
    """Return the matcher of a valid pattern whose groups each request needs."""
    compiled = _compiled(pattern, capture=True)
    matcher = matcher_of(pattern)
    matcher.capture_with(compiled, _group_numbers(compiled))
    return matcher


def _group_numbers(compiled: Any) -> dict[str, int]:
    numbers = {str(number): number for number in range(1, compiled.groups + 1)}
    numbers.update((name.decode("ascii"), number) for name, number in compiled.groupindex.items())
    return numbers


class Groups:
    """The groups of a pattern that texts of the route can contain: `{1}`, or `{name}` for `(?P<name>...)`.

    `match` is like `capture`, but returns None if the pattern does not match.
    """

    __slots__ = ("match", "names")

    def __init__(self, pattern: str | None, *, always: bool = False) -> None:
        """`pattern` must be valid. Without `always`, a pattern without groups is not compiled and cannot match."""
        self.names: tuple[str, ...] = ()
        if pattern is not None and (always or "(" in pattern):
            compiled = _compiled(pattern, capture=True)
            numbers = _group_numbers(compiled)
            self.names = tuple(numbers)
            self.match = Matcher(pattern, compiled, numbers).groups

    def capture(self, path: bytes) -> dict[str, bytes]:
        """Return the text of each group in `path`. A group that matched nothing is left out. O(len(path))."""
        return self.match(path) or {}


def matches_no_path(pattern: str) -> bool:
    r"""Whether it is certain that `pattern` matches no path. All paths begin with `/`, except for `*` in OPTIONS
    requests. Raises PatternError.

    RE2 reports the first and the last text, in sort order, that can match. For the pattern `\.php`, both texts begin
    with a dot, so no path can match.
    """
    import re2

    try:
        least, most = _compiled(pattern).possiblematchrange(_RANGE_BYTES)
    except re2.error:  # the pattern is too large for this analysis
        return False
    if re.fullmatch(r"(?:\\\.|[\w()|?:$^~#-])+", pattern):  # no part matches a slash, as in \.bak$|~$
        return True
    return (most < b"/" or least >= b"0") and not least <= b"*" <= most  # 0 is the character after /


@functools.lru_cache(maxsize=64)  # a route needs it twice, and many hosts have the same patterns
def common_beginning(pattern: str) -> bytes:
    """Return the common beginning of all paths that `pattern` matches. Returns b"" if there is none."""
    import re2

    try:
        least, most = _compiled(pattern).possiblematchrange(_BEGINNING_BYTES)
    except re2.error:  # the pattern is too large for this analysis
        return b""
    length = 0
    while length < min(len(least), len(most)) and least[length] == most[length]:
        length += 1
    return bytes(least[:length])


def folded_beginning(pattern: str) -> bytes:
    """Like `common_beginning`, for texts in lower case. So a pattern that ignores the case has a beginning, too."""
    beginning = common_beginning(re.sub(r"^\(\?i\)(?![*+?{])", "", pattern))
    return beginning.lower() if beginning.isascii() else b""


def has_alternatives(pattern: str) -> bool:
    """Whether the pattern has a `|` outside of parentheses."""
    if "|" not in pattern:
        return False
    inner, outer = "", re.sub(r"\\.|\[[^\]]*\]", "", pattern)
    while inner != outer:
        inner, outer = outer, re.sub(r"\([^()]*\)", "", outer)
    return "|" in outer


def with_any_beginning(pattern: str) -> str:
    """Return a pattern that matches a whole path if `pattern` matches any part of the path.

    Users of other engines expect this behaviour.
    """
    core = re.sub(r"(?<!\\)\$$", "", pattern)
    beginning = "/" if core.lstrip("(").startswith("^") else ".*"
    core = re.sub(r"(^|(?<!\\)[(|])\^+", r"\1", core)  # each alternative may have its own ^
    return f"{beginning}({core})" if "|" in re.sub(r"\([^()]*\)", "", core) else beginning + core


@functools.lru_cache(maxsize=8)  # a table of routes needs each pattern twice
def _compiled(pattern: str, *, capture: bool = False) -> Any:
    import re2  # imported here, because it takes 14 ms and 2 MB in each process, and few configurations need it

    options = re2.Options()
    options.encoding = re2.Options.Encoding.LATIN1  # a path consists of bytes
    options.max_mem = MAX_MEMORY
    options.never_capture = not capture
    options.log_errors = False
    try:
        return re2.compile(pattern.encode("utf-8"), options)
    except re2.error as error:
        raise PatternError(error.args[0].decode("utf-8", "replace")) from None
