"""The changes that an operator can make while the daemon runs. The admin API calls `SupervisorChanges`, and the
supervisor makes the changes.
"""

from collections.abc import Iterable
from itertools import islice
from typing import Annotated, Literal, Protocol

import msgspec

from balancer.admin.authors import NOBODY, Author
from balancer.admin.overrides import Override
from balancer.config import model
from balancer.config.schema import addresses
from balancer.config.schema.scalars import shown
from balancer.errors import BalancerError

WEIGHT_MAX = 65535  # the same limit as in the configuration file
_NAMES_LISTED = 5
# Commands wait out these two refusals.
STOPPING = "the daemon is stopping"
UPGRADING = "an upgrade is under way; try again in a few seconds"

Weight = Annotated[int, msgspec.Meta(ge=0, le=WEIGHT_MAX)]
type LiveWeight = Weight | Literal["file"]
"""A new live weight. The word "file" removes the live weight, so that the weight in the configuration file applies
again.
"""


class UnknownBackendError(BalancerError):
    """There is no such pool, or the pool has no such backend. The message lists a few names that exist.

    If `backend` is None, `known` has the names of all pools. Otherwise, `known` has the names of the pool's backends.
    """

    def __init__(self, pool: str, backend: str | None, known: Iterable[str]) -> None:
        names = list(known)
        listed = ", ".join(shown(name) for name in islice(names, _NAMES_LISTED)) or "none"
        more = f" and {len(names) - _NAMES_LISTED:,} more" if len(names) > _NAMES_LISTED else ""
        what = f"no pool {shown(pool)}" if backend is None else f"no backend {shown(backend)} in pool {shown(pool)}"
        super().__init__(f"there is {what}; there are: {listed}{more}")
        self.code = "unknown_pool" if backend is None else "unknown_backend"


class RefusedChangeError(BalancerError):
    """The change is not possible, and nothing was changed. The message has the reason, and advice."""


class OutOfReachError(BalancerError):
    """The change needs the coordination cluster, which cannot be reached. Nothing was changed."""


class UncertainChangeError(BalancerError):
    """It is unknown whether the change was made. The message explains how to find out."""


class NewBackend(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A backend to add, with the keys that a backend has in the configuration file."""

    address: str
    name: str | None = None
    weight: Weight = 1
    max_connections: Annotated[int, msgspec.Meta(ge=1, le=10_000_000)] | None = None
    backup: bool = False

    def entry(self) -> model.Backend:
        """Return this backend as an entry of the configuration file. Raises ValueError if a value is wrong."""
        host, port, path = "", 0, ""
        if self.address.startswith(model.SERVICE):
            raise ValueError(f"{shown(self.address)}: only the file can name SRV records; write host:port")
        if self.address.startswith("unix:"):
            path = addresses.unix_path(self.address.removeprefix("unix:"))
            if not path.startswith("/"):
                raise ValueError(f"{shown(self.address)}: there is no folder to start from; write unix:/the/whole/path")
            if not path.isprintable():
                raise ValueError(f"{shown(self.address)} contains a control character; choose another path")
        else:
            host, port = addresses.backend_address(self.address)
        return model.Backend(
            name=self.address if self.name is None else addresses.name(self.name),
            host=host,
            port=port,
            path=path,
            weight=self.weight,
            max_connections=self.max_connections,
            backup=self.backup,
        )


class Outcome(msgspec.Struct, frozen=True):
    """Whether a change applies to the whole cluster, and notes for the operator."""

    everywhere: bool = msgspec.field(default=False, name="cluster")
    notes: list[str] = []


class ReloadResult(msgspec.Struct, frozen=True):
    """The result of a reload or of its dry run.

    `generation` is the number of the configuration that is in use after the reload. `changes` lists what changed, or
    would change. `problems` lists what is wrong with the file. If `ok` is true, the problems are only warnings.
    `overrides` lists what still differs from the file.
    """

    ok: bool
    generation: int
    changes: list[str] = []
    problems: list[str] = []
    overrides: list[Override] = []


class TransientRefusal(ReloadResult, frozen=True):
    """Only a dead or silent worker has prevented the change, so another try may succeed."""


class SupervisorChanges(Protocol):
    """What the API can ask the supervisor to do. Actions that are impossible now raise RefusedChangeError.

    `everywhere` is whether a change applies to all balancers of the cluster. With None, it applies where its pool
    lives. A cluster-wide change can raise OutOfReachError and UncertainChangeError.
    """

    async def change(
        self,
        pool: str,
        name: str,
        *,
        weight: LiveWeight | None,
        drained: bool | None,
        everywhere: bool | None = None,
        keep_sessions: bool = False,
        author: Author = NOBODY,
    ) -> Outcome:
        """Set a backend's live weight, or begin or end its drain.

        If `weight` or `drained` is None, its present value stays. With `keep_sessions`, clients with a session at the
        drained backend stay there until their sessions end. Raises UnknownBackendError.
        """

    async def end_tunnels(self, pool: str, name: str) -> None:
        """End this balancer's tunnels to a backend. Raises UnknownBackendError."""

    async def add(
        self, pool: str, spec: NewBackend, *, everywhere: bool | None = None, author: Author = NOBODY
    ) -> Outcome:
        """Add a backend. `spec.entry()` has already checked its values. Raises UnknownBackendError."""

    async def delete(self, pool: str, name: str, *, everywhere: bool | None = None, author: Author = NOBODY) -> Outcome:
        """Remove a backend that was added through the API. Backends of the configuration file cannot be removed.

        Raises UnknownBackendError.
        """

    async def reload(self, *, dry_run: bool, discard_live: bool, author: Author = NOBODY) -> ReloadResult:
        """Read the configuration file again and use it. With `dry_run`, only report what would change. `discard_live`
        ends all live changes.
        """

    async def upgrade(self, author: Author) -> str:
        """Replace the running version by the installed version, if that can serve. Returns the installed version."""

    def overrides(self) -> list[Override]:
        """Return what commands have set in place of the file."""

    async def differs(self) -> list[str]:
        """Return the differences between the configuration in use and the file, one sentence per difference."""
