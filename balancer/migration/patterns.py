"""Converts regular expressions. In other products, a match of any part is enough. Ours must match the whole text."""

import re
from typing import Final
from urllib.parse import quote

from balancer.config.schema.path_pattern import PatternError, compile_path_pattern, has_alternatives
from balancer.migration import look_aheads
from balancer.migration.plan import Match

_WITHOUT: Final = re.compile(r"\(\?!((?:[^()\\]|\\.|\((?:[^()\\]|\\.)*\))*)\)")
_ESCAPED: Final = re.compile(r"\[(?:\\.|[^\]\\])*\]|\(\?P?<\w+>|\\[!-~]|\\?([^!-~]|[\"<>])")
"""Finds and captures a character that clients escape in paths.

The pattern skips character classes such as `[a-z]`: it matches them without a capture, so they stay unchanged.
"""
_NAMED: Final = re.compile(r"\(\?<(?=[A-Za-z_])")

_ANY_REST: Final = re.compile(r"(?:\(\?:|\(\?P<\w+>|\\/|\[/\]|\.[*+]|[()/?*+$|])*")
"""The part of a pattern behind a prefix, if it only accepts slashes and any text, such as `(/|$)(.*)`."""


class UnsupportedPatternError(ValueError):
    """Our regular expressions cannot express this pattern."""


def whole(pattern: str, *, ignore_case: bool = False) -> str:
    """Return a pattern that matches a whole text if `pattern` matches a part of it. Raises UnsupportedPatternError."""
    pattern = _NAMED.sub("(?P<", pattern).replace(r"\/", "/")
    pattern = re.sub(r"\((?:\?:)?(?:/\|\$|\$\|/)\)$", "(?:/.*)?$", pattern)  # such as `\.php(/|$)`
    if has_alternatives(pattern) or re.search(r"(?<!\\)[(|]\^|(?<!\\)\$[)|]", pattern):
        made = f".*(?:{pattern}).*"
    else:
        start = "" if pattern.startswith("^") else ".*"
        end = "" if re.search(r"(?<!\\)(?:\\\\)*\$$", pattern) else ".*"
        core = pattern.removeprefix("^")
        made = start + (core if end else core[:-1]) + end
        made = re.sub(r"^(?:\.\*){2,}", ".*", made)
        made = re.sub(r"(?:(?<!\\)\.\*){2,}$", ".*", made)
        if made.endswith("(.*).*"):
            made = made[:-2]
    if ignore_case and re.search(r"[A-Za-z]", re.sub(r"\\.", "", made)):
        made = f"(?i){made}"
    try:
        compile_path_pattern(made)
    except PatternError as error:
        raise UnsupportedPatternError(str(error)) from None
    return made


def leftmost(pattern: str) -> str:
    """Return a pattern whose groups keep their texts in `whole`, where a greedy start would take the last match."""
    return pattern if pattern.startswith(("^", ".*", "(?")) or has_alternatives(pattern) else f"^.*?{pattern}"


def with_escapes(pattern: str) -> str:
    """Return a pattern for paths that also matches escaped characters, such as `%20` for a space."""

    def escape(found: re.Match[str]) -> str:
        return f"(?:{found[0]}|{quote(found[1])})" if found[1] else found[0]

    return _ESCAPED.sub(escape, pattern)


def path_match(pattern: str, *, ignore_case: bool = False) -> Match:
    """Return the condition that `pattern` occurs anywhere in the path. Raises UnsupportedPatternError.

    A negative look-ahead such as `(?!well-known)` becomes an exclusion in the condition, or is spelled out.
    """
    without = _WITHOUT.search(pattern)
    if without is not None:
        start, end = pattern[: without.start()], pattern[without.end() :]
        if has_alternatives(pattern) or not look_aheads.has_one_position(start):
            expanded = look_aheads.expanded(start, without[1], end, ignore_case=ignore_case)
            if expanded is None:
                raise UnsupportedPatternError("the look-ahead can apply at several places of a path")
            return path_match(expanded, ignore_case=ignore_case)
        exception = path_match(
            f"{start}(?:{without[1]})" if "|" in without[1] else start + without[1], ignore_case=ignore_case
        )
        match = path_match(start + end, ignore_case=ignore_case)
        match.excluded = [*match.excluded, exception]
        return match
    made = with_escapes(whole(pattern, ignore_case=ignore_case))
    if made in ("/.*", ".*", ".+"):
        return Match()
    prefix = re.fullmatch(r"(/[\w/-]*/)\.\*", made)
    if prefix is not None:
        return Match(path_prefix=[prefix[1]])
    if re.fullmatch(r"/[\w/-]*", made):
        return Match(path=[made])
    return Match(path_regex=made)


def extensions(pattern: str) -> frozenset[str]:
    """Return the extensions, in lower case, of the paths that `pattern` matches. Empty if they are unknown."""
    found = re.fullmatch(r".*\\\.(?:(\w+)|\((?:\?:)?(\w+(?:\|\w+)*)\))", pattern)
    known = found is not None and not has_alternatives(pattern)
    return frozenset((found[1] or found[2]).lower().split("|")) if found is not None and known else frozenset()


def escaped(text: str) -> str:
    return re.sub(r"([\\.^$|?*+()\[\]{}])", r"\\\1", text)


def prefix_change(pattern: str, to: str) -> dict[str, str] | None:
    """Return our `rewrite` for a replacement that changes only a prefix, such as `^/api/(.*)` by `/v2/$1`.

    Returns {} if the path stays as it is, and None if another part of the path changes.
    """
    to = re.sub(r"(\$is_args|\?)\$args$", "", to)
    found = replaced_prefix(_NAMED.sub("(?P<", pattern), re.sub(r"\$\{?(\w+)\}?", r"\\g<\1>", to))
    if found is None or found[0].rstrip("/") == found[1]:
        return None if found is None else {}
    return {"strip_prefix": found[0], **({"replace_prefix": found[1]} if found[1] else {})}


def glob(text: str, anything: str = ".*") -> str:
    """Return a pattern for a text with the wildcard `*`. `anything` is the pattern for each `*`."""
    return anything.join(escaped(part) for part in text.split("*"))


def removed_prefix(pattern: str, prefix: str) -> str:
    """Return the prefix that a replacement removes. It ends with a slash if `pattern` requires this slash.

    So the prefix `/api/` does not change the path `/api`.
    """
    path = prefix.rstrip("/")
    try:
        needs_slash = bool(path) and re.match(pattern, path) is None
    except re.error:
        needs_slash = False
    return f"{path}/" if needs_slash or not path else path


def replaced_prefix(pattern: str, to: str, *, partly: bool = False) -> tuple[str, str] | None:
    """Return the prefix that a replacement removes, and the prefix that it adds.

    The result is None if the replacement changes another part of paths. With `partly`, the text around the match stays
    in the path. The function tries the replacement on sample paths. These stand for all paths only if the pattern
    tests nothing but the prefix.
    """
    literal = re.match(r"\^?\(?((?:(?:[\w/-]|\\[/-]|\\?\.)(?![*+?{]))*)", pattern)
    if literal is None or not _ANY_REST.fullmatch(pattern, literal.end()) or re.search("[?%]", to):
        return None
    prefix, inserted = literal[1].replace("\\", "").rstrip("/"), set()
    for rest in ("/some/other/page.html", "/folder/", "/x"):
        try:
            found = re.search(pattern, prefix + rest)
            made = "" if found is None else found.expand(to.replace("\\/", "/"))
        except re.error, IndexError:
            return None
        if found is not None and partly:
            made = found.string[: found.start()] + made + found.string[found.end() :]
        if not f"/{made}".endswith(rest):
            return None
        inserted.add(made.removesuffix(rest[1:]).rstrip("/"))
    return (removed_prefix(pattern, prefix), inserted.pop()) if len(inserted) == 1 else None
