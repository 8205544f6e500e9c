"""Applies the changes that listeners and routes make to the header fields of a head.

Values of a request, such as `{client}`, are filled in per request (`RouteEdits.for_request`). Changes without such
values are compiled only once, and need no work for each request.
"""

import re
from collections.abc import Collection, Sequence
from typing import Protocol

from balancer.config.model import SET_ONLY_FIELDS, UNEDITABLE_FIELDS, HeaderEdits, RouteHeaders
from balancer.config.model.value_names import is_known
from balancer.protocols.http1.forwarding import Edit, RequestEdit
from balancer.protocols.http1.proxy_fields import is_proxy_field
from balancer.routing.values import RequestValues, Text, for_header

_name = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+").fullmatch  # a token (RFC 9110 section 5.6.2)
_value = re.compile(r"[^\x00\r\n]*").fullmatch
_PRIVATE = re.compile(rb"\r\ncache-control:[^\r]*\b(?:private|no-store)\b", re.IGNORECASE)
_NO_EDITS = HeaderEdits()
_FOR_CACHES = ("age", "expires", "cache-control", "cdn-cache-control", "surrogate-control")
_CACHE_LINES = re.compile(rb"\r\n(?:%s):[^\n]*(?=\r\n|\Z)" % "|".join(_FOR_CACHES).encode("ascii"))
_OF_CONTENT = frozenset(
    (
        *_FOR_CACHES,
        *("content-type", "content-encoding", "content-language", "content-location", "content-disposition"),
        *("content-range", "content-digest", "accept-ranges", "etag", "last-modified"),
    )
)


def is_written(name: str) -> bool:
    """Whether `name` is one of the balancer's own request fields that a route may replace or remove.

    Via and CDN-Loop are not included, because the balancer needs one of these fields to detect loops.
    """
    return name in ("max-forwards", "x-request-id") or is_proxy_field(name.encode("ascii"))


class VaryingEdits(Protocol):
    """Header changes that depend on the request.

    `late` means that the changes affect only responses. So they are needed only when a response or an error begins.
    """

    late: bool

    def for_request(self, values: RequestValues) -> "RouteEdits":
        """Return the changes for one request. They do not vary any more."""


class HeaderEditor:
    """Applies `remove`, then `set` (which replaces all lines with the name), then `add`, then `default` (only if no
    line has the name). Names are not case-sensitive.

    `names` has the changed fields in lower case. If the value of a field depends on the request, call `for_request`
    first. The field is skipped if that value is empty. If the new value for Host is empty, the Host of the request
    stays. `captures` are the groups of the route's `path_regex`, which can be used in values.

    Raises ValueError for fields that cannot be edited, and for names or values that would break the format of the head.
    """

    __slots__ = (
        "_added",
        "_always",
        "_cut",
        "_cut_without_host",
        "_cut_written",
        "_defaults",
        "_lines",
        "names",
        "varies",
    )

    def __init__(self, edits: HeaderEdits, captures: Sequence[str] = ()) -> None:
        for name in edits.remove:
            _check(name, "", replaced=False)
        for name, value in edits.set.items():
            _check(name, value, replaced=True)
        for name, value in (*edits.add.items(), *edits.default.items()):
            _check(name, value, replaced=False)
        cut = sorted({name.lower() for name in (*edits.remove, *edits.set)})
        self.names = frozenset(name.lower().encode("ascii") for name in (*cut, *edits.add, *edits.default))
        self._cut = lines_of(cut)
        self._cut_without_host = lines_of([name for name in cut if name not in SET_ONLY_FIELDS])
        self._cut_written = lines_of([name for name in cut if is_written(name)])
        self._lines = [
            (f"\r\n{name}: ".encode("ascii"), Text(value, for_header, known=lambda name: is_known(name, captures)))
            for edit in (edits.set, edits.add, edits.default)
            for name, value in edit.items()
        ]
        self.varies = not all(text.is_constant for _, text in self._lines)
        self._always = len(edits.set) + len(edits.add)  # the lines after these are defaults
        self._keep([start + text.constant if text.is_constant else b"" for start, text in self._lines])

    def _keep(self, lines: Sequence[bytes]) -> None:
        """Store the lines to add. `lines` has one item for each of `_lines`, which is empty if it is skipped."""
        self._added = b"".join(lines[: self._always])
        self._defaults = [(line[: line.index(b":") + 1].lower(), line) for line in lines[self._always :] if line]

    def for_request(self, values: RequestValues) -> "HeaderEditor":
        if not self.varies:
            return self
        filled = HeaderEditor.__new__(HeaderEditor)
        filled.names, filled.varies, filled._always = self.names, False, self._always
        filled._cut, filled._cut_written, filled._lines = self._cut, self._cut_written, self._lines
        pairs = [(start, text, text.fill(values)) for start, text in self._lines]
        if any(start.lower() == b"\r\nhost: " and not (value or text.is_constant) for start, text, value in pairs):
            filled._cut = self._cut_without_host  # a request needs a host
        filled._keep([start + value if value or text.is_constant else b"" for start, text, value in pairs])
        return filled

    def apply(self, lines: bytes) -> bytes:
        """Return the changed lines. Each line begins with a CRLF, and there is no CRLF after the last line. O(head)."""
        lines = without_lines(lines, self._cut) + self._added
        return lines + self._absent(lines) if self._defaults else lines

    def apply_to_request(self, lines: bytes, ours: bytes) -> tuple[bytes, bytes]:
        """Change the lines of a request. Returns these lines, and the lines that the balancer itself adds (`ours`).

        If a field is replaced or removed by the changes, its lines are also removed from `ours`.
        """
        lines, ours = without_lines(lines, self._cut) + self._added, without_lines(ours, self._cut_written)
        return lines + self._absent(lines + ours) if self._defaults else lines, ours

    def _absent(self, lines: bytes) -> bytes:
        """Return the lines of the defaults whose names are not in `lines`."""
        present = lines.lower()
        return b"".join([line for start, line in self._defaults if start not in present])


class RouteEdits:
    """The header changes of a route: of requests to backends, of responses, and of the balancer's own errors.

    An attribute is None if it has no changes. If some changes depend on the request, `varying` is set. In that case,
    call `varying.for_request`, and use the result for the request.
    """

    __slots__ = ("edit_error", "edit_request", "edit_response", "varying")

    def __init__(
        self,
        request: RequestEdit | None,
        response: Edit | None,
        error: Edit | None,
        varying: VaryingEdits | None = None,
    ) -> None:
        self.edit_request = request
        self.edit_response = response
        self.edit_error = error
        self.varying = varying

    @classmethod
    def of(cls, *headers: RouteHeaders, captures: Sequence[str] = ()) -> "RouteEdits":
        """Combine the `headers` of a listener, a host and a route, in this order."""
        return _HeaderEdits(
            [HeaderEditor(each.request, captures) for each in headers if each.request != _NO_EDITS],
            [HeaderEditor(each.response, captures) for each in headers if each.response != _NO_EDITS],
            [HeaderEditor(each, captures) for each in map(_for_errors, headers) if each != _NO_EDITS],
        ).constant()


class _HeaderEdits:
    """The configured changes of a route, one after the other."""

    __slots__ = ("_error", "_request", "_response")

    late = False

    def __init__(
        self, request: Sequence[HeaderEditor], response: Sequence[HeaderEditor], error: Sequence[HeaderEditor]
    ) -> None:
        self._request, self._response, self._error = request, response, error

    def constant(self) -> RouteEdits:
        editors = (*self._request, *self._response, *self._error)
        return RouteEdits(
            _request_edit(self._request),
            one_after_the_other(*(editor.apply for editor in self._response)),
            one_after_the_other(*(editor.apply for editor in self._error)),
            self if any(editor.varies for editor in editors) else None,
        )

    def for_request(self, values: RequestValues) -> RouteEdits:
        return RouteEdits(
            _request_edit([editor.for_request(values) for editor in self._request]),
            one_after_the_other(*[editor.for_request(values).apply for editor in self._response]),
            one_after_the_other(*[editor.for_request(values).apply for editor in self._error]),
        )


def _for_errors(headers: RouteHeaders) -> HeaderEdits:
    """Return the response header changes that also apply to the balancer's own error responses.

    Fields that describe the content, and fields that allow caching, are left out. A 502 with `max-age=31536000` would
    otherwise stay in caches for a year.
    """
    edits = headers.response
    return HeaderEdits(
        set={name: value for name, value in edits.set.items() if _suits_errors(name, value)},
        add={name: value for name, value in edits.add.items() if _suits_errors(name, value)},
        remove=edits.remove,
        default={name: value for name, value in edits.default.items() if _suits_errors(name, value)},
    )


def _suits_errors(name: str, value: str) -> bool:
    name = name.lower()
    return name not in _OF_CONTENT or (name == "cache-control" and "no-store" in value.lower())


def lets_caches_store(headers: RouteHeaders) -> bool:
    """Whether the changed fields of responses may allow caches to store these responses."""
    fields = (*headers.response.set.items(), *headers.response.add.items(), *headers.response.default.items())
    return any(name.lower() in _FOR_CACHES and not _suits_errors(name, value) for name, value in fields)


def with_own_cache_fields(edit: Edit) -> Edit:
    """Return a variant of `edit` that leaves the backend's caching headers unchanged.

    The exception is a change that forbids caching, which still applies.
    """

    def apply(lines: bytes) -> bytes:
        edited = edit(lines)
        return edited if is_private(edited) else restore_cache_fields(edited, lines)

    return apply


def restore_cache_fields(edited: bytes, original: bytes) -> bytes:
    own = [original[found.start() : found.end()] for found in _CACHE_LINES.finditer(original.lower())]
    return b"".join((without_lines(edited, _CACHE_LINES), *own))


def _request_edit(editors: Sequence[HeaderEditor]) -> RequestEdit | None:
    made = [editor.apply_to_request for editor in editors]
    if len(made) < 2:
        return made[0] if made else None

    def apply(lines: bytes, ours: bytes) -> tuple[bytes, bytes]:
        for edit in made:
            lines, ours = edit(lines, ours)
        return lines, ours

    return apply


def one_after_the_other(*edits: Edit | None) -> Edit | None:
    """Combine several changes of responses into one function, or return None if there are none."""
    made = [edit for edit in edits if edit is not None]
    if len(made) < 2:
        return made[0] if made else None

    def apply(lines: bytes) -> bytes:
        for edit in made:
            lines = edit(lines)
        return lines

    return apply


def is_private(lines: bytes) -> bool:
    """Whether a response with these field lines is not for shared caches."""
    return _PRIVATE.search(lines) is not None


def as_private(lines: bytes) -> bytes:
    """Change the field lines of a response so that no shared cache stores it.

    A shared cache would give the cookies in the response to other clients (RFC 9111 section 7.3).
    """
    return lines if is_private(lines) else lines + b"\r\nCache-Control: private"


def lines_of(names: Collection[str]) -> re.Pattern[bytes] | None:
    """Return a pattern that finds the lines of these fields in lower-case text, or None if there are no names.

    It also finds names with `_` in place of `-`, because many applications cannot distinguish them: PHP and WSGI read
    both X-User and X_User as HTTP_X_USER. So a client cannot forge a field that the balancer sets.
    """
    alternatives = "|".join(re.escape(name).replace(r"\-", "[-_]") for name in names)
    return re.compile(rf"\r\n(?:{alternatives}):[^\n]*(?=\r\n|\Z)".encode("ascii")) if names else None


def without_lines(lines: bytes, cut: re.Pattern[bytes] | None) -> bytes:
    if cut is None:
        return lines
    # Searching a lower-case copy takes half the time of a case-insensitive search.
    pieces, kept = [], 0
    for match in cut.finditer(lines.lower()):
        pieces.append(lines[kept : match.start()])
        kept = match.end()
    return b"".join([*pieces, lines[kept:]]) if pieces else lines


def _check(name: str, value: str, *, replaced: bool) -> None:
    if _name(name) is None:
        raise ValueError(f"{name!r} is no field name")
    if _value(value) is None:
        raise ValueError(f"the value of {name} has a line break or NUL")
    if name.lower() in UNEDITABLE_FIELDS:
        raise ValueError(f"{name} frames messages or belongs to one connection and cannot be edited")
    if name.lower() in SET_ONLY_FIELDS and not replaced:
        raise ValueError(f"{name} can be set, but neither added nor removed: a request has exactly one")
