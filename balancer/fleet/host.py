"""All that the fleet asks of its balancer. `daemon/fleet_host.py` answers for a daemon.

Invariant: the fleet calls its host only while it runs or answers a request, so the host may be built after it.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol

from balancer.admin.authors import Author
from balancer.admin.changes import ReloadResult
from balancer.admin.deployments import Relayed
from balancer.admin.shared_config import Replacement
from balancer.admin.tokens import Tokens
from balancer.config.model import Config
from balancer.config.reading.files import Texts
from balancer.fleet.countdowns import Countdown
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.record import DecisionRecord, Position
from balancer.fleet.presence.report import Report
from balancer.fleet.values import ListedPurge


class Wanted(NamedTuple):
    """What a reload uses: the files with these `shared` configurations, or else `texts`, for which it reads no file.

    `pushed` names the shared configuration whose text the cluster has never stored, so that no mistake is tolerated.
    """

    shared: Mapping[str, bytes] = frozendict()
    texts: Texts | None = None
    pushed: str = ""


class Tried(NamedTuple):
    """`texts` are in use after the reload. It has taken the last usable backend of the `lost` pools."""

    result: ReloadResult
    texts: Texts
    lost: Sequence[str] = ()
    unusable: Sequence[str] = ()


class Host(Protocol):
    def config(self) -> Config: ...

    def texts(self) -> Texts:
        """Return what the configuration in use was read from."""

    async def signers(self) -> Tokens: ...

    async def report(self) -> Report: ...

    def work_at(self, pool: str, name: str) -> int:
        """Count the requests, tunnels and kept sessions at a backend."""

    async def obey(self, pool: str, order: str, author: Author) -> Relayed:
        """Carry out another balancer's order of a deployment, or its search for requests."""

    async def purge(self, missed: Callable[[str | None], Sequence[ListedPurge]], newest: str) -> bool:
        """Carry out the purges that were `missed` since the cache's last one. Returns False if a successor does so."""

    async def apply_again(self, pools: Collection[str] | None = None) -> ReloadResult:
        """Give the workers the added backends of `pools`, or else the whole configuration with a new secret."""

    async def until_caught_up(self) -> None:
        """Wait until the pools of a new configuration would find their deployments."""

    async def reload(
        self, wanted: Callable[[], Wanted] | None, *, dry_run: bool = False, ends_trial: bool = False
    ) -> ReloadResult:
        """`wanted` is called when the reload has its turn. `ends_trial` brings back what a trial has ended."""

    async def try_reload(self, wanted: Callable[[], Wanted]) -> Tried:
        """Reload, and then probe the pools that have changed."""

    async def save_shared(self, content: bytes) -> str:
        """Replace the file of `saved_shared`. Returns why that has failed, or ""."""


class Decisions(Protocol):
    """The record in use, which a balancer also has without a cluster. `changed` is set when it has changed."""

    changes: DecisionRecord
    changed: asyncio.Event

    @property
    def is_on_trial(self) -> bool: ...

    def begin_trial(self) -> None: ...

    def end_trial(self) -> None: ...

    def replacements(self, *, with_local: bool) -> dict[str, Replacement]: ...

    def take(
        self, shared: Sequence[Decision], cluster: int, position: Position, heard: Mapping[str, Countdown]
    ) -> None: ...


class StateFile(Protocol):
    """A file in the state directory. A failed save raises nothing. `set_aside` keeps a damaged content."""

    path: Path
    content: bytes | None

    def save(self, content: bytes | None) -> None: ...

    def set_aside(self) -> Path: ...
