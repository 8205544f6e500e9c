"""Provides the statistics of the cache to the admin API, and carries out the purges that the API requests."""

from typing import TYPE_CHECKING

import msgspec

from balancer.admin.api import Paths, json_response
from balancer.admin.cache import RESULTS, CacheStatus, Purge, Purged
from balancer.admin.change_requests import BadRequestError, decoded_body
from balancer.admin.changes import RefusedChangeError
from balancer.clock import monotonic
from balancer.daemon.admin.operator import ON_ITS_OWN
from balancer.daemon.cache.shared_cache import SharedCache
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import SUPERVISOR, Aggregate
from balancer.telemetry.last_minute import LastMinute
from balancer.telemetry.registry import Sample
from balancer.transport.api.http_server import Request, Response

if TYPE_CHECKING:  # a balancer without a cluster does not import these modules
    from balancer.fleet.shared.cluster_purges import ClusterPurges

_LIKE = '{"url": "https://example.com/news"}, {"prefix": "https://example.com/news/"} or {"all": true}'
_GAUGES = (metrics.CACHE_ENTRIES, metrics.CACHE_BYTES, metrics.CACHE_SIZE)


class _Body(msgspec.Struct, forbid_unknown_fields=True):
    url: str = ""
    prefix: str = ""
    all: bool = False
    everywhere: bool = msgspec.field(default=False, name="cluster")


class CacheView:
    """The cache's part of the admin API. `paths` are its URL paths. `recent` counts the requests of the last minute."""

    def __init__(self, cache: SharedCache, counted: Aggregate, everywhere: ClusterPurges | None) -> None:
        self._cache = cache
        self._counted = counted
        self._everywhere = everywhere
        self.recent = LastMinute(counted, monotonic(), metrics.CACHE_REQUESTS)
        self.paths: Paths = {"/api/v1/cache/purge": {"POST": self._purge}}

    def set_metrics(self) -> None:
        store = self._cache.store
        if store is None:
            for family in _GAUGES:
                self._counted.remove(family, ())
            return
        space = store.space
        for family, value in zip(_GAUGES, (len(space.queues), space.used, space.size), strict=True):
            self._counted.set(family, (), value)
        self._counted.add(SUPERVISOR, [Sample(metrics.CACHE_EVICTIONS, (), [space.take_evictions()])])

    def status(self) -> CacheStatus | None:
        """Return the status of the cache, or None if no route has `cache`. O(routes with `cache`)."""
        store = self._cache.store
        if store is None:
            return None
        self.set_metrics()
        requests, last_minute = dict.fromkeys(RESULTS, 0), dict.fromkeys(RESULTS, 0)
        for (route, result), cells in self.recent.every():
            total = self._counted.values(metrics.CACHE_REQUESTS, (route, result))[0]
            requests[result] = requests.get(result, 0) + round(total)
            last_minute[result] = last_minute.get(result, 0) + round(sum(cells))
        return CacheStatus(
            entries=len(store.space.queues),
            used=store.space.used,
            size=store.space.size,
            evictions=round(self._counted.values(metrics.CACHE_EVICTIONS, ())[0]),
            requests=requests,
            last_minute=last_minute,
        )

    async def _purge(self, request: Request) -> Response:
        body = decoded_body(request, _Body, _LIKE)
        if bool(body.url) + bool(body.prefix) + body.all != 1:
            raise BadRequestError(400, "bad_body", f"write one of url, prefix and all; a body looks like {_LIKE}")
        purge = Purge(url=body.url or body.prefix, prefix=not body.url)
        try:
            purge.test()
        except ValueError as error:
            raise BadRequestError(400, "bad_body", str(error)) from None
        if not body.everywhere:
            purged = Purged(entries=await self._cache.purge(purge))
        elif self._everywhere is None:
            raise RefusedChangeError(ON_ITS_OWN)
        else:
            purged = await self._everywhere.purge(purge, self._cache.purge)
        if self._cache.has_successor and not self._cache.successor_shares_store:
            raise RefusedChangeError("an upgrade is under way; purge again in a few seconds")
        return json_response(purged)
