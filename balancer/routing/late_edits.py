"""CORS and the translation of backend URLs. These changes depend on the request, but affect only the response.

They are chosen when the response begins. This saves computing the request's values in most cases: a response without a
URL needs no translation, and the CORS fields depend only on the origin.
"""

from collections.abc import Collection
from typing import Protocol

from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.routing.backend_urls import BackendUrls
from balancer.routing.cors import CorsLines
from balancer.routing.edits import RouteEdits, one_after_the_other
from balancer.routing.values import RequestValues


class CorsChoice(Protocol):
    """CORS fields that can depend on the request."""

    varies: bool
    unknown: CorsLines
    fixed: Collection[CorsLines]

    def for_head(self, head: RequestHead) -> CorsLines:
        """Return the fields for a request."""


def with_late_edits(edits: RouteEdits, urls: BackendUrls | None, cors: CorsChoice | None) -> RouteEdits:
    """Return changes that first translate URLs, then apply `edits`, and then add the CORS fields. `urls` and `cors` can
    be None.
    """
    if urls is None and cors is None:
        return edits
    last = None if cors is None else cors.unknown
    made = _followed_by(edits, last)
    if urls is not None or edits.varying is not None or (cors is not None and cors.varies):
        made.varying = LateEdits(edits, urls, cors)
    return made


class LateEdits:
    """The changes of a route with CORS or translated URLs. `edits` are all its other changes."""

    __slots__ = ("_cors", "_edits", "_fixed", "_urls", "late")

    def __init__(self, edits: RouteEdits, urls: BackendUrls | None, cors: CorsChoice | None) -> None:
        self._edits = edits
        self._urls = urls
        self._cors = cors
        self._fixed = {} if cors is None else {lines: _followed_by(edits, lines) for lines in cors.fixed}
        self.late = edits.varying is None

    def for_response(self, request: RequestHead, response: ResponseHead) -> RouteEdits | None:
        """Return the changes, or None if they need the values of the request. Call this only if `late` is true."""
        if self._urls is not None and self._urls.concerns(response.raw):
            return None
        if self._cors is None:
            return self._edits
        lines = self._cors.for_head(request)
        return self._fixed.get(lines) or _followed_by(self._edits, lines)

    def for_request(self, values: RequestValues) -> RouteEdits:
        edits = self._edits if self._edits.varying is None else self._edits.varying.for_request(values)
        made = _followed_by(edits, None if self._cors is None else self._cors.for_head(values.head))
        urls = self._urls
        if urls is not None:
            made.edit_response = one_after_the_other(lambda lines: urls.apply(lines, values), made.edit_response)
        return made


def _followed_by(edits: RouteEdits, cors: CorsLines | None) -> RouteEdits:
    last = None if cors is None else cors.apply
    return RouteEdits(
        edits.edit_request,
        one_after_the_other(edits.edit_response, last),
        one_after_the_other(edits.edit_error, last),
    )
