"""Gives the admin API the records of recent requests (`balancer why`)."""

from collections.abc import Awaitable, Callable, Iterator
from typing import TYPE_CHECKING

from balancer.admin.api import json_response, reading
from balancer.admin.deployments import Relayed
from balancer.admin.kept_requests import KeptRequests, RequestList
from balancer.admin.query import Query
from balancer.admin.request_search import RequestSearch, Search
from balancer.daemon.messages.takeover import Past
from balancer.daemon.part import Part
from balancer.transport.api.http_server import Request, Response, error_response

if TYPE_CHECKING:  # a balancer without a cluster does not import this module
    from balancer.fleet.parts import ClusterParts

SHOWN_MAX = 1000  # the maximum number of requests in one answer or message, which then has about 1 MB


class RequestView(Part):
    """The admin API's view of recent requests. `pull` fetches the newest records from the workers."""

    def __init__(self, pull: Callable[[], Awaitable[None]], kept: KeptRequests, cluster: ClusterParts | None) -> None:
        self._cluster = cluster
        self._pull = pull
        self.kept = kept
        self.paths = {"/api/v1/requests": reading(self._requests)}

    def hand_over(self) -> Iterator[Past]:
        """Yield the kept requests for a successor."""
        records = tuple(self.kept)
        return (Past(requests=records[first : first + SHOWN_MAX]) for first in range(0, len(records), SHOWN_MAX))

    def inherit(self, past: Past) -> None:
        self.kept.add(past.requests)

    async def answer_other_balancer(self, order: str) -> Relayed:
        assert self._cluster is not None, "orders come through the cluster"
        return await _search_in(self._cluster).answer(order, self._find)

    async def _find(self, search: Search) -> RequestList:
        await self._pull()
        return self.kept.newest(search.limit, search.request_id, search.client)

    async def _requests(self, request: Request) -> Response:
        query, cluster = Query(request, "id", "limit", "client", "cluster"), self._cluster
        search = Search(query.number("limit", 20, SHOWN_MAX), query.text("id"), query.address("client"))
        found = await self._find(search)
        if query.number("cluster", 0, 1) and cluster is not None:
            others = {*cluster.nodes.running, *cluster.roster.last_missing()} - {cluster.link.name}
            found = await _search_in(cluster).add_others(search, {cluster.link.name: found}, others)
        if search.request_id and not found.total:
            return error_response(404, "unknown_request", "; ".join((self.kept.why_unknown(), *found.gaps)))
        return json_response(found)


def _search_in(cluster: ClusterParts) -> RequestSearch:
    return RequestSearch(cluster.orders.send, cluster.keys.signers)
