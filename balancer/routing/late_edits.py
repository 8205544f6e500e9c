"""CORS and the translation of backend URLs. These changes depend on the request, but affect only the response.

They are chosen when the response begins. This saves computing the request's values in most cases: a response without a
URL needs no translation, and the CORS fields depend only on the origin.
"""

from balancer.protocols.http1.forwarding import Edit
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.routing.backend_urls import BackendUrls
from balancer.routing.cors import CorsFields, CorsLines, PreflightFields
from balancer.routing.edits import RouteEdits, VaryingEdits, one_after_the_other
from balancer.routing.values import RequestValues

type CorsChoice = CorsFields | PreflightFields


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


class LateEdits(VaryingEdits):
    """The changes of a route with CORS or translated URLs. `edits` are all its other changes."""

    __slots__ = ("_cors", "_edits", "_fixed", "_urls")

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
        if self._cors is not None:
            edits = _followed_by(edits, self._cors.for_head(values.head))
        if self._urls is None:
            return edits
        translation = _Translation(self._urls, values, edits.edit_response)
        return RouteEdits(edits.edit_request, translation.apply, edits.edit_error)


class _Translation:
    """Translates the URLs in the response to one request, and then applies `edit`."""

    __slots__ = ("_edit", "_urls", "_values")

    def __init__(self, urls: BackendUrls, values: RequestValues, edit: Edit | None) -> None:
        self._urls = urls
        self._values = values
        self._edit = edit

    def apply(self, lines: bytes) -> bytes:
        lines = self._urls.apply(lines, self._values)
        return lines if self._edit is None else self._edit(lines)


def _followed_by(edits: RouteEdits, cors: CorsLines | None) -> RouteEdits:
    last = None if cors is None else cors.apply
    return RouteEdits(
        edits.edit_request,
        one_after_the_other(edits.edit_response, last),
        one_after_the_other(edits.edit_error, last),
    )
