"""Keeps track of the containers of one Docker or Podman API.

The follower first reads the list of containers and their details. After an event, it reads the details of that
container again.

Events can get lost, and Podman does not report that a container is about to stop. So the follower also reads the list
at intervals. It then reads the details only of containers whose entry in the list is new or has changed.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from balancer.daemon.sources.containers.container_api import ApiError, ContainerApi, Events
from balancer.daemon.sources.containers.known_containers import KnownContainers
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.races import started, until_one_ends

log = get_logger()

LIST_EVERY: Final = 60.0
LIST_OFTEN: Final = 0.5
"""Seconds between two reads of the container list, if the API sends no event before a container stops."""
_SHARE: Final = 20
"""After reading the list, pause at least this many times as long as the read took. This limits the load on the API."""
_AT_ONCE: Final = 16  # the details of at most this many containers are read at the same time


class Follower:
    """Keeps the known containers in `known` up to date. Calls `changed()` when their routes may have to change."""

    def __init__(
        self, api: ContainerApi, known: KnownContainers, *, expose_all: bool, changed: Callable[[], None]
    ) -> None:
        self._api = api
        self._known = known
        self._expose_all = expose_all
        self._changed = changed
        # The ids of the containers whose details must be read, in the order of their events.
        self._wanted: dict[str, None] = {}
        self._woken = asyncio.Event()
        self._now = asyncio.get_running_loop().time

    async def read_all(self) -> None:
        await self._list()
        await self._inspect_wanted()

    async def follow(self, reached: Callable[[], None]) -> None:
        """Follow the containers until the API fails. Calls `reached` when all containers are known."""
        # Open the event stream before the list is read, so that no change in between is lost.
        async with self._api.events() as stream:
            every = LIST_EVERY if await self._api.reports_stops() else LIST_OFTEN
            await self.read_all()
            reached()
            await until_one_ends(self._read_events(stream), self._inspect_later(), self._list_again(every))

    async def _read_events(self, stream: Events) -> None:
        while True:
            event = await stream.next()
            if self._known.concerns(event, self._now(), expose_all=self._expose_all):
                self._want([event.container])
            self._report()

    async def _list_again(self, every: float) -> None:
        while True:
            began = self._now()
            await self._list()
            await asyncio.sleep(max(every, _SHARE * (self._now() - began)))

    async def _list(self) -> None:
        listed = await self._api.list(every=self._expose_all)
        self._want(self._known.compare(listed, self._now(), expose_all=self._expose_all))
        self._report()

    async def _inspect_later(self) -> None:
        while True:
            await self._woken.wait()
            await self._inspect_wanted()

    async def _inspect_wanted(self) -> None:
        left = list(self._wanted)
        self._wanted.clear()
        self._woken.clear()

        async def some() -> None:
            while left:
                name = left.pop(0)
                try:
                    container = await self._api.container(name)
                except ApiError as error:  # continue with the other containers
                    log.warning(events.LABELS_REFUSED, container=name, subject="", problem=str(error))
                    continue
                if container is None:
                    self._known.gone(name, self._now())
                else:
                    self._known.put(container, self._now())
                self._report()

        with started(some() for _ in range(min(_AT_ONCE, len(left)))) as tasks:
            await asyncio.gather(*tasks)

    def _want(self, names: Iterable[str]) -> None:
        self._wanted.update(dict.fromkeys(names))
        if self._wanted:
            self._woken.set()

    def _report(self) -> None:
        if self._known.changed:
            self._changed()
