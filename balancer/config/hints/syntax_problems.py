"""Messages for text that is not valid YAML: they show the position of the mistake and how to correct it."""

import re
from contextlib import suppress
from itertools import chain
from typing import TYPE_CHECKING

import yaml

from balancer.config.hints.look_alikes import in_structure

if TYPE_CHECKING:
    from yaml._yaml import Mark as CMark
    from yaml.error import Mark as PlainMark

    Mark = CMark | PlainMark

type Spot = tuple[int, int]  # line and column, counted from 1

DEPTH_MAX = 32  # the deepest key of the schema is at level 7
TOO_DEEP = f"nested more than {DEPTH_MAX} levels deep, which no configuration needs"

_STARTS = ("while scanning a quoted scalar", "while scanning an alias", "while scanning an anchor")
_PLAIN_HINTS = {
    "*": 'an unquoted * starts a YAML alias; quote it, such as "*.example.com"',
    "&": "an unquoted & starts a YAML anchor; quote the value",
    "@": "a value cannot start with @ in YAML; quote it",
    "`": "a value cannot start with ` in YAML; quote it",
    "%": "a value cannot start with % in YAML; quote it",
    "\t": "a tab; YAML is indented with spaces only",
}


_ESCAPED_QUOTES = {'"': '\\"', "'": "''"}
_LINES_MAX = 500  # at most this number of lines before an error are searched for its cause
_LINE = re.compile(r"\r\n|\r|\n")  # the line ends of libyaml; str.splitlines would also split at other characters
_LEFT_OVER = re.compile(r" *(?:(```|~~~)|<{7} |={7}$|>{7} )")


def spot_of(mark: Mark | None) -> Spot:
    return (mark.line + 1, mark.column + 1) if mark is not None else (1, 1)


def syntax_problem(text: str, error: yaml.MarkedYAMLError) -> tuple[Spot, str]:
    """Return the position of a syntax error, and a message with advice."""
    lines = _LINE.split(text)
    if not lines[-1]:
        del lines[-1]
    context = spot_of(error.context_mark)
    spot = spot_of(error.problem_mark)
    if error.context in _STARTS or spot[0] > len(lines):
        # The mistake is at the beginning of the value, such as a wrong * or &, or a quote that is never closed.
        spot = context
    if spot[0] > len(lines):
        spot = (len(lines), len(lines[-1]) + 1)
    problem = error.problem or "cannot be read as YAML"
    # libyaml 0.2.6 has its own nesting limit. It reads ahead, so it reaches that limit before we reach ours.
    if "nesting depth" in problem:
        return spot, TOO_DEEP
    return (
        _pasted(lines, context[0], spot[0])
        or _closed_too_late(text, lines, spot)
        or (spot, _in_words(lines[spot[0] - 1], spot, error, context[0]))
    )


def _closed_too_late(text: str, lines: list[str], spot: Spot) -> tuple[Spot, str] | None:
    """Detect a missing closing quote. Return the position of the opening quote and a message, or None.

    A quoted text may end right before the error at `spot`. Then its own closing quote is probably missing, and the
    parser has taken the opening quote of a later text as its end.
    """
    quoted = None
    with suppress(yaml.YAMLError):  # the scan ends at the error
        for token in yaml.scan(text, Loader=yaml.CSafeLoader):
            if spot_of(token.start_mark) >= spot:
                break
            quoted = token if isinstance(token, yaml.ScalarToken) and token.style in _ESCAPED_QUOTES else None
    if quoted is None or quoted.style is None:
        return None
    end = spot_of(quoted.end_mark)
    if end[0] != spot[0] or lines[end[0] - 1][end[1] - 1 : spot[1] - 1].strip():
        return None
    began = spot_of(quoted.start_mark)
    where = "in this line" if began[0] == end[0] else f"only in line {end[0]}"
    sign = _ESCAPED_QUOTES[quoted.style]
    message = f"the quote that opens here is closed {where}, and more text follows; "
    return began, f"{message}close it earlier, or write {sign} for a quote inside the text"


def _pasted(lines: list[str], first: int, last: int) -> tuple[Spot, str] | None:
    """Search for remains of copied or merged text. Return the position and a message, or None.

    The search covers the first line of the file, and the lines from `first` to `last`.
    """
    for number in chain((1,), range(max(first, last - _LINES_MAX), last + 1)):
        line = lines[number - 1]
        found = _LEFT_OVER.match(line)
        if found is not None and found[1]:
            return (number, 1), f"{found[1]} is a Markdown fence around the text; remove this line, and the other one"
        if found is not None:
            return (number, 1), "a conflict of a merge is left here; keep one of its two sides, and remove its marks"
        sign = in_structure(line)
        if sign is not None:
            return (number, sign[0] + 1), sign[1]
    return None


def _in_words(written: str, spot: Spot, error: yaml.MarkedYAMLError, began: int) -> str:
    """Return a message about the error at `spot`. `written` is the line with the error. `began` is the line at which
    the parser began to read this value.
    """
    problem = error.problem or "cannot be read as YAML"
    sign = written[spot[1] - 1 : spot[1]]
    if error.context == "while scanning a quoted scalar" and problem == "found unexpected end of stream":
        return "the quote that opens here is never closed"
    if "invalid Unicode character escape" in problem:
        return "an escape here is one half of a character; write the character itself, or both halves"
    if sign in _PLAIN_HINTS:
        return _PLAIN_HINTS[sign]
    if re.match(r" *\t", written):
        return _PLAIN_HINTS["\t"]
    if "${" in written:
        return f"not valid YAML ({problem}); inside [ ] and {{ }} a value with ${{...}} must be quoted"
    if sign == ":" and re.search(r"::[\]},]", written):
        return 'inside [ ] and { } an address that ends with : must be quoted, such as "fd00::"'
    if "mapping values are not allowed" in problem:
        return "not valid YAML: a second colon in this line; quote a value that contains `: `, or check the indentation"
    reason = f"{error.context} (line {began}): {problem}" if error.context else problem
    return f"not valid YAML: {reason}; check the indentation, brackets and quotes around here"


def character_problem(text: str, error: yaml.reader.ReaderError) -> tuple[Spot, str]:
    before = text.encode()[: error.position].decode("utf-8", "replace")  # the position counts bytes
    lines = _LINE.split(before)
    code = error.character if isinstance(error.character, int) else ord(error.character)
    return (len(lines), len(lines[-1]) + 1), f"the character U+{code:04X} is not allowed in YAML; remove it"
