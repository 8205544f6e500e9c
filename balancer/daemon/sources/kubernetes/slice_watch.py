"""Keeps a copy of the EndpointSlices of some Services in one namespace.

A list gives the slices and a version. Then one watch follows another, each from the last version that it has seen.
After a failure and a backoff, all begins again with a list. The failure is over only when a watch has ended in order,
because a server may answer lists while its watches fail or hang.

Invariant: only an event or a complete list changes the copy. A failure never does.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable
from contextlib import closing
from random import Random
from typing import Final

from balancer.backoff import Backoff
from balancer.daemon.sources.kubernetes.api import ApiError, Scope, SliceApi
from balancer.daemon.sources.kubernetes.credentials import CredentialsError
from balancer.daemon.sources.kubernetes.slices import Slice
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.api.http_client import HttpClientError

log = get_logger()

WATCH_SECONDS = 30  # short, because only the end of a quiet watch shows that it still works
TRIAL_SECONDS = 2  # of the first watch after a failure
WATCH_MIN = 0.5  # a watch that ends sooner has failed; repeating it at once would flood the server
WATCHES_PER_LIST = 10  # after a restore of etcd, our version is in the future, and watches silently report nothing
BACKOFF_FIRST, BACKOFF_MAX = 0.25, 8.0
RETRY_AFTER_MAX: Final = 60
SLICES_MAX = 1000  # of one Service: as many as a pool can have pods
_GONE: Final = 410


class _Copy:
    def __init__(self, services: Iterable[str]) -> None:
        self.by_service: dict[str, dict[str, Slice]] = {service: {} for service in services}
        self._service_of: dict[str, str] = {}  # by the name of a slice, whose label can change

    def apply(self, kind: str, changed: Slice) -> set[str]:
        """Returns the Services that the event concerns."""
        name, services = changed.metadata.name, set()
        if (before := self._service_of.pop(name, None)) is not None:
            del self.by_service[before][name]
            services.add(before)
        if kind != "DELETED" and (slices := self.by_service.get(changed.service)) is not None:
            if len(slices) >= SLICES_MAX:
                raise ApiError(f"the Service {changed.service} has more than {SLICES_MAX:,} EndpointSlices")
            slices[name], self._service_of[name] = changed, changed.service
            services.add(changed.service)
        return services


class SliceWatch:
    """Calls `changed(service)` when the slices of a Service are first known, or have changed."""

    def __init__(self, scope: Scope, rng: Random, changed: Callable[[str], None] = lambda _: None) -> None:
        self._services = scope.services
        self._api = SliceApi(scope)
        self._changed = changed
        self._copy = _Copy(())
        self._backoff = Backoff(BACKOFF_FIRST, BACKOFF_MAX, jitter=rng)
        self.error = ""
        self.is_refused = False  # whether `error` is about the login or its rights, so that waiting does not help

    @property
    def namespace(self) -> str:
        return self._api.namespace

    def slices(self, service: str) -> Collection[Slice] | None:
        """None until the first list has arrived."""
        found = self._copy.by_service.get(service)
        return None if found is None else found.values()

    async def try_list(self) -> None:
        """List the slices once, without a watch. After a failure, they stay unknown, and `error` is set."""
        try:
            with closing(self._api):
                await self._list()
        except (HttpClientError, CredentialsError) as error:
            self.error = str(error)

    async def run(self) -> None:
        while True:
            retry_after = 0.0
            try:
                with closing(self._api):
                    await self._follow()
            except ApiError as error:
                retry_after = min(error.retry_after, RETRY_AFTER_MAX)
                if error.status != _GONE or self._backoff.failures:  # it is normal that a version leaves the history
                    self._report(error)
            except (HttpClientError, CredentialsError) as error:
                self._report(error)
            except Exception as error:
                self.error = f"internal error: {error!r}"
                raise
            await asyncio.sleep(retry_after + self._backoff.next_pause())

    async def _follow(self) -> None:
        now = asyncio.get_running_loop().time
        while True:
            version = await self._list()
            for _ in range(WATCHES_PER_LIST):
                began = now()
                seconds = TRIAL_SECONDS if self._backoff.failures else WATCH_SECONDS
                version = await self._api.watch(version, seconds, self._apply)
                if now() - began < WATCH_MIN:
                    raise ApiError("the API server has ended the watch at once")
                if self.error:
                    log.info(events.KUBERNETES_RECOVERED, namespace=self.namespace)
                self.error = ""
                self._backoff.reset()

    async def _list(self) -> str:
        copy, version = _Copy(self._services), ""
        async for page in self._api.pages():
            version = page.metadata.version
            for one in page.items or ():
                copy.apply("ADDED", one)
        before, self._copy = self._copy, copy
        for service, slices in copy.by_service.items():
            if slices != before.by_service.get(service):
                self._changed(service)
        return version

    def _apply(self, kind: str, changed: Slice) -> None:
        for service in self._copy.apply(kind, changed):
            self._changed(service)

    def _report(self, error: Exception) -> None:
        if not self.error:
            log.warning(events.KUBERNETES_LOST, namespace=self.namespace, error=str(error))
        self.error = str(error)
        is_denied = isinstance(error, ApiError) and error.status in (401, 403)
        self.is_refused = is_denied or isinstance(error, CredentialsError)
