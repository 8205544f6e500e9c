"""All sources of backends, as one part of the supervisor. They run also before and after an upgrade."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

from balancer.admin.problems.kinds import Problem
from balancer.config.model import Config, ResolvedBackend
from balancer.daemon.part import Part, Stage, Task
from balancer.daemon.privileges import runtime_dir
from balancer.daemon.sources.containers.container_routes import ContainerRoutes
from balancer.daemon.sources.found_backends import FoundBackends, Listing
from balancer.daemon.sources.kubernetes.service_backends import ServiceBackends
from balancer.daemon.sources.names.backend_names import BackendNames
from balancer.daemon.sources.names.dead_names import DeadNames
from balancer.daemon.sources.names.name_refresh import NameRefresh
from balancer.daemon.sources.names.saved_names import SavedNames
from balancer.daemon.sources.source import Source, SourceContext
from balancer.telemetry.aggregate import Aggregate

if TYPE_CHECKING:  # a balancer without a cluster does not import these modules
    from balancer.fleet.parts import ClusterParts


class AllSources(Part):
    """`serves(slot)` is whether a backend gets requests."""

    def __init__(
        self,
        found: FoundBackends,
        folder: Path,
        counted: Aggregate,
        rng: Random,
        *,
        context: SourceContext,
        serves: Callable[[int], bool],
        cluster: ClusterParts | None,
    ) -> None:
        self.found = found
        self.names = BackendNames(saved=SavedNames(folder / runtime_dir.KNOWN_NAMES))
        self.dead_names = DeadNames(serves)
        self.name_refresh = NameRefresh(self.names, self.dead_names, counted)
        self.containers = ContainerRoutes(folder)
        self.kubernetes = ServiceBackends(found, folder, rng)
        self.each: list[Source] = [self.name_refresh, self.containers, self.kubernetes]
        if cluster is not None:
            from balancer.daemon.sources.registered.discovery import Discovery

            self.each.append(Discovery(cluster.link, found, folder))
        self._context = context

    async def prepare(self, file: Config) -> dict[str, Listing]:
        listings: dict[str, Listing] = {}
        for source in self.each:
            listings |= await source.prepare(file)
        self.found.propose(file, listings)
        return listings

    def configure(self, config: Config, backends: Sequence[ResolvedBackend]) -> None:
        """No other task may run in between, or a pool's former source could replace the new list."""
        self.found.configure(config, backends)
        for source in self.each:
            source.configure(config, backends)

    def update_pools(self, part: Config, backends: Sequence[ResolvedBackend]) -> None:
        self.dead_names.update_pools(part, backends)
        self.found.update_pools(part.pools, backends)

    def tasks(self) -> Iterator[Task]:
        yield Task(Stage.ALWAYS, "found backends", partial(self.found.run, self._context.update_pools))
        for source in self.each:
            yield Task(Stage.ALWAYS, "sources of backends", partial(source.run, self._context))

    def problems(self) -> list[Problem]:
        return [problem for source in self.each for problem in source.problems()]

    def readiness(self) -> str | None:
        return self.kubernetes.readiness()
