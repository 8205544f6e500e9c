"""The known containers, as lists and events of the API report them. No I/O.

Invariant: after a container has received its stop signal, it gets no new requests until it starts again.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from balancer.config.labels.container import ENDING, Container
from balancer.config.labels.definitions import is_exposed
from balancer.config.labels.options import LabelError, truth
from balancer.daemon.sources.containers.api_answers import Event, Listed, signal_name

GRACE: Final = 10.0
"""The routes of an ended container stay for this many seconds, because the container may restart or be replaced.

During this time, requests for these routes get 503. If the routes were removed, another route might answer these
requests.
"""
CONTAINERS_MAX: Final = 10_000
"""The maximum number of known containers. No single machine runs so many. Each container takes about 4 KiB."""
_STOPPED_BY: Final = ("SIGKILL", "SIGTERM")
_CHANGES: Final = frozenset(
    ("start", "die", "died", "stop", "pause", "unpause", "rename", "update", "destroy", "remove", "kill")
)
_NETWORK_CHANGES: Final = ("connect", "disconnect")
_KEPT_LABEL: Final = "traefik.docker.allownonrunning"


class KnownContainers:
    """The known containers by id. `changed` is set when the routes may have to change, and the caller resets it."""

    def __init__(self, containers: Iterable[Container] = ()) -> None:
        self._known = {one.id: one for one in containers}
        self._summaries: dict[str, tuple[object, ...]] = {}
        # The start time of each container that is stopping. Docker's API does not show that a container is stopping, so
        # a new daemon takes this information from the saved containers.
        self._stopping = {one.id: one.started for one in self._known.values() if one.state == "stopping"}
        self._ended: dict[str, float] = {}  # the times when containers ended, by id
        self.changed = False

    def __len__(self) -> int:
        return len(self._known)

    def in_use(self, now: float) -> tuple[Container, ...]:
        """Return the containers that have routes at the time `now`."""
        for name, ended in list(self._ended.items()):
            if now >= ended + GRACE and not _stays(self._known.get(name)):
                self._forget(name)
        return tuple(self._known.values())

    def next_end(self) -> float | None:
        """Return the next time at which the routes of an ended container are removed, if there is one."""
        return min((at + GRACE for name, at in self._ended.items() if not _stays(self._known.get(name))), default=None)

    def compare(self, listed: Iterable[Listed], now: float, *, expose_all: bool) -> list[str]:
        """Compare the known containers with the API's list.

        Returns the ids of the containers whose details must be read.
        """
        found = {one.id: one for one in listed}
        for name in self._known.keys() - found.keys():
            self.gone(name, now)
        wanted = []
        for name, one in found.items():
            if self._summaries.get(name) == one.summary and (name in self._known or not one.is_alive):
                continue
            self._summaries[name] = one.summary
            labels = Container(id=name, name=name, labels=one.labels or {})
            if _may_be_exposed(labels, expose_all=expose_all) and (
                one.is_alive or _stays(labels) or name in self._known
            ):
                wanted.append(name)
        self._summaries = {name: summary for name, summary in self._summaries.items() if name in found}
        return wanted

    def concerns(self, event: Event, now: float, *, expose_all: bool) -> bool:
        """Update the known containers after an event. Returns whether the details of its container must be read."""
        name = event.container
        if event.kind == "network":
            return event.action in _NETWORK_CHANGES and name in self._known
        action = event.action.partition(":")[0]
        if action not in _CHANGES and action != "health_status":
            return False
        known = self._known.get(name)
        if known is None:
            labels = Container(id=name, name=name, labels=event.actor.attributes)
            return action in ("start", "unpause") and _may_be_exposed(labels, expose_all=expose_all)
        if action in ("destroy", "remove"):
            self.gone(name, now)
            return False
        stop_signals = (*_STOPPED_BY, known.stop_signal)
        if action == "kill" and signal_name(event.actor.attributes.get("signal", "")) in stop_signals:
            self._stopping[name] = known.started
            self.put(known, now)
            return False
        return True

    def put(self, container: Container, now: float) -> None:
        name = container.id
        if container.state not in ENDING and self._stopping.get(name) == container.started:
            container = msgspec.structs.replace(container, state="stopping")
        known = self._known.get(name)
        may_add = _stays(container) or (container.state != "ended" and len(self._known) < CONTAINERS_MAX)
        if known is None and not may_add:
            return
        if container.state == "ended":
            self._ended.setdefault(name, now)
            if known is not None:  # keep the earlier details; an ended container gets no requests at its address
                container = msgspec.structs.replace(known, state="ended")
        else:
            self._ended.pop(name, None)
        if container != known:
            self._known[name] = container
            self.changed = True

    def gone(self, name: str, now: float) -> None:
        """Update the known containers after the container `name` has been removed."""
        known = self._known.get(name)
        if known is None:
            return
        if _stays(known):  # its routes were kept only because it still existed
            self._forget(name)
        else:
            self.put(msgspec.structs.replace(known, state="ended"), now)

    def _forget(self, name: str) -> None:
        self._known.pop(name, None)
        self._ended.pop(name, None)
        self._stopping.pop(name, None)
        self.changed = True


def _may_be_exposed(container: Container, *, expose_all: bool) -> bool:
    """Whether the container has routes, or has a faulty label that must be reported."""
    try:
        return is_exposed(container, expose_all=expose_all)
    except LabelError:
        return True


def _stays(container: Container | None) -> bool:
    """Whether a stopped container keeps its routes for as long as the container exists."""
    if container is None:
        return False
    try:
        return truth(container.labels.get(_KEPT_LABEL, "false").strip())
    except LabelError:
        return False
