"""Gives the admin API the records of recent requests (`balancer why`)."""

from collections.abc import Awaitable, Callable, Iterator

from balancer.admin.api import json_response, reading
from balancer.admin.kept_requests import KeptRequests
from balancer.admin.query import Query
from balancer.daemon.messages.takeover import Past
from balancer.daemon.part import Part
from balancer.transport.api.http_server import Request, Response, error_response

SHOWN_MAX = 1000  # the maximum number of requests in one answer or message, which then has about 1 MB


class RequestView(Part):
    """The admin API's view of recent requests. `pull` fetches the newest records from the workers."""

    def __init__(self, pull: Callable[[], Awaitable[None]], kept: KeptRequests) -> None:
        self._pull = pull
        self.kept = kept
        self.paths = {"/api/v1/requests": reading(self._requests)}

    def hand_over(self) -> Iterator[Past]:
        """Yield the kept requests for a successor."""
        records = tuple(self.kept)
        return (Past(requests=records[first : first + SHOWN_MAX]) for first in range(0, len(records), SHOWN_MAX))

    def inherit(self, past: Past) -> None:
        self.kept.add(past.requests)

    async def _requests(self, request: Request) -> Response:
        query = Query(request, "id", "limit")
        request_id, limit = query.text("id"), query.number("limit", 20, SHOWN_MAX)
        await self._pull()
        found = self.kept.newest(limit, request_id)
        if request_id and not found.total:
            return error_response(404, "unknown_request", self.kept.why_unknown())
        return json_response(found)
