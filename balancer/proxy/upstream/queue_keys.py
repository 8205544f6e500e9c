"""Reads the two values of a request that decide its place in a queue: `priority` of the route, and `fair_by` of the
pool. Only requests that must wait need them.

Invariant: each request gets valid values, whatever its client has sent.
"""

import re
from collections.abc import Collection
from functools import partial
from typing import Final
from zlib import crc32

from balancer.config.model.routes import PRIORITY_MAX
from balancer.config.model.value_names import is_known
from balancer.errors import ProtocolError
from balancer.proxy.upstream.affinity import key_getter
from balancer.routing.values import RequestValues, Text, unescaped

_NUMBER: Final = re.compile(rb"[+-]?[0-9]{1,9}")


def key_text(text: str, groups: Collection[str] = ()) -> Text:
    """Compile the template of `priority` or `fair_by`. `groups` are the groups of the route's `path_regex`."""
    return Text(text, unescaped, known=partial(is_known, captures=groups), getter_of=key_getter)


_BY_ADDRESS: Final = key_text("{client}")


def priority_in(text: Text, values: RequestValues) -> int:
    """Return the priority of a request. Numbers are clamped to the valid range. Any other text counts as 0."""
    number = _filled(text, values).strip()
    return max(-PRIORITY_MAX, min(int(number), PRIORITY_MAX)) if _NUMBER.fullmatch(number) else 0


def client_of(fair_by: Text, values: RequestValues) -> bytes:
    return _filled(fair_by, values)


def client_number(fair_by: Text | None, values: RequestValues) -> int:
    """Return a number above 0 for the client of a request, which is the same in all workers."""
    return crc32(_filled(fair_by or _BY_ADDRESS, values)) + 1


def _filled(text: Text, values: RequestValues) -> bytes:
    try:
        return text.fill(values)
    except ProtocolError:  # the path is not valid; the backend decides how to answer
        return b""
