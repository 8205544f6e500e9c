"""Changes the parameters of the directives in a Caddyfile of the campaign, which has one directive on each line."""

import re
from collections.abc import Iterator, Mapping

from balancer.migration.caddy.directives import BLOCKS, MATCHERS, NESTING, ORDER, SITE
from tests.integration.imports.caddy import FILE
from tests.support.every_word.changes import UNKNOWN, Change

REASONS = {
    r"log -> log zzz": "the name of a logger appears nowhere in our logs",
    r"error .*\d+ -> error .*\d+ zzz": "Caddy only logs the text of an error",
    r"(@\w+ )?(header|path)_regexp (agent|static) .* -> .*(agent|static)z .*": "no placeholder uses the name",
    r"import .* -> import .* zzz": "the snippet does not use this argument, so Caddy ignores it, too",
    r"import private .* (@\w+) -> import private .* \1z": "the snippet defines and uses the matcher with this name",
    r"path /\* -> path /\* zzz": "the first pattern matches all paths",
    r"uri replace .*": "only the beginning of paths is replaced, and a note says so",
    r"uri strip_suffix .*": "a note says that all of the directive is left out",
    r"rewrite (/\S* /about.html|@\w+ /\{re\S+) -> .*": "before a backend, its part is closed whatever the new path is",
    r"request_header X-Kind \{kind\} -> .*": "the value is from `map`, so a note says that the field is not set",
    r"default_bind .*": "the site has its own `bind`",
}
_LEFT_OUT = {name for table in (SITE, *BLOCKS.values()) for name in (*table.missing, *table.needless)} | {"admin"}
_LEFT_OUT -= {"index", "method", "protocols", "read_timeout", "resolvers", "try_files"}  # in other blocks
_TAKES_ANY = re.compile(r"(?:X-Kind|forward_auth|hide|index|php_fastcgi|respond|reverse_proxy|to|try_files)\b")
_WORD = re.compile(r'"[^"]*"|`[^`]*`|\S+')


def changes(files: Mapping[str, str]) -> Iterator[Change]:
    lines = files[FILE].splitlines()

    def replaced(start: int, end: int, *new: str) -> dict[str, str]:
        return {FILE: "\n".join([*lines[:start], *new, *lines[end:], ""])}

    at = 0
    while at < len(lines):
        start, end = at, _end(lines, at)
        words = _WORD.findall(lines[at].removesuffix("{"))
        brace = " {" * (end > at + 1)
        at += 1
        if not words or words[0] in ("}", "{block}") or words[0].startswith(("http://", "https://")):
            continue
        if words[0].startswith("("):
            at = at if f"import {words[0][1:-1]}" in files[FILE] else end
        elif words[0] in _LEFT_OUT or words[:2] == ["@gone", "status"]:  # the note is about all of the directive
            at = end
        else:
            old = " ".join(words)
            gone = _belonging(lines, start)
            without = {FILE: "".join(f"{line}\n" for each, line in enumerate(lines) if each not in gone)}
            without = dict(files) if _gets_no_requests(lines, max(gone)) else without
            # A block without requests still has the note about `try_files`, so only the settings count.
            probe = without if words[0] == "try_files" else None
            # Where any word is a valid value, the added word is a changed value.
            is_value = _TAKES_ANY.match(old) or _matcher(lines, start)
            added = replaced(start, at, f"{old} {UNKNOWN}{brace}")
            yield Change(
                f"{old} -> {old} {UNKNOWN}",
                added,
                without if is_value else None,
                probe,
                _alone(old, f"{old} {UNKNOWN}"),
            )
            for index in range(1, len(words)):
                new = " ".join([*words[:index], _other(words[index]), *words[index + 1 :]])
                yield Change(f"{old} -> {new}", replaced(start, at, new + brace), without, probe, _alone(old, new))


def _end(lines: list[str], start: int) -> int:
    """Return the position after the directive that begins at `start`."""
    depth = 0
    for at in range(start, len(lines)):
        depth += lines[at].endswith("{") - (lines[at].strip() == "}")
        if depth <= 0:
            break
    return at + 1


def _matcher(lines: list[str], at: int) -> str:
    """Return the name of the matcher that the line at `at` defines, or is a part of. Otherwise return ""."""
    found = (line.split()[0] for start, line in enumerate(lines[: at + 1]) if line.strip() and _end(lines, start) > at)
    return next((name for name in found if name.startswith(("@", "{args"))), "")


def _alone(*lines: str) -> tuple[dict[str, str], ...]:
    """Return a site for each form of a condition. Returns () for other lines."""
    tests = [re.sub(r"^@\w+ ", "", re.sub(rf"^(?:{'|'.join(NESTING)}) /", "path /", line)) for line in lines]
    sites = tuple({FILE: f":80 {{\n@a {test}\nrespond @a 403\nrespond 200\n}}\n"} for test in tests)
    return sites if MATCHERS.has(tests[0].split()[0]) and not tests[0].startswith("header ") else ()


def _gets_no_requests(lines: list[str], at: int) -> bool:
    """Whether Caddy sorts the line behind an answer for all requests, or for all paths of its `route` block."""
    tops = [next(start for start, line in enumerate(lines) if line.startswith("http://")) + 1]
    while lines[tops[-1]] != "}":
        tops.append(_end(lines, tops[-1]))
    top = max((start for start in tops if start <= at), default=tops[-1])
    name, *args = lines[top].replace("handle_path", "handle").split()
    for other in (lines[start].replace("handle_path", "handle").split() for start in tops if start != top):
        if name in ORDER and other[0] in ("redir", "handle"):
            path = other[1] if other[1].startswith(("/", "@")) else "/*"
            is_earlier = ORDER.index(other[0]) < ORDER.index(name) or (args == ["{"] and other[0] == name)
            if is_earlier and path.endswith("*") and (path == "/*" or "".join(args[:1]).startswith(path[:-1])):
                return True
    return False


def _belonging(lines: list[str], at: int) -> set[int]:
    """Return the positions of all lines of the directive at `at`. A matcher takes its directives with it."""
    name = _matcher(lines, at)
    starts = [start for start, line in enumerate(lines) if name in line.split()] if name else [at]
    return {each for start in starts for each in range(start, _end(lines, start))}


def _other(word: str) -> str:
    if numbers := list(re.finditer(r"\d+", word)) if not word.startswith(("@", "{", "/", "$")) else []:
        last = numbers[-1]
        return f"{word[: last.start()]}{int(last[0]) + 1}{word[last.end() :]}"
    return re.sub(r"(['\")`*]*)$", r"z\1", word, count=1)
