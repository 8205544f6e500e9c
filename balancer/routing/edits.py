"""The changes that a route makes to the heads of requests, responses and errors.

Values of a request, such as `{client}`, are filled in per request (`VaryingEdits`). Changes without such
values are compiled only once, and need no work for each request.
"""

import re
from collections.abc import Sequence
from functools import partial
from typing import Final

from balancer.config.model import HeaderEdits, RouteHeaders
from balancer.protocols.http1.field_lines import field_names, without_fields
from balancer.protocols.http1.forwarding import Edit, RequestEdit
from balancer.routing.header_editor import HeaderEditor
from balancer.routing.values import RequestValues

# Most routes have only the changes of their listener. A shared editor is more often in the processor's caches.
EDITORS_REMEMBERED: Final = 64
_EDITORS: Final[dict[str, HeaderEditor]] = {}
_PRIVATE: Final = re.compile(rb"\r\ncache-control:[^\r]*\b(?:private|no-store)\b", re.IGNORECASE)
_NO_EDITS: Final = HeaderEdits()
_FOR_CACHES: Final = ("age", "expires", "cache-control", "cdn-cache-control", "surrogate-control")
_CACHE_LINES: Final = re.compile(rb"\r\n(?:%s):[^\n]*(?=\r\n|\Z)" % "|".join(_FOR_CACHES).encode("ascii"))
_CACHE_NAMES: Final = field_names(_FOR_CACHES)
_OF_CONTENT: Final = frozenset(
    (
        *_FOR_CACHES,
        *("content-type", "content-encoding", "content-language", "content-location", "content-disposition"),
        *("content-range", "content-digest", "accept-ranges", "etag", "last-modified"),
    )
)


class VaryingEdits:
    """Header changes that depend on the request.

    `late` means that the changes affect only responses. So they are needed only when a response or an error begins.
    """

    __slots__ = ("late",)

    late: bool

    def for_request(self, values: RequestValues) -> RouteEdits:
        """Return the changes for one request. They do not vary any more."""
        raise NotImplementedError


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
    def of(cls, *headers: RouteHeaders, captures: Sequence[str] = ()) -> RouteEdits:
        """Combine the `headers` of a listener, a host and a route, in this order."""
        request = _editor([each.request for each in headers], captures)
        response = _editor([each.response for each in headers], captures)
        error = _editor([_for_errors(each) for each in headers], captures)
        constant = RouteEdits(
            None if request is None else request.constant.apply_to_request,
            None if response is None else response.constant.apply,
            None if error is None else error.constant.apply,
        )
        if not any(editor is not None and editor.varies for editor in [request, response, error]):
            return constant
        varying = _FilledEdits(constant, request, response, error)
        return RouteEdits(constant.edit_request, constant.edit_response, constant.edit_error, varying)


def forget_shared_editors() -> None:
    """Call this before a new configuration is compiled, so that none keeps the editors of earlier ones."""
    _EDITORS.clear()


def _editor(steps: list[HeaderEdits], captures: Sequence[str]) -> HeaderEditor | None:
    steps = [step for step in steps if step != _NO_EDITS]
    if not steps:
        return None
    key = repr((steps, captures))  # unlike `==`, it keeps the order of the fields
    editor = _EDITORS.get(key)
    if editor is None:
        if len(_EDITORS) >= EDITORS_REMEMBERED:
            _EDITORS.clear()
        editor = _EDITORS[key] = HeaderEditor(*steps, captures=captures)
    return editor


class _FilledEdits(VaryingEdits):
    """The configured changes of a route, of which some contain values of the request."""

    __slots__ = ("_constant", "_error", "_request", "_response")

    def __init__(
        self,
        constant: RouteEdits,
        request: HeaderEditor | None,
        response: HeaderEditor | None,
        error: HeaderEditor | None,
    ) -> None:
        self.late = False
        self._constant = constant
        self._request = request
        self._response = response
        self._error = error

    def for_request(self, values: RequestValues) -> RouteEdits:
        constant = self._constant
        edits = RouteEdits(constant.edit_request, constant.edit_response, constant.edit_error)
        if self._request is not None and self._request.varies:
            edits.edit_request = self._request.request_edit(values)
        if self._response is not None and self._response.varies:
            edits.edit_response = self._response.for_request(values).apply
        if self._error is not None and self._error.varies:
            edits.edit_error = self._error.for_request(values).apply
        return edits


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
    return partial(_keep_cache_fields, edit)


def _keep_cache_fields(edit: Edit, lines: bytes) -> bytes:
    edited = edit(lines)
    return edited if is_private(edited) else restore_cache_fields(edited, lines)


def restore_cache_fields(edited: bytes, original: bytes) -> bytes:
    own = [original[found.start() : found.end()] for found in _CACHE_LINES.finditer(original.lower())]
    return b"".join((without_fields(edited, _CACHE_NAMES), *own))


class _Chain:
    __slots__ = ("_first", "_second")

    def __init__(self, first: Edit, second: Edit) -> None:
        self._first = first
        self._second = second

    def apply(self, lines: bytes) -> bytes:
        return self._second(self._first(lines))


def one_after_the_other(first: Edit | None, second: Edit | None) -> Edit | None:
    """Combine two changes of responses into one function."""
    if first is None:
        return second
    return first if second is None else _Chain(first, second).apply


def is_private(lines: bytes) -> bool:
    """Whether a response with these field lines is not for shared caches."""
    return _PRIVATE.search(lines) is not None


def as_private(lines: bytes) -> bytes:
    """Change the field lines of a response so that no shared cache stores it.

    A shared cache would give the cookies in the response to other clients (RFC 9111 section 7.3).
    """
    return lines if is_private(lines) else lines + b"\r\nCache-Control: private"
