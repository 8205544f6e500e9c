"""One pool at one balancer, as `balancer deploy` sees it."""

from collections.abc import Sequence

from balancer.admin.deployments import Progress
from balancer.admin.status import UNCHECKED, UP, BackendStatus


class Target:
    """`balancer` is "" for the one that the command talks to. `seen` is its latest answer."""

    seen: Progress

    def __init__(self, pool: str, addresses: tuple[str, ...], checks: tuple[str, ...] = (), balancer: str = "") -> None:
        self.pool = pool
        self.addresses = addresses
        self.checks = checks
        self.balancer = balancer
        self.is_open = False  # its deployment is under way, and belongs to this command

    def __str__(self) -> str:
        return f"pool {self.pool} at {self.balancer}" if self.balancer else f"pool {self.pool}"

    @property
    def new(self) -> list[BackendStatus]:
        return self._named(self.seen.new)

    @property
    def old(self) -> list[BackendStatus]:
        return self._named(self.seen.old)

    @property
    def others(self) -> list[BackendStatus]:
        return self._named(self.seen.old + self.seen.kept)

    @property
    def serving(self) -> list[str]:
        """The addresses that stay."""
        return [each.address for each in self._named(self.seen.new + self.seen.kept)]

    def _named(self, names: Sequence[str]) -> list[BackendStatus]:
        return [self.seen.backends[name] for name in names if name in self.seen.backends]

    @property
    def keeps_sessions(self) -> bool:
        return any(each.keeps_sessions for each in self.old)

    @property
    def looks_dead(self) -> bool:
        return bool(self.seen.new) and all(each.health not in (UP, UNCHECKED) for each in self.new)

    @property
    def lent_files(self) -> int:
        return sum(count for _, _, result, count in self.seen.results if result == "missing_file")
