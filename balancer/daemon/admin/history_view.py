"""Answers the request of `balancer history`."""

from typing import TYPE_CHECKING

from balancer.admin.api import Paths, json_response, reading
from balancer.admin.decisions import PATH, Decisions
from balancer.fleet.saved.history import History
from balancer.transport.api.http_server import Request, Response

if TYPE_CHECKING:  # a balancer without a cluster does not import these modules
    from balancer.fleet.parts import ClusterParts


def history_paths(local: History, cluster: ClusterParts | None) -> Paths:
    async def answer(_request: Request) -> Response:
        entries, error = ([], "") if cluster is None else await cluster.history.entries()
        return json_response(Decisions(local.merged_with(entries), error))

    return {PATH: reading(answer)}
