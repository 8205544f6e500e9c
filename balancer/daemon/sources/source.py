"""The interface of all sources of backends.

Invariant: while a source is unreachable, its last backends stay in use. It saves them in a file, for the next start.
"""

from abc import ABC, abstractmethod
from asyncio import Event
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from balancer.admin.changes import ReloadResult
from balancer.admin.problems.kinds import Problem
from balancer.config.model import Config, ResolvedBackend
from balancer.daemon.sources.found_backends import Listing, UpdatePools


@dataclass(frozen=True)
class SourceContext:
    """What a running source needs from its daemon. In an upgrade, two daemons follow it, and one writes its file."""

    update_pools: UpdatePools
    update_routes: Callable[[], Awaitable[ReloadResult]]
    took_charge: Event
    retired: Event = field(default_factory=Event)

    @property
    def owns_files(self) -> bool:
        return self.took_charge.is_set() and not self.retired.is_set()


class Source(ABC):
    async def prepare(self, file: Config) -> dict[str, Listing]:
        """Read ahead for a start or reload, which may be refused. List each pool that has a new `backends_from`."""
        return {}

    def configure(self, config: Config, backends: Sequence[ResolvedBackend]) -> None:  # noqa: B027 - it is optional
        """Follow the generation that the workers are about to use."""

    @abstractmethod
    async def run(self, context: SourceContext) -> None:
        """Keep the backends current. This runs as long as the daemon has workers."""

    def problems(self) -> list[Problem]:
        return []
