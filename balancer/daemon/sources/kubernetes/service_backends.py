"""Gives pools the pods of their Services. All pools with the same login and namespace share one watch.

Invariant: a pool keeps its last backends until the API server has reported others.
"""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import msgspec

from balancer.admin.problems import kinds as problem_kinds
from balancer.admin.problems.kinds import Problem
from balancer.config.model import Config, KubernetesService, ResolvedBackend
from balancer.daemon.privileges.runtime_dir import KNOWN_PODS
from balancer.daemon.sources.found_backends import FoundBackends, Listing
from balancer.daemon.sources.kubernetes.api import Scope
from balancer.daemon.sources.kubernetes.last_backends import LastBackends
from balancer.daemon.sources.kubernetes.slice_watch import SliceWatch
from balancer.daemon.sources.kubernetes.slices import Selection, Slice, select, why_empty
from balancer.daemon.sources.source import Source, SourceContext
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.containment import keep_running

log = get_logger()

FIRST_LIST = 3.0  # seconds for which a start or a reload waits for the pods of new pools
BATCH: Final = 0.02  # seconds between two selections, each of which reads all slices of a Service
DETAILS_MAX: Final = 5
_NO_PODS_REMEDY: Final = (
    "See `kubectl describe pod` for why pods are not ready, and compare their labels with the Service's selector."
)


class ServiceBackends(Source):
    def __init__(self, found: FoundBackends, folder: Path, rng: Random) -> None:
        self._found = found
        self._last = LastBackends(folder / KNOWN_PODS)
        self._rng = rng
        self._sources: dict[str, KubernetesService] = {}  # by pool
        self._has_started = False
        self._was_ready = False
        self._has_other_backends = False  # in pools without a Service
        self._pools: dict[Scope, dict[str, list[str]]] = {}  # by scope and Service
        self._watches: dict[Scope, SliceWatch] = {}
        self._changed: set[tuple[Scope, str]] = set()
        self._wake = asyncio.Event()
        self._awaited: set[str] = set()  # the pools whose pods have been unknown since the start
        self._faults: dict[str, str] = {}  # by pool
        found.on_applied(self._awaited.difference_update)

    async def prepare(self, file: Config) -> dict[str, Listing]:
        new = {pool: source for pool, source in _sources(file).items() if source != self._sources.get(pool)}
        pools = _by_scope(new)
        watches = {scope: SliceWatch(scope, self._rng) for scope in pools}
        if watches:
            with suppress(TimeoutError):  # `run` tries again, and reports the failure
                async with asyncio.timeout(FIRST_LIST):
                    await asyncio.gather(*(watch.try_list() for watch in watches.values()))
        listings: dict[str, Listing] = {}
        for scope, by_service in pools.items():
            for names in by_service.values():
                listings |= {pool: self._listing(watches[scope], new[pool]) for pool in names}
        if not self._has_started:
            self._awaited.update(pool for pool, source in new.items() if self._last.get(source) is None)
        return listings

    def _listing(self, watch: SliceWatch, source: KubernetesService) -> Listing:
        service = f"the Service {watch.namespace}/{source.service}"
        slices = watch.slices(source.service)
        if slices is None:
            error = watch.error or f"the API server has not answered within {FIRST_LIST:g} s"
            return Listing(self._last.get(source) or (), f"{service} cannot be read: {error}")
        selection = self._select(slices, source)
        return Listing(selection.backends, f"{service} {selection.problem}" if selection.problem else "")

    def configure(self, config: Config, backends: Sequence[ResolvedBackend]) -> None:
        sources = _sources(config)
        self._has_started = True
        self._has_other_backends = any(pool.backends for pool in config.pools if pool.name not in sources)
        self._last.keep_only(sources.values())
        if sources == self._sources:
            return
        self._faults = {pool: text for pool, text in self._faults.items() if sources.get(pool) == self._sources[pool]}
        self._awaited.intersection_update(sources)
        self._sources, self._pools = sources, _by_scope(sources)
        self._changed = {(scope, service) for scope in self._pools for service in scope.services}
        self._wake.set()

    async def run(self, context: SourceContext) -> None:
        running: dict[Scope, asyncio.Task[None]] = {}
        self._watches.clear()  # those of an interrupted run have ended
        self._wake.set()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._last.keep_saved(context))
            while True:
                await self._wake.wait()
                self._wake.clear()
                for scope in running.keys() - self._pools.keys():
                    running.pop(scope).cancel()
                    del self._watches[scope]
                for scope in self._pools.keys() - running.keys():
                    self._watches[scope] = SliceWatch(scope, self._rng, partial(self._mark_changed, scope))
                    running[scope] = tasks.create_task(keep_running("kubernetes", self._watches[scope].run))
                changed, self._changed = self._changed, set()
                for scope, service in changed:
                    self._publish(scope, service)
                    await asyncio.sleep(0)
                await asyncio.sleep(BATCH)

    def _mark_changed(self, scope: Scope, service: str) -> None:
        self._changed.add((scope, service))
        self._wake.set()

    def _publish(self, scope: Scope, service: str) -> None:
        if scope not in self._pools or (slices := self._watches[scope].slices(service)) is None:
            return
        for pool in self._pools[scope][service]:
            backends, refused, problem = self._select(slices, self._sources[pool])
            self._found.replace(pool, backends, wrong=refused)
            if not backends:  # a Service without pods must not keep all other pools from serving
                self._awaited.discard(pool)
            before = self._faults.pop(pool, "")
            if problem:
                self._faults[pool] = f"the Service {self._watches[scope].namespace}/{service} {problem}"
                if self._faults[pool] != before:
                    log.warning(events.KUBERNETES_SERVICE_UNUSABLE, pool=pool, problem=self._faults[pool])

    def _select(self, slices: Collection[Slice], source: KubernetesService) -> Selection:
        selection = select(slices, source, self._last.get(source) or ())
        self._last.put(source, selection.backends)
        return selection

    # ---- for the admin address

    def readiness(self) -> str | None:
        """Return why a new daemon is not ready yet. Once this is None, it stays None."""
        awaited = set() if self._was_ready else self._awaited - self._failing_alone()
        self._was_ready = not awaited
        return f"Kubernetes has not listed the pods of pool {min(awaited)} yet" if awaited else None

    def _failing_alone(self) -> set[str]:
        """Return the pools whose source fails while others can serve. An outage of all Services is waited out."""
        has_pods = any(self._last.get(source) for pool, source in self._sources.items() if pool not in self._awaited)
        pools: set[str] = set()
        for scope, watch in self._watches.items():
            if watch.error and (has_pods or (watch.is_refused and self._has_other_backends)):
                pools.update(*self._pools.get(scope, {}).values())
        return pools

    def reworded(self, problem: Problem) -> Problem:
        """If `problem` is that a Service leaves its pool empty, name the Service and its pods."""
        source = self._sources.get(problem.pool or "")
        if source is None or problem.kind != problem_kinds.POOL_EMPTY.name or self._last.get(source):
            return problem
        for scope, watch in self._watches.items():
            is_own = problem.pool in self._pools.get(scope, {}).get(source.service, ())
            if is_own and (slices := watch.slices(source.service)):
                text = f"{problem.text}: the Service {watch.namespace}/{source.service} {why_empty(slices)}"
                return msgspec.structs.replace(problem, text=text, remedy=_NO_PODS_REMEDY)
        return problem

    def problems(self) -> list[Problem]:
        found = [problem_kinds.KUBERNETES_SERVICE.problem(text, pool=pool) for pool, text in self._faults.items()]
        if errors := sorted({watch.error for watch in self._watches.values() if watch.error}):
            effect = "the pods are not known yet" if self._awaited else "the last known pods stay in use"
            problem = problem_kinds.KUBERNETES_API.problem(f"{effect}: {errors[0]}")
            found.append(problem.with_details(*errors[1 : 1 + DETAILS_MAX]))
        return found


def _sources(config: Config) -> dict[str, KubernetesService]:
    found = ((pool.name, pool.backends_from) for pool in config.pools)
    return {name: source.kubernetes for name, source in found if source is not None and source.kubernetes is not None}


def _by_scope(sources: Mapping[str, KubernetesService]) -> dict[Scope, dict[str, list[str]]]:
    groups: dict[tuple[str | None, str | None, str | None], dict[str, list[str]]] = defaultdict(dict)
    for pool, source in sources.items():
        groups[source.kubeconfig, source.context, source.namespace].setdefault(source.service, []).append(pool)
    return {Scope(*login, frozenset(pools)): pools for login, pools in groups.items()}
