"""The buffered uploads of one worker that have a pool, but no backend yet.

No backend counts them, so `drain --wait` would not wait for them. If a reload or a drain takes the traffic away from
their pool, its backends may be stopped before they are complete. So just before that change, each upload *reserves* a
backend: it counts as in flight there, and goes there if the pool has no other. If it may be streamed, that begins too.

Invariant: `discard` follows each `add`, when a backend begins to get the body or the request ends.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

from balancer.balancing.backend import BackendState, LoadTable
from balancer.config import model
from balancer.health.standing import Standing
from balancer.proxy.upstream.accounting import end_reservation, reserve

if TYPE_CHECKING:
    from balancer.proxy.upstream.buffered_upload import BufferedUpload
    from balancer.proxy.upstream.pool_plan import PoolPlan
    from balancer.proxy.upstream.requester import Requester


class CollectingUploads:
    def __init__(self, loads: LoadTable) -> None:
        self._loads = loads
        self._uploads: dict[BufferedUpload, Requester] = {}
        self._reserved: dict[BufferedUpload, BackendState] = {}
        self._drained: set[int] = set()  # slots

    def add(self, upload: BufferedUpload, requester: Requester) -> None:
        self._uploads[upload] = requester

    def discard(self, upload: BufferedUpload) -> None:
        self._uploads.pop(upload, None)
        self._release(upload)

    def reserved_for(self, upload: BufferedUpload) -> BackendState | None:
        return self._reserved.get(upload)

    def before_pick(self, upload: BufferedUpload) -> None:
        """A reservation must not take the place that its own upload needs."""
        backend = self._reserved.get(upload)
        if backend is not None and backend.eligible and backend.max_connections is not None:
            self._release(upload)

    def _release(self, upload: BufferedUpload) -> None:
        backend = self._reserved.pop(upload, None)
        if backend is not None:
            end_reservation(self._loads, backend)

    def before_reload(self, routes: Sequence[model.Route], next_route: Callable[[Requester], str | None]) -> None:
        """Hurry each upload that would no longer go to its pool. `next_route` names its route among `routes`."""
        if not self._uploads:
            return
        in_use = {(route.name, pool) for route in routes for pool in _pools_with_traffic(route)}
        for upload, requester, pool in self._without_backend():
            if pool.state.eligible and (next_route(requester), pool.name) not in in_use:
                self._hurry(upload, pool.state.eligible[0])

    def before_standings(self, changes: Sequence[Standing]) -> None:
        """Hurry each upload whose pool will have no usable backend because of a drain."""
        drained = {each.slot for each in changes if each.drained}
        for upload, _, pool in self._without_backend() if drained else ():
            # While no backend is usable, an upload waits for the restart of any.
            last = pool.state.eligible or [each for each in pool.state.backends if each.slot not in self._drained]
            if last and all(backend.slot in drained for backend in last):
                self._hurry(upload, last[0])
        self._drained.difference_update(each.slot for each in changes)
        self._drained |= drained

    def _without_backend(self) -> Iterable[tuple[BufferedUpload, Requester, PoolPlan]]:
        for upload, requester in list(self._uploads.items()):
            if upload in self._uploads and requester.destination is not None and requester.dispatch.lacks_pick():
                yield upload, requester, requester.destination.pool

    def _hurry(self, upload: BufferedUpload, backend: BackendState) -> None:
        requester = self._uploads[upload]
        upload.stream_now()
        if upload in self._uploads and requester.dispatch.lacks_pick():
            self._release(upload)
            self._reserved[upload] = backend
            reserve(self._loads, backend)


def _pools_with_traffic(route: model.Route) -> list[str]:
    weights = route.action.weights if isinstance(route.action, model.SharesAction) else {}
    return [pool for pool in route.answering_pools if weights.get(pool) != 0]
