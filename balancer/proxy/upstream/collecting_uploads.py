"""The uploads of one worker that `buffer_requests: auto` is collecting. Each has a pool, but no backend yet.

No backend counts them, so `drain --wait` does not wait for them. If a reload or a drain takes the traffic away from
their pool, its backends may be stopped before they are complete. So they are streamed from just before that change.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

from balancer.config import model
from balancer.health.standing import Standing

if TYPE_CHECKING:
    from balancer.proxy.upstream.pool_plan import Destination
    from balancer.proxy.upstream.requester import Requester

type StartStreaming = Callable[[], None]


class CollectingUploads:
    def __init__(self) -> None:
        self._uploads: dict[StartStreaming, tuple[Requester, Destination]] = {}

    def add(self, start_streaming: StartStreaming, requester: Requester, destination: Destination) -> None:
        self._uploads[start_streaming] = requester, destination

    def discard(self, start_streaming: StartStreaming) -> None:
        self._uploads.pop(start_streaming, None)

    def before_reload(self, routes: Sequence[model.Route], next_route: Callable[[Requester], str | None]) -> None:
        """Stream each upload that would no longer go to its pool. `next_route` names its route among `routes`."""
        if not self._uploads:
            return
        in_use = {(route.name, pool) for route in routes for pool in _pools_with_traffic(route)}
        for start_streaming, (requester, destination) in list(self._uploads.items()):
            if (next_route(requester), destination.pool.name) not in in_use:
                start_streaming()

    def before_standings(self, changes: Iterable[Standing]) -> None:
        """Stream each upload whose pool will have only drained backends."""
        drained = {each.slot for each in changes if each.drained} if self._uploads else None
        if not drained:
            return
        for start_streaming, (_, destination) in list(self._uploads.items()):
            eligible = destination.pool.state.eligible
            if eligible and all(backend.slot in drained for backend in eligible):
                start_streaming()


def _pools_with_traffic(route: model.Route) -> list[str]:
    weights = route.action.weights if isinstance(route.action, model.SharesAction) else {}
    return [pool for pool in route.answering_pools if weights.get(pool) != 0]
