"""Keeps the responses behind a login or an allowlist out of shared caches in front, such as a CDN.

Such a cache recognises at most Authorization as a login (RFC 9111 section 3.5), and that of nginx not even this.
Invariant: after all configured changes, the Cache-Control of a response has `public`, `private` or `no-store`.
A 304 may have none, which keeps that of the stored response.
"""

import re
from functools import partial
from typing import Final

from balancer.protocols.http1.field_lines import field_names, field_values, has_field, without_fields
from balancer.protocols.http1.forwarding import Edit
from balancer.routing.edits import (
    RouteEdits,
    VaryingEdits,
    as_private,
    is_private,
    one_after_the_other,
    restore_cache_fields,
)
from balancer.routing.values import RequestValues

_DIRECTIVE: Final = re.compile(rb'(?:[^,"]|"[^"]*"?)+')
_CACHE_CONTROL: Final = field_names(("cache-control",))
# Caches prefer the fields that are meant for them to Cache-Control.
_REPLACED: Final = field_names(
    (
        *("cache-control", "cdn-cache-control", "cloudflare-cdn-cache-control"),
        *("edge-control", "surrogate-control", "x-accel-expires"),
    )
)


def private_unless_public(lines: bytes) -> bytes:
    if not has_field(lines, _REPLACED):
        return lines + b"\r\nCache-Control: private"
    directives = _directives(lines)
    is_unshared = b"private" in directives or b"no-store" in directives
    if b"public" in directives and not is_unshared:
        return lines
    kept = [each for each in directives if not each.startswith((b"public", b"s-maxage", b"private="))]
    value = b", ".join(kept if is_unshared else [*kept, b"private"])
    return without_fields(lines, _REPLACED) + b"\r\nCache-Control: " + value


def always_private(lines: bytes) -> bytes:
    """Also overrule `public`. The response may be a 304, in which a lone `private` would end a stored `no-cache`."""
    if not has_field(lines, _CACHE_CONTROL):
        return private_unless_public(lines + b"\r\nCache-Control: private, no-cache")
    if b"private" in _directives(lines):
        return private_unless_public(lines)
    return private_unless_public(lines + b"\r\nCache-Control: private")


def _directives(lines: bytes) -> list[bytes]:
    directives = _DIRECTIVE.findall(b",".join(field_values(lines, b"cache-control")).lower())
    return [each.strip() for each in directives if not each.isspace()]


def with_private_responses(edits: RouteEdits, *, own_errors: bool = False) -> RouteEdits:
    """`own_errors` includes the refusals: the stored 401 of a stranger would lock users out."""
    response = one_after_the_other(edits.edit_response, private_unless_public)
    error = one_after_the_other(edits.edit_error, private_unless_public if own_errors else None)
    varying = None if edits.varying is None else _Varying(edits.varying, own_errors=own_errors)
    return RouteEdits(edits.edit_request, response, error, varying)


def for_status(edits: RouteEdits, status: int) -> RouteEdits:
    """The fields of a 304 replace the stored ones (RFC 9111 section 3.2), so a lone `private` would end `no-cache`."""
    if status != 304 or edits.edit_response is None:
        return edits
    return RouteEdits(edits.edit_request, partial(_edit_not_modified, edits.edit_response), edits.edit_error)


def _edit_not_modified(edit: Edit, lines: bytes) -> bytes:
    edited = edit(lines)
    if has_field(lines, _CACHE_CONTROL) or _directives(edited) != [b"private"]:
        return edited
    bare = without_fields(edited, _CACHE_CONTROL)
    # A shared cache must not add a user's cookie to its stored response.
    return bare + b"\r\nCache-Control: private, no-cache" if field_values(bare, b"set-cookie") else bare


def for_private_errors(edit: Edit) -> Edit:
    """Like `with_own_cache_fields`, which would take our own `private` for a wish of the route."""
    return partial(_edit_private_error, edit)


def _edit_private_error(edit: Edit, lines: bytes) -> bytes:
    edited = edit(lines)
    if {b"no-store", b"no-cache"}.isdisjoint(_directives(edited)):
        restored = restore_cache_fields(edited, lines)
        return private_unless_public(as_private(restored) if is_private(edited) else restored)
    return edited


class _Varying(VaryingEdits):
    def __init__(self, inner: VaryingEdits, *, own_errors: bool) -> None:
        self._own_errors = own_errors
        self._inner = inner
        self.late = inner.late

    def for_request(self, values: RequestValues) -> RouteEdits:
        return with_private_responses(self._inner.for_request(values), own_errors=self._own_errors)
