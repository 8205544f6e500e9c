"""The fleet without a daemon. Its host has a record of decisions and a cache, and only notes what else is asked."""

from collections.abc import Callable, Collection, Sequence
from pathlib import Path

from balancer.admin.authors import Author
from balancer.admin.changes import ReloadResult
from balancer.admin.deployments import Relayed
from balancer.admin.tokens import Tokens
from balancer.config.model import Config
from balancer.config.reading.files import Texts
from balancer.fleet.host import Host, Tried, Wanted
from balancer.fleet.link import ClusterLink
from balancer.fleet.parts import ClusterParts
from balancer.fleet.presence.report import Report
from balancer.fleet.saved.history import History
from balancer.fleet.saved.saved_shared import Copies
from balancer.fleet.saved.session_secret import SessionSecret
from balancer.fleet.shared_config.follower import Start
from balancer.fleet.token_watch import TokenWatch
from balancer.fleet.values import ListedPurge
from balancer.telemetry.aggregate import Aggregate
from tests.support.daemons.saved_files import loaded
from tests.unit.fleet.deciding_balancer import Balancer

DONE = ReloadResult(True, 1)


class PlainHost(Host):
    def __init__(self, link: ClusterLink, folder: Path, token: TokenWatch | None = None) -> None:
        self.balancer = Balancer(None, link.name, folder)
        self.token = token or TokenWatch()
        self.purged: list[str] = []
        self.orders: list[tuple[str, str]] = []
        self._last_purge = ""
        folder = self.balancer.folder
        self.fleet = ClusterParts(
            link,
            self,
            token=self.token,
            counted=Aggregate(),
            decisions=self.balancer.live,
            history=History(loaded(folder / "history")),
            session_secret=SessionSecret(loaded(folder / "session-secret")),
            revocations=loaded(folder / "revocations"),
            tell_revocations=lambda _: None,
            limit_memory=(memoryview(b""), 1),
            start=Start(Copies(), Texts(), is_fresh=True),
        )

    def config(self) -> Config:
        return self.balancer.file

    def texts(self) -> Texts:
        return Texts()

    async def signers(self) -> Tokens:
        return self.token.signers(self.balancer.token)

    async def report(self) -> Report:
        return Report(release="1.0", ready=True, tokens=self.token.fingerprints)

    def work_at(self, pool: str, name: str) -> int:
        return 0

    async def obey(self, pool: str, order: str, author: Author) -> Relayed:
        self.orders.append((pool, order))
        return Relayed(200, "{}")

    async def purge(self, missed: Callable[[str | None], Sequence[ListedPurge]], newest: str) -> bool:
        self.purged += [each.url for each in missed(self._last_purge)]
        self._last_purge = newest
        return True

    async def apply_again(self, pools: Collection[str] | None = None) -> ReloadResult:
        return await self.balancer.update_pools(pools or ())

    async def until_caught_up(self) -> None:
        await self.fleet.changes.is_read.wait()

    async def reload(
        self, wanted: Callable[[], Wanted] | None, *, dry_run: bool = False, ends_trial: bool = False
    ) -> ReloadResult:
        return DONE

    async def try_reload(self, wanted: Callable[[], Wanted]) -> Tried:
        return Tried(DONE, self.texts())

    async def save_shared(self, content: bytes) -> str:
        return ""
