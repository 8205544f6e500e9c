"""Adds routes and pools from the labels of containers to the configuration, and keeps them up to date.

Traffic never waits for the API. While the API does not answer, the known containers stay in use. They are also saved in
a file, for the next start of the daemon.
"""

import asyncio
import errno
import os
from collections.abc import Callable, Mapping, Set
from pathlib import Path
from typing import Final

import msgspec

from balancer.admin.containers import ContainerList, ShownContainer, ShownRouter
from balancer.admin.problems.kinds import CONTAINERS, OF_LABELS, Problem
from balancer.backoff import Backoff
from balancer.config.labels.checked import Checker
from balancer.config.labels.container import Container
from balancer.config.labels.definitions import LabelProblem
from balancer.config.labels.extension import extended, without_leaks
from balancer.config.labels.translation import Surroundings, Translation, translate
from balancer.config.model import Backend, Config, Containers
from balancer.daemon.privileges.runtime_dir import KNOWN_CONTAINERS
from balancer.daemon.saved_state.cache_file import CacheFile
from balancer.daemon.sources.containers.container_api import ContainerApi
from balancer.daemon.sources.containers.follower import Follower
from balancer.daemon.sources.containers.known_containers import KnownContainers
from balancer.daemon.sources.containers.open_ports import OpenPorts, Port
from balancer.daemon.sources.found_backends import Listing
from balancer.daemon.sources.source import Source, SourceContext
from balancer.disk.saved_json import decode
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.api.http_client import HttpClientError
from balancer.transport.scheduling.races import until_set

log = get_logger()

VERSION: Final = 1
FIRST_LIST: Final = 5.0
"""At its start, the daemon waits this many seconds for the list of containers. If the list has not arrived by then, the
daemon uses the saved containers.
"""
REST: Final = 2.0  # after a change, the supervisor pauses this many times as long as the change took
REST_MAX: Final = 2.0  # the maximum length of this pause in seconds
# After a refused change or a failure of the API, we try again. These are the first and the longest pause in seconds.
BACKOFF_FIRST, BACKOFF_MAX = 0.2, 2.0
_LOGGED_MAX: Final = 20  # a log event lists at most this many problems; `balancer containers` shows all


class _Saved(msgspec.Struct, frozen=True):
    version: int
    api: str
    containers: tuple[Container, ...]


class ContainerRoutes(Source):
    """The routes of containers. If the configuration has no `containers`, all methods do nothing."""

    def __init__(self, folder: Path) -> None:
        # Only the owner may read the file, because labels can contain hashes of passwords.
        self._cache = CacheFile(
            folder / KNOWN_CONTAINERS, events.CONTAINERS_UNREADABLE, events.CONTAINERS_NOT_SAVED, mode=0o600
        )
        self._settings: Containers | None = None
        self._known: KnownContainers | None = None
        self._made: tuple[tuple[Container, ...], Surroundings, Translation] | None = None
        self._good: tuple[Container, ...] | None = None  # the last containers whose routes the workers accepted
        # True if the workers refused the routes of newer containers. The containers in `_good` then stay in use.
        self._holds_back = False
        self._checker = Checker()
        self._reported: frozenset[LabelProblem] = frozenset()
        self._leaks: frozenset[LabelProblem] = frozenset()  # these depend on the routes of the file too
        self._saved = b""
        self._lost = ""  # the reason why the API does not answer, or "" if it answers
        self._ports = OpenPorts(self._port_opened)
        self._file: Config | None = None  # the file in use, without the routes of containers
        self._is_applying = False
        self._wake, self._settings_changed = asyncio.Event(), asyncio.Event()
        self._translating = asyncio.Lock()

    # ---- the configuration

    async def prepare(self, file: Config) -> dict[str, Listing]:
        """Only a start waits for the containers. If the API does not answer, it uses the saved ones."""
        if self._file is not None or file.containers is None:
            return {}
        known = self._use_settings(file.containers)
        follower, close = self._follower(file.containers, known)
        try:
            async with asyncio.timeout(FIRST_LIST):
                await follower.read_all()
        except (HttpClientError, TimeoutError) as error:
            self._lose(file.containers.api, error)
        finally:
            close()
        await self._translate(file)
        self._ports.trust(self._all_ports())
        return {}

    async def extend(self, file: Config) -> Config:
        """Return `file` with the routes and pools of containers."""
        if file.containers is None:
            return file
        await self._translate_in_thread(file)
        made = self._translation(file, self._containers())
        starts = self._starts()
        pools = tuple(
            msgspec.structs.replace(
                pool, backends=tuple(one for one in pool.backends if self._is_open(_port(one, starts)))
            )
            for pool in made.pools
        )
        whole = extended(file, msgspec.structs.replace(made, pools=pools))
        config, leaks = await asyncio.to_thread(without_leaks, whole, made)
        _log_new(leaks, self._leaks)
        self._leaks = frozenset(leaks)
        return config

    def use(self, file: Config) -> None:
        self._file = file
        if file.containers != self._settings:
            if file.containers is None:
                self._settings, self._known, self._made, self._good = None, None, None, None
                self._lost, self._reported, self._leaks = "", frozenset(), frozenset()
                self._ports.close()
            else:
                self._use_settings(file.containers).changed = True  # use the saved containers at once
                self._wake.set()
            self._settings_changed.set()

    def _use_settings(self, settings: Containers) -> KnownContainers:
        if self._known is None or self._settings is None or self._settings.api != settings.api:
            # The new address may belong to the same API as before. So keep the known containers until the API has
            # answered.
            before = () if self._known is None else self._known.in_use(asyncio.get_running_loop().time())
            self._known = KnownContainers(self._load(settings.api) or before)
            self._good = None
        self._settings = settings
        return self._known

    def _containers(self) -> tuple[Container, ...]:
        if self._known is None:
            return ()  # this is the first configuration with `containers`, so no containers are known yet
        if self._holds_back and self._good is not None:
            return self._good
        return self._known.in_use(asyncio.get_running_loop().time())

    def _translation(self, file: Config, containers: tuple[Container, ...]) -> Translation:
        around = Surroundings.of(file)
        known = self._made
        if known is not None and known[:2] == (containers, around):
            return known[2]
        try:
            made = translate(containers, around, self._checker)
        # An exception here shows a fault in our code. But labels can contain any text, and a label must never be able
        # to end the daemon.
        except Exception as error:
            log.exception(events.LABELS_REFUSED, container="", subject="", problem=repr(error))
            made = Translation() if known is None else known[2]
        self._made = containers, around, made
        return made

    # ---- ports of new containers

    def _starts(self) -> dict[str, str]:
        """Return when each container was started, by name."""
        return {} if self._made is None else {one.name: one.started for one in self._made[0]}

    def _all_ports(self) -> list[Port]:
        starts = self._starts()
        pools = () if self._made is None else self._made[2].pools
        return [port for pool in pools for one in pool.backends if (port := _port(one, starts)) is not None]

    def _is_open(self, port: Port | None) -> bool:
        return port is None or self._ports.is_open(port)

    def _port_opened(self) -> None:
        if self._known is not None:
            self._known.changed = True
            self._wake.set()

    # ---- translation

    async def _translate_in_thread(self, file: Config) -> None:
        """Fill the cache of `_translation`. Thousands of labels take seconds."""
        async with self._translating:
            await asyncio.to_thread(self._translation, file, self._containers())

    async def _translate(self, file: Config) -> None:
        """Translate the labels of the containers for `file`, and log new problems with labels."""
        await self._translate_in_thread(file)
        if self._made is not None:
            problems = frozenset(self._made[2].problems)
            _log_new(problems, self._reported)
            self._reported = problems

    # ---- following the API

    async def run(self, context: SourceContext) -> None:
        """Read events even before the daemon is in charge, because only an event shows a container's stop signal."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._apply_changes(context))
            while True:
                self._settings_changed.clear()
                following = None if self._settings is None else tasks.create_task(self._follow(self._settings))
                await self._settings_changed.wait()
                if following is not None:
                    following.cancel()

    def _follower(self, settings: Containers, known: KnownContainers) -> tuple[Follower, Callable[[], None]]:
        api = ContainerApi(settings.api)
        return Follower(api, known, expose_all=settings.expose_all, changed=self._wake.set), api.close

    async def _follow(self, settings: Containers) -> None:
        known = self._known
        if known is None:  # a reload removed the section `containers` before this task began
            return
        backoff = Backoff(BACKOFF_FIRST, BACKOFF_MAX)

        def reached() -> None:
            backoff.reset()
            if self._lost or not self._saved:
                log.info(events.CONTAINERS_REACHED, api=settings.api, count=len(known))
            self._lost = ""

        while True:
            follower, close = self._follower(settings, known)
            try:
                await follower.follow(reached)
            except (HttpClientError, TimeoutError) as error:
                self._lose(settings.api, error)
            except Exception as error:
                self._lost = repr(error)
                raise
            finally:
                close()
            await asyncio.sleep(backoff.next_pause())

    def _lose(self, api: str, error: Exception) -> None:
        """Log that the API does not answer. This is logged once per outage."""
        reason = reason_of(error)
        if not self._lost:
            log.warning(events.CONTAINERS_LOST, api=api, error=reason)
        self._lost = reason

    async def _apply_changes(self, context: SourceContext) -> None:
        """Apply changes as soon as possible. The longer a change takes, the longer the pause after it."""
        await context.took_charge.wait()
        if self._known is not None and self._is_applying:  # an error has interrupted the last change
            self._known.changed = True
            self._wake.set()
        now = asyncio.get_running_loop().time
        backoff = Backoff(BACKOFF_FIRST, BACKOFF_MAX)
        while True:
            end = None if self._known is None else self._known.next_end()
            await until_set(self._wake, None if end is None else end - now())
            self._wake.clear()
            known = self._known
            if known is None or self._file is None:
                continue
            began = now()
            containers = known.in_use(began)
            if not known.changed:
                continue
            known.changed = self._holds_back = False
            self._is_applying = True
            await self._translate(self._file)
            await self._ports.follow(self._all_ports())
            is_applied = (await context.update_routes()).ok
            self._is_applying = False
            # During this change, a reload has removed the section `containers`, or has named another API.
            if self._known is not known:
                continue
            if is_applied:
                backoff.reset()
                self._good = containers
                if context.owns_files:
                    self._save()
                await asyncio.sleep(min(REST * (now() - began), REST_MAX))
            # The workers refused the new routes. Keep the earlier containers, so that reloads of the file still work.
            else:
                known.changed = self._holds_back = True
                self._wake.set()
                await asyncio.sleep(backoff.next_pause())

    # ---- what operators see

    def problems(self) -> list[Problem]:
        if self._settings is None:
            return []
        lost = [f"the API {self._settings.api} does not answer: {self._lost}"] if self._lost else []
        of_labels = (CONTAINERS.problem(str(each), reason=OF_LABELS) for each in sorted(self._reported | self._leaks))
        return [*map(CONTAINERS.problem, lost), *of_labels]

    def shown(self) -> ContainerList:
        """Return all containers and routers for the command `balancer containers`."""
        if self._made is None or self._settings is None:
            return ContainerList()
        containers, _, made = self._made
        waiting = {port.container for port in self._all_ports() if not self._ports.is_open(port)}
        states = {one.name: "starting" if one.name in waiting else one.state for one in containers}
        return ContainerList(
            api=self._settings.api,
            problem=self._lost,
            containers=[ShownContainer(name, states[name]) for name in sorted(states)],
            routers=[ShownRouter(one.name, one.rule, one.priority, one.listeners, one.pool) for one in made.routers],
            problems=[str(problem) for problem in (*made.problems, *sorted(self._leaks))],
        )

    # ---- data for the next start

    def _save(self) -> None:
        assert self._settings is not None
        assert self._known is not None
        kept = self._known.in_use(asyncio.get_running_loop().time())
        data = msgspec.json.encode(_Saved(VERSION, self._settings.api, kept))
        if data != self._saved:
            self._cache.save(data)
        self._saved = data

    def _load(self, api: str) -> tuple[Container, ...]:
        saved = self._cache.load(lambda data: decode(data, _Saved, VERSION))
        return saved.containers if saved is not None and saved.api == api else ()


def reason_of(error: Exception) -> str:
    reason = str(error) or f"no list of all containers within {FIRST_LIST:g} s"
    if reason.endswith(os.strerror(errno.EACCES)):
        reason += "; the balancer's user must belong to the group of the socket, which is usually docker"
    return reason


def _port(backend: Backend, starts: Mapping[str, str]) -> Port | None:
    """Return the port of a container. Return None if `backend` is something else, such as a login service."""
    started = starts.get(backend.name)
    return None if started is None else Port(backend.name, started, backend.host, backend.port)


def _log_new(problems: Set[LabelProblem], known: Set[LabelProblem]) -> None:
    for each in sorted(problems - known)[:_LOGGED_MAX]:
        log.warning(events.LABELS_REFUSED, container=each.container, subject=each.subject, problem=each.text)
