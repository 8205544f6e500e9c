"""One balancer, made of the product's own record, commands and cluster parts. Nothing in it runs by itself.

Stand-ins replace the workers, the disk, the reloader and the store. All servers answer.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

from msgspec import Struct

from balancer.admin.authors import Author
from balancer.admin.changes import ReloadResult
from balancer.admin.deployments import Order
from balancer.admin.tokens import Tokens
from balancer.client.errors import NotReachedError
from balancer.client.kv import Operation
from balancer.cluster.store.requests import Compare, DeleteRangeRequest, PutRequest, RangeRequest
from balancer.cluster.store.responses import Event, EventType, KeyValue, RangeResponse, ResponseHeader, TxnResponse
from balancer.config.model import Backend, Config, Pool
from balancer.config.renames import address_of
from balancer.daemon.admin.operator import Operator
from balancer.daemon.deployments.cluster_deployments import ClusterDeployments
from balancer.daemon.deployments.deployments import Deployments
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions, DecisionsPlan, Edit, Review
from balancer.daemon.saved_state.saved_file import SavedFile
from balancer.fleet.decisions.deployed import addresses_of
from balancer.fleet.decisions.record import DecisionRecord
from balancer.fleet.decisions.shared_values import CHANGES, OTHERS
from balancer.fleet.key_space import KeySpace
from balancer.fleet.shared.cluster_decisions import ClusterDecisions
from balancer.fleet.token_watch import TokenWatch
from tests.simulation.decisions.files import address

TOKEN = "the admin token"


class State(NamedTuple):
    weight: int
    drained: bool


type Served = dict[tuple[str, int], State]  # by the name of the pool and the port


def _config(pools: Iterable[Pool]) -> Config:
    return Config(listeners=(), routes=(), pools=tuple(pools))


class Store:
    def __init__(self) -> None:
        self.keys: dict[bytes, KeyValue] = {}
        self.events: list[Event] = []
        self.revision = 1

    @property
    def header(self) -> ResponseHeader:
        return ResponseHeader(cluster_id=1, revision=self.revision)

    def transact(self, compare: Iterable[Compare], operations: Iterable[Operation]) -> bool:
        if any(self.keys.get(each.key, KeyValue()).mod_revision != each.mod_revision for each in compare):
            return False
        self.revision += 1
        for each in operations:
            if isinstance(each, DeleteRangeRequest) and self.keys.pop(each.key, None):
                self.events.append(Event(EventType.DELETE, KeyValue(each.key, mod_revision=self.revision)))
            elif isinstance(each, PutRequest) and not each.key.startswith(b"/balancer/history/"):
                old = self.keys.get(each.key, KeyValue(create_revision=self.revision))
                new = KeyValue(each.key, old.create_revision, self.revision, old.version + 1, each.value)
                self.keys[each.key] = new
                self.events.append(Event(kv=new))
        return True


class _FollowingError(Exception):
    """Ends a call of `follow`, which would never return."""


class _Link:
    """The link and its client."""

    def __init__(self, name: str, store: Store) -> None:
        self.name = name
        self.client = self
        self.is_connected = False
        self._store = store
        self._watches: dict[bytes, Callable[[Event], None]] = {}
        self._delivered = 0

    async def follow(self, prefix: str, *, read: Any, apply: Any, reached: object) -> None:
        kvs = tuple(kv for key, kv in sorted(self._store.keys.items()) if key.startswith(prefix.encode()))
        read(RangeResponse(self._store.header, kvs))
        self._watches[prefix.encode()] = apply
        self._delivered = len(self._store.events)
        raise _FollowingError

    def deliver(self) -> bool:
        events = self._store.events[self._delivered :]
        self._delivered += len(events)
        for event in events:
            for prefix, apply in self._watches.items():
                if event.kv.key.startswith(prefix):
                    apply(event)
        return bool(events)

    async def read_promptly(self, call: Any) -> Any:
        if not self.is_connected:
            call.close()
            raise NotReachedError("cut off")
        return await call

    async def get(self, key: str) -> KeyValue | None:
        return self._store.keys.get(key.encode())

    async def range(self, request: RangeRequest) -> RangeResponse:
        found = self._store.keys.get(request.key)
        return RangeResponse(self._store.header, () if found is None else (found,))

    async def txn(self, compare: Iterable[Compare], then: Iterable[Operation]) -> TxnResponse:
        assert self.is_connected
        succeeded = self._store.transact(compare, then)
        return TxnResponse(self._store.header, succeeded)


class _InMemory(SavedFile):
    def flush(self) -> None:
        self.survives_reboot = self.survives_restart = True


class _Standings:
    """What the workers would get. A backend under a new name or address begins without a weight or drain."""

    def __init__(self) -> None:
        self.entries: dict[tuple[str, str], Backend] = {}
        self.states: dict[tuple[str, str], State] = {}

    def configure(self, config: Config) -> None:
        self.entries = {(pool.name, entry.name): entry for pool in config.pools for entry in pool.backends}
        assert len(self.entries) == sum(len(pool.backends) for pool in config.pools), "two backends have one name"

    def set_live(self, pool: str, name: str, *, weight: int, drained: bool, keeps_sessions: bool) -> None:
        self.states[pool, name] = State(weight, drained)

    def changed_live(self, pools: Collection[str] | None = None) -> list[tuple[str, str]]:
        self.states = {place: state for place, state in self.states.items() if place in self.entries}
        return [place for place in self.states if pools is None or place[0] in pools]

    def _nothing(self, *_: object) -> tuple[()]:
        return ()

    on_loss = set_drained_addresses = unusable = facts = _nothing


class _Servers:
    async def review(self, live: DecisionRecord, file: Config) -> Review:
        return _review

    async def any_runs(self, *_: object) -> bool:
        return True


def _review(live: DecisionRecord, file: Config) -> DecisionRecord:
    answering = {
        pool.name: addresses_of(pool.backends + live.deployed[pool.name].backends)
        for pool in file.pools
        if pool.name in live.deployed
    }
    return live.reviewed(file, answering)


class _Reloader:
    """Like `Gatherer` and `Applier`."""

    def __init__(self, live: AppliedDecisions, standings: _Standings) -> None:
        self._live = live
        self._standings = standings
        self.in_use = SimpleNamespace(table=SimpleNamespace(config=_config(())))
        self.file = _config(())

    def plan(self, file: Config, *, edit: Edit | None = None, discard: bool = False) -> DecisionsPlan:
        plan = self._live.plan(file, discard=discard, edit=edit)
        return self._live.plan(file, discard=discard, review=_review, edit=edit) if plan.kept.deployed else plan

    def use(self, plan: DecisionsPlan) -> None:
        self.file = plan.file
        self._standings.configure(plan.config)
        self._live.configure(plan.config)
        self._live.use(plan)

    async def reapply(self, *, edit: Edit | None = None) -> ReloadResult:
        self.use(self._live.plan(self.file, edit=edit))
        return ReloadResult(ok=True, generation=1)

    async def update_pools(self, names: Collection[str], edit: Edit | None = None) -> ReloadResult:
        part = _config(pool for pool in self.file.pools if pool.name in names)
        plan = self._live.plan(part, edit=edit, is_part=True)
        self._live.update_pools(plan, plan.config)
        backends = self._live.backends()
        self._standings.entries = {(pool, name): backends[pool][name] for pool in backends for name in backends[pool]}
        return ReloadResult(ok=True, generation=1)

    async def file_on_disk(self) -> Config:
        return self.file

    def pool(self, name: str) -> Pool | None:
        return self._live.written_pools.get(name)


class _Changes(ClusterDecisions):
    async def read(self) -> None:
        for prefix in (CHANGES, OTHERS):
            with suppress(_FollowingError):
                await self._follow(prefix, lambda: None)

    async def take(self) -> None:
        if self._stirred.is_set():
            self._stirred.clear()
            await self._take()

    async def keep_up(self) -> None:
        await self._write_upkeep()


class _StoredDeployments(ClusterDeployments):
    def _servers(self) -> Any:
        return _Servers()

    async def follow(self) -> None:
        if missed := list(self._live.changes.missed.values()):
            assert not await self._follow(missed)


class _Progress(Struct):
    is_stored: bool = False
    notes: list[str] = []


class _Deployments(Deployments):
    def _is_udp(self, pool: Pool) -> bool:
        return False

    def _other_pools(self, *_: object) -> list[str]:
        return []

    async def _progress(self, *_: object) -> Any:
        return _Progress()

    async def order(self, pool: str, order: Order, *, everywhere: bool) -> None:
        await self._carry_out(order, pool, Author(by=order.owner), in_cluster=everywhere)

    def former_in_cluster(self, pool: str) -> list[str]:
        return [address(address_of(each)[1]) for each in self._live.changes.former_in_cluster(self._live.written(pool))]


async def _tokens() -> Tokens:
    return Tokens(full=TOKEN)


class Machine:
    """A running balancer. `disk` outlasts it, and `running` has the names of those that reach the cluster."""

    def __init__(
        self, name: str, store: Store, disk: dict[str, Any], file: Config, *, running: set[str], members: Sequence[str]
    ) -> None:
        saved = {key: disk.setdefault(key, _InMemory(Path(key))) for key in ("decisions", "deployment_marks", "copy")}
        state: Any = SimpleNamespace(**saved, session_secret=saved["copy"], member_data_dir=saved["copy"])
        link: Any = _Link(name, store)
        standings: Any = _Standings()
        unused: Any = SimpleNamespace(record=lambda *_: None)
        self.live = AppliedDecisions(state.decisions, standings, copy_of_cluster=state.copy)
        reloader: Any = _Reloader(self.live, standings)
        self._link: _Link = link
        self._standings: _Standings = standings
        self.reloader: _Reloader = reloader
        space = KeySpace(link, TokenWatch(), _tokens)
        self._changes = _Changes(space, self.live, lambda: members, reloader.update_pools)
        self.operator = Operator(
            self.live,
            standings,
            reloader,
            unused,
            history=unused,
            cluster=self._changes,
            upgrade=unused,
            end_tunnels=unused,
            reopen_logs=unused,
        )
        roster = SimpleNamespace(outdated=list)
        parts: Any = SimpleNamespace(changes=self._changes, keys=space, link=link, roster=roster)
        common = {"reloader": reloader, "health": unused, "state": state}
        self._stored = _StoredDeployments(parts, self.live, self.operator, names=unused, **common)
        self.deployments = _Deployments(
            self.live, self.operator, unused, standings=standings, relay=None, stored=self._stored, **common
        )
        self._done_with: object = None
        self.reloader.use(self.reloader.plan(file))

    async def connect(self) -> None:
        self._link.is_connected = True
        await self._changes.read()
        self._done_with = None

    def cut(self) -> None:
        self._link.is_connected = False

    async def work(self) -> bool:
        """Do one round of the tasks that follow the cluster. Returns False if nothing has changed since the last."""
        state = (self.live.changes, self.reloader.file, self.live.is_on_trial)
        if not self._link.deliver() and state == self._done_with:
            return False
        self._done_with = state
        await self._changes.take()
        await self._stored.follow()
        await self._changes.keep_up()
        return True

    def served(self) -> Served:
        states = self._standings.states
        return {
            (place[0], entry.port): states.get(place) or State(entry.weight, drained=False)
            for place, entry in self._standings.entries.items()
        }

    def name_of(self, pool: str, port: int) -> str:
        return next(name for name, entry in self.live.backends()[pool].items() if entry.port == port)

    def blocked(self) -> set[str]:
        return {each.name for each in self.live.changes.restrictions(0.0)}
