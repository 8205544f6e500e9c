"""Finds and removes fields in a head without splitting it. Each field line has a CRLF before it.

`_field_lines.c` looks only at the start of each line, whereas a pattern visits each byte. The twins are its
specification, and replace it if it was not built.
"""

import re
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final

type Names = tuple[bytes, ...]
"""Names in lower case. `-` also stands for `_`, and `?` for any sign but the colon.

PHP and WSGI read both X-User and X_User as HTTP_X_USER. So a client could otherwise forge a field that we set.
"""


def field_names(names: Iterable[str]) -> Names:
    return tuple(sorted({name.lower().encode("ascii") for name in names}))


@lru_cache(maxsize=16)  # all routes ask for the same names
def in_any_spelling(names: frozenset[str]) -> Names:
    """Like `field_names`, but any sign matches any other, because PHP also reads X.User as X-User."""
    return field_names([re.sub("[^A-Za-z0-9]", "?", name) for name in names])


def field_values_twin(lines: bytes, name: bytes) -> list[bytes]:
    """Return the values of the field with exactly this lower-case name."""
    start = name + b":"
    size = len(start)
    return [line[size:].strip(b" \t") for line in lines.split(b"\r\n")[1:] if line[:size].lower() == start]


def joined_values_twin(lines: bytes, name: bytes) -> bytes:
    """Return all values of the field as one (RFC 9110 section 5.3), or b"" if there is none."""
    return b", ".join(field_values_twin(lines, name))


def has_field_twin(lines: bytes, names: Names) -> bool:
    return without_fields_twin(lines, names) != lines


def without_fields_twin(lines: bytes, names: Names) -> bytes:
    if not names:
        return lines
    pattern = _pattern(names)
    pieces = lines.split(b"\r\n")
    return b"\r\n".join(pieces[:1] + [line for line in pieces[1:] if not pattern.match(line)])


@lru_cache(maxsize=1024)  # most routes share their lists of names
def _pattern(names: Names) -> re.Pattern[bytes]:
    spellings = [re.escape(name).replace(rb"\-", b"[-_]").replace(rb"\?", b"[^a-z0-9:]") for name in names]
    return re.compile(b"(?:%b):" % b"|".join(spellings), re.IGNORECASE)


type _Functions = tuple[
    Callable[[bytes, bytes], list[bytes]],
    Callable[[bytes, Names], bool],
    Callable[[bytes, Names], bytes],
    Callable[[bytes, bytes], bytes],
]


def _functions() -> _Functions:
    try:
        from balancer.protocols.http1 import _field_lines as compiled
    except ImportError:
        return field_values_twin, has_field_twin, without_fields_twin, joined_values_twin
    return compiled.field_values, compiled.has_field, compiled.without_fields, compiled.joined_values


_FUNCTIONS: Final = _functions()
field_values: Final = _FUNCTIONS[0]
has_field: Final = _FUNCTIONS[1]
without_fields: Final = _FUNCTIONS[2]
joined_values: Final = _FUNCTIONS[3]
COMPILED: Final = field_values is not field_values_twin
