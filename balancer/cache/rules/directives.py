"""Reads the directives of Cache-Control (RFC 9111 section 5.2) and CDN-Cache-Control (RFC 9213).

The result maps each name in lower case to its argument, or to b"" if it has none. A mistake in a field never makes a
response more public, and never makes it fresh for longer.
"""

import re
from collections.abc import Sequence
from typing import Final

from balancer.protocols.http1.message import TOKEN

type Directives = dict[bytes, bytes]

SECONDS_MAX: Final = 2**31  # RFC 9111 section 1.2.2
_TIMES: Final = (b"max-age", b"s-maxage", b"stale-while-revalidate", b"stale-if-error")
_PROHIBITION: Final = re.compile(rb"\b(?:private|no-store|no-cache)\b")

# The quantifiers are possessive, so that matching takes linear time for any input.
_QUOTED: Final = rb'"(?>(?:[^"\\]|\\.)*)"'
_DIRECTIVE: Final = re.compile(rb"[ \t,]*+(%b+)(?:=(%b+|%b))?[ \t]*+(?:,|\Z)" % (TOKEN, TOKEN, _QUOTED))

# A member of a dictionary in a structured field (RFC 8941 section 3.2). No directive has a list as its value.
_KEY: Final = rb"[a-z*][a-z0-9_.*-]*+"
_ITEM: Final = rb"(?:-?[0-9]{1,15}(?:\.[0-9]{1,3})?|%b|[A-Za-z*][\w!#$%%&'*+.^`|~:/-]*+|:[\w+/=]*+:|\?[01])" % _QUOTED
_MEMBER: Final = re.compile(
    rb"(%b)(?:=(%b))?(?>(?:; *+%b(?:=%b)?)*)[ \t]*+(?:,[ \t]*+(?!\Z)|\Z)" % (_KEY, _ITEM, _KEY, _ITEM)
)


def seconds(argument: bytes) -> int:
    """Return the time in an argument or in Age. The result is 0 if it is not a whole number."""
    if not argument.isdigit():
        return 0
    digits = argument.lstrip(b"0")
    return SECONDS_MAX if len(digits) > 10 else min(int(digits or b"0"), SECONDS_MAX)


def general(values: Sequence[bytes]) -> Directives:
    """Return the directives of Cache-Control. A field that cannot be read counts as `no-store`."""
    text = b",".join(values).lower().rstrip(b" \t,")
    directives: Directives = {}
    position = 0
    while position < len(text):
        found = _DIRECTIVE.match(text, position)
        if found is None:
            return {b"no-store": b""}
        name, argument = found[1], (found[2] or b"").strip(b'"')
        if name not in directives or seconds(argument) < seconds(directives[name]):  # the shorter time counts
            directives[name] = argument
        position = found.end()
    return directives


def targeted(values: Sequence[bytes]) -> Directives:
    """Return the directives of CDN-Cache-Control. An empty result means that Cache-Control and Expires apply."""
    text = b", ".join(values)
    directives: Directives = {}
    position = 0
    while position < len(text):
        found = _MEMBER.match(text, position)
        if found is None or (found[1] in _TIMES and not (found[2] or b"").isdigit()):
            # RFC 9213 ignores an invalid field. But a word like `Private` in it shows that the backend forbids shared
            # caching, so we obey.
            return {b"no-store": b""} if _PROHIBITION.search(text.lower()) else {}
        if found[2] != b"?0":  # the Boolean false
            directives[found[1]] = found[2] or b""
        position = found.end()
    return directives
