"""Runs a complete member of a cluster, from its start to its end: its data directory, peers, replica and API.

A starting member first checks that the data directory is its own. At its first start, it joins or founds a cluster
(bootstrap.py). Then it opens the log, and only then may it vote. When a leader stops, it transfers its leadership
first, so that the others need not wait for an election timeout. Running requests can then finish.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from math import inf
from random import Random, SystemRandom
from typing import Any

import msgspec

from balancer.cluster.api.admin_token import AdminToken
from balancer.cluster.api.revoked import RevokedCertificates
from balancer.cluster.engine.interface import Engine, EngineName
from balancer.cluster.engine.log_entry import Membership, SnapshotMark
from balancer.cluster.engine.refusals import RestoreError, SafetyBrokenError
from balancer.cluster.member import autopilot_rules
from balancer.cluster.member.adaptive_tick import AdaptiveTick
from balancer.cluster.member.auto_bootstrap import AutoBootstrap, MovedBootstrap
from balancer.cluster.member.auto_bootstrap_rules import is_blank_copy
from balancer.cluster.member.autopilot import Autopilot
from balancer.cluster.member.backups import read_survivor
from balancer.cluster.member.bootstrap import (
    Bootstrap,
    StartRefusedError,
    check_settings,
    load_origin,
    new_origin,
    save_origin,
)
from balancer.cluster.member.bootstrap_rules import Begin, Origin, Own, answer_of, decode_members
from balancer.cluster.member.client_api import ClientApi, OwnAccess
from balancer.cluster.member.disk_watch import watch_disk
from balancer.cluster.member.driver import Driver
from balancer.cluster.member.engines import start_engine
from balancer.cluster.member.member_addresses import decode_published, moved, places_of
from balancer.cluster.member.member_service import MemberService
from balancer.cluster.member.membership_changes import MembershipChanges
from balancer.cluster.member.move_confirmation import confirm
from balancer.cluster.member.move_rules import advice, has_moved
from balancer.cluster.member.peer_survey import PeerSurvey
from balancer.cluster.member.release_gate import GuardedLog, ReleaseGate
from balancer.cluster.member.removal import EvictedError, RemovedError, discard_removed, until_removed
from balancer.cluster.member.replica import Replica
from balancer.cluster.member.restored_start import discard_copy, make_log
from balancer.cluster.peers.frames import Answer, Ask, Listed, Member, Move
from balancer.cluster.peers.hello import PeerIdentity
from balancer.cluster.peers.peers import Peers, Security
from balancer.cluster.procedures import CONFIRMED_WITHIN, START_EMPTY, replace_steps
from balancer.cluster.storage.disk import Disk, OsDisk
from balancer.cluster.storage.errors import EXIT_SUSPECT, EXIT_TRANSIENT, REJOIN, IdentityError, StorageError
from balancer.cluster.storage.identity import discard_log, read_identity
from balancer.cluster.storage.storage import Storage
from balancer.cluster.storage.wal_record import Identity
from balancer.cluster.storage.wal_replay import Recovered
from balancer.cluster.store.snapshot import Reader, View
from balancer.cluster.store.state_machine import StateMachine
from balancer.config.model import ClusterTls, ZooKeeper
from balancer.config.schema.addresses import backend_address
from balancer.credentials.cluster_token import CaKey
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.tls.key_pairs import UnusableFileError
from balancer.transport.tls.machine_names import names_of_machine
from balancer.transport.tls.member_tls import MemberTls
from balancer.transport.tls.token_tls import PeerTls, TokenTls

log = get_logger()


TICK = 0.01
"""Seconds per tick. With such short ticks, the election timeouts of three members seldom expire in the same tick."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberSettings:
    """The settings of a member. Times are in seconds. `members` maps names to "host:port" and includes this member."""

    name: str
    members: Mapping[str, str]
    data_dir: str
    join: bool = False
    seeds: tuple[str, ...] = ()  # the listed addresses, if the membership is automatic
    no_founding: str = ""  # why a member with `seeds` may only join a cluster
    engine: EngineName = "raft"
    heartbeat: float = 0.05
    election: float = 0.3
    progress_interval: float | None = None
    secret: bytes = b""
    secret_file: str | None = None
    tls: ClusterTls | None = None
    has_token: bool = False  # the member then waits for `use_token`
    insecure: bool = False
    zookeeper: ZooKeeper | None = None
    hosts: frozenset[str] = frozenset()


class _Snapshots:
    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    def load(self, mark: SnapshotMark) -> StateMachine:
        return load_state(self._storage, mark)

    def begin_save(self, mark: SnapshotMark, machine: StateMachine) -> Callable[[], None]:
        view = View(machine)
        return lambda: self._storage.snapshots.save(mark, view.slices())

    def marked(self, mark: SnapshotMark) -> None:
        self._storage.marked(mark)


def load_state(storage: Storage, mark: SnapshotMark) -> StateMachine:
    """Return the state at `mark`, from the snapshot. Index 0 means the empty state before the first entry. O(bytes)."""
    if not mark.index:
        return StateMachine()
    reader = Reader()
    for piece in storage.snapshots.pieces(mark):
        reader.feed(piece)
    return reader.finish()


class RunningMember:
    """One member. It takes over the listening sockets. Create it inside the event loop."""

    def __init__(
        self,
        settings: MemberSettings,
        peer: socket.socket,
        client: socket.socket,
        zookeeper: socket.socket | None = None,
    ) -> None:
        self._settings = settings
        self._hosts = settings.hosts  # the names that clients may use
        self._client = client
        self._zookeeper = zookeeper
        self.own = OwnAccess()
        self.admin_token = AdminToken()
        self.revoked = RevokedCertificates()
        self._disk: Disk = OsDisk(settings.data_dir)
        self._rng: Random = SystemRandom()
        self._peer_socket = peer
        self._is_pinned = peer.getsockname()[0] not in ("0.0.0.0", "::")
        self._peers: Peers | None = None
        self._tls: PeerTls | None = None
        self._ca_keys: tuple[CaKey, ...] = ()
        self._preferred_token = ""
        self._has_keys = asyncio.Event()
        self._superseded = asyncio.Event()
        self._former: Origin | None = None  # of the data directory, if this machine has moved
        self._no_founding = "`join: true` forbids a new cluster" if settings.join else settings.no_founding
        self._is_new = False  # whether this is its first start
        self.service: MemberService | None = None
        self.restore = ""  # the id of the cluster, if this start has founded it from a backup
        self.driver: Driver | None = None
        self.bootstrap: Bootstrap | None = None  # while the first start waits
        self.autopilot: Autopilot | None = None
        self.passes_vote = False  # whether a successor gets this member's vote when it stops
        self._misplaced = ""  # advice, if a manual membership has another address for this member

    @property
    def moved(self) -> str:
        """What has moved to another address and what an operator can do, or ""."""
        return self._misplaced or advice(self._moves())

    def _moves(self) -> tuple[Move, ...]:
        if isinstance(self.bootstrap, AutoBootstrap):
            return self.bootstrap.moves
        return () if self.autopilot is None else self.autopilot.moves

    async def confirm_moves(self, addresses: Collection[str]) -> str:
        """Confirm the moves to these addresses, and wait until the cluster writes. Return what has failed, or ""."""
        if self._peers is None:
            return "the member of this balancer has not started yet"
        if problem := await confirm(addresses, self._moves(), self._peers):
            return problem
        try:
            async with asyncio.timeout(CONFIRMED_WITHIN):
                while not await self._has_recorded(addresses):
                    await asyncio.sleep(0.1)
        except TimeoutError:
            return "the move is confirmed, but the cluster has not recorded it yet; see `balancer status`"
        return ""

    async def _has_recorded(self, addresses: Collection[str]) -> bool:
        """Whether the log has the moves that this member knows, and the cluster writes."""
        service, driver, peers = self.service, self.driver, self._peers
        if service is None or driver is None or peers is None or self.autopilot is None:
            return False
        recorded = places_of(decode_published(driver.replica.node.status().membership.context))
        is_complete = recorded == peers.places and {place.address for place in recorded.values()}.issuperset(addresses)
        return is_complete and not await service.write_failure()

    async def run(self, stop: asyncio.Event, ready: Callable[[], None] = lambda: None) -> int:
        """Run until `stop` is set or the member fails. Call `ready` once the API answers. Return the exit status.

        The status is 0 if the member was stopped, 75 if it should be started again, 77 if the cluster removed it, and
        78 if its data is suspect.
        """
        try:
            self._disk.lock()
            origin = self._own_origin()
            if origin.distrusted:
                return self._failed(f"{origin.distrusted}. {REJOIN}", EXIT_SUSPECT)
            if self._settings.has_token and not await _unless(stop, asyncio.ensure_future(self._has_keys.wait())):
                return 0
            with contextlib.ExitStack() as following:
                await self._start_tls(following)
                return await self._run(origin, stop, ready)
        except UnusableFileError as error:  # an operator may correct the file
            return self._failed(f"coordination.embedded.tls: {error}", EXIT_TRANSIENT)
        except (StorageError, StartRefusedError, RemovedError, EvictedError) as error:
            return self._failed(error, error.exit_code)
        except OSError as error:
            return self._failed(error, EXIT_TRANSIENT)
        except (SafetyBrokenError, RestoreError) as error:
            return self._failed(f"{error}. {REJOIN}", EXIT_SUSPECT)

    def _own_origin(self) -> Origin:
        """Return the origin with which this member starts. Raises StartRefusedError or RemovedError."""
        settings = self._settings
        origin = load_origin(self._disk)
        if origin is not None and settings.seeds and has_moved(origin, settings.name, settings.members[settings.name]):
            self._former = origin
            return new_origin(settings.name)
        if origin is None or (settings.seeds and is_blank_copy(origin, settings.name)):
            origin = new_origin(settings.name)
            save_origin(self._disk, origin)
        check_settings(origin, settings.name, settings.engine, automatic=bool(settings.seeds))
        if not origin.removed:
            return origin
        if not settings.seeds:
            raise self._removed()
        self._no_founding = "this member was removed from its cluster, and waits until a member of it answers"
        return discard_removed(self._disk, origin)

    def use_token(self, keys: tuple[CaKey, ...], preferred: str = "") -> None:
        """Set the keys of the cluster token, at the start and when its file changes. See `TokenTls`."""
        self._ca_keys, self._preferred_token = keys, preferred
        self._has_keys.set()
        self.admin_token.has_cluster_token = True
        if isinstance(self._tls, TokenTls):
            self._tls.use(keys)
            self._tls.preferred = preferred

    async def _start_tls(self, following: contextlib.ExitStack) -> None:
        settings = self._settings
        of_files = None
        if settings.tls is not None:
            of_files = self._tls = await asyncio.to_thread(MemberTls, settings.tls)
            following.callback(asyncio.ensure_future(of_files.follow(_report_unused)).cancel)
        if settings.has_token:
            # While members move to the token, those without it connect as before.
            required = not settings.secret if of_files is None else of_files.required
            own_host, _ = backend_address(settings.members[settings.name])
            hosts = names_of_machine((own_host, settings.name, self._client.getsockname()[0], *sorted(settings.hosts)))
            self._hosts = settings.hosts.union(hosts)
            self._tls = await asyncio.to_thread(TokenTls, self._ca_keys, hosts, of_files, required=required)
            self.use_token(self._ca_keys, self._preferred_token)
            following.callback(asyncio.ensure_future(self._tls.follow()).cancel)

    async def _run(self, origin: Origin, stop: asyncio.Event, ready: Callable[[], None]) -> int:
        settings = self._settings
        peers = self._peers = Peers(
            self._identity(origin, origin.cluster_id if origin.begun else 0),
            on_frame=lambda _sender, _frame: None,
            on_ask=lambda _: answer_of(Own(origin, self._listed(), settings.join)),
            security=Security(settings.secret, self._tls, settings.secret_file),
        )
        peers.is_automatic = bool(settings.seeds)
        peers.start(self._peer_socket)
        try:
            if not origin.begun:
                begun = await self._first_start(peers, origin, stop)
                if begun is None:
                    return 0
                origin, storage, recovered = begun
            else:
                storage, recovered = self._open_log()
            discard_copy(self._disk)
            return await self._live(origin, storage, recovered, stop, ready)
        finally:
            await peers.close()
            self._client.close()
            if self._zookeeper is not None:
                self._zookeeper.close()

    def _open_log(self) -> tuple[Storage, Recovered]:
        opened = Storage.open(self._disk)
        if opened is None:
            raise IdentityError("this member has voted, but the log in its data directory is missing")
        return opened

    def _members_in_log(self, former: Origin) -> tuple[Member, ...]:
        """Return the members that a moved data directory knows, or none if it must not vote again. Blocks."""
        if former.removed or former.distrusted or former.engine != self._settings.engine:
            return ()
        try:
            return decode_members(read_survivor(self._disk).members.context) or former.members
        except StorageError:  # an image of a running machine may be torn, and can still join as a new member
            return ()

    def _removed(self) -> RemovedError:
        settings = self._settings
        address = settings.members.get(settings.name, "ADDRESS")
        return RemovedError(settings.name, address, automatic=bool(settings.seeds))

    def _failed(self, error: Exception | str, code: int) -> int:
        words = str(error)
        if self._settings.seeds:  # the storage, which gives this advice, does not know the form of the membership
            words = words.replace(replace_steps("NAME", "ADDRESS"), START_EMPTY)
        log.error(events.MEMBER_FAILED, error=words)
        return code

    def _identity(self, origin: Origin, cluster_id: int) -> PeerIdentity:
        address = self._settings.members.get(origin.name, "")
        return PeerIdentity(
            cluster_id,
            origin.node_id,
            origin.uuid,
            origin.name,
            address,
            engine=self._settings.engine,
            moves=origin.moves,
            has_moved_data=self._former is not None and not cluster_id,
            is_pinned=self._is_pinned,
        )

    def _listed(self) -> tuple[Listed, ...]:
        return tuple(sorted(Listed(name, address) for name, address in self._settings.members.items()))

    async def _first_start(
        self, peers: Peers, origin: Origin, stop: asyncio.Event
    ) -> tuple[Origin, Storage, Recovered] | None:
        settings = self._settings
        own = Own(origin, self._listed(), settings.join)
        if self._former is not None:
            members = await asyncio.to_thread(self._members_in_log, self._former)
            first: Bootstrap = MovedBootstrap(self._disk, own, peers, settings.seeds, self._former, members=members)
        elif settings.seeds:
            first = AutoBootstrap(self._disk, own, peers, settings.seeds, self._no_founding)
        else:
            first = Bootstrap(self._disk, own, peers.ask)
        peers.on_ask = first.answer
        self.bootstrap = first
        self._is_new = True
        begin = await _unless(stop, asyncio.ensure_future(first.run()))
        self.bootstrap = None
        if begin is None:
            return None
        if self._former is not None and begin.origin.uuid == self._former.uuid:  # its move is confirmed
            self._is_new = False  # a leader that it could not reach may have replaced it in the meantime
            await first.begin(begin)
            return begin.origin, *self._open_log()
        begin = Begin(msgspec.structs.replace(begin.origin, engine=self._settings.engine))
        if self._former is not None:
            # The former identity must be gone before an empty log exists, or it could vote with that log.
            await asyncio.to_thread(discard_removed, self._disk, origin)
        if begin.origin.backup is not None:
            await asyncio.to_thread(make_log, self._disk, _identity_of(begin.origin), begin)
            self.restore = f"{begin.origin.cluster_id:x}"
        storage, recovered = self._make_log(begin)
        await first.begin(begin)
        return begin.recorded(), storage, recovered

    def _make_log(self, begin: Begin) -> tuple[Storage, Recovered]:
        """Create the log, or open it if it exists. It exists if an earlier start crashed just before saving `begun`."""
        identity = _identity_of(begin.origin)
        opened = Storage.open(self._disk)
        if opened is not None and read_identity(self._disk) != identity:
            opened[0].close()
            if opened[1].hard_state.term:
                raise IdentityError(f"the log in the data directory belongs to another member. {REJOIN}")
            self._disk.lock()
            discard_log(self._disk)  # the member has drawn a new uuid since that crash
            opened = None
        if opened is None:
            Storage.create(self._disk, identity, SnapshotMark(0, 0, begin.membership())).close()
            self._disk.lock()
            opened = Storage.open(self._disk)
            assert opened is not None
        return opened

    async def _live(
        self, origin: Origin, storage: Storage, recovered: Recovered, stop: asyncio.Event, ready: Callable[[], None]
    ) -> int:
        settings, peers = self._settings, self._peers
        assert peers is not None
        machine = load_state(storage, recovered.mark)
        api = ClientApi(self._client, settings.tls, self._tls, insecure=settings.insecure)
        service = self.service = MemberService(
            machine,
            self._rng,
            least_ttl=max(1, round(settings.election * 2 + 0.5)),
            cluster_id=origin.cluster_id,
            node_id=origin.node_id,
            client=api.url,
        )
        gate = ReleaseGate(self._disk, origin, peers.newest_kind)
        peers.needed_kind = gate.needed_kind
        service.guard_by(gate)
        service.users.admin_token = self.admin_token
        service.users.tokens.clocks = peers.clocks
        service.users.revoked = self.revoked
        service.programs.everybody_registers = settings.insecure
        service.seeds = settings.seeds
        service.moved = lambda: self.moved
        service.progress_interval = settings.progress_interval
        node = self._node(origin, storage, recovered)
        driver = self.driver = Driver(
            links=peers,
            storage=GuardedLog(storage, gate),
            snapshots=_Snapshots(storage),
            watchers=service,
            pace=AdaptiveTick(TICK, settings.election),
        )
        replica = Replica(node, machine, driver, token=self._rng.randrange(1, 1 << 62), grace=settings.election * 2)
        service.drive(driver)
        changes = self._connect(gate, replica, driver, service)
        watching = asyncio.ensure_future(watch_disk(driver, settings.name, service.write_failure))
        removed = asyncio.ensure_future(self._until_removed(origin, node, peers))
        try:
            self.own.begin(service)
            driver.start(replica)
            driver.linked(self._rng)  # no new connection may follow: the member may be alone, or connected already
            self._use(origin, node.status().membership)
            if settings.seeds:
                self.autopilot = Autopilot(node, peers, changes, settings.seeds)
                self.autopilot.on_superseded = self._superseded.set
            await api.start(service, self._hosts, settings.engine)
            if self._zookeeper is not None and settings.zookeeper is not None:
                await api.start_zookeeper(service, self._zookeeper, settings.zookeeper)
            ready()
            if not settings.seeds:
                self._check_address(origin, node.status().membership)
            if await _unless(stop, asyncio.ensure_future(_first(driver.failed, removed))):
                await asyncio.to_thread(gate.save, removed=True)
                if settings.seeds and removed.result() >= autopilot_rules.DEAD_AFTER / 2:
                    raise EvictedError(settings.name)
                raise self._removed()
            if self.autopilot is not None and self.passes_vote:
                await self.autopilot.pass_vote(driver.hand_over)
            await driver.hand_over()
            await api.drain()
            return 0
        except SafetyBrokenError as error:
            # Only the present leader has this proof. Without the record, the member would vote after a restart.
            with contextlib.suppress(OSError):  # the member must stay down now, even if the disk refuses the record
                await asyncio.to_thread(gate.save, distrusted=str(error))
            raise
        finally:
            watching.cancel()
            removed.cancel()
            if self.autopilot is not None:
                self.autopilot.close()
            changes.close()
            await self.own.close()
            await api.close()
            driver.close()
            storage.close()

    async def _until_removed(self, origin: Origin, node: Engine, peers: Peers) -> float:
        """Return the seconds for which this member was away. A superseded one counts as away for ever."""
        away = await _unless(
            self._superseded, asyncio.ensure_future(until_removed(origin, node.status, peers.ask, is_new=self._is_new))
        )
        return inf if away is None else away

    def _check_address(self, origin: Origin, membership: Membership) -> None:
        members = decode_members(membership.context)
        self._misplaced = moved(members, origin.node_id, self._settings.members, membership.voters)
        if self._misplaced:
            log.warning(events.MEMBER_MOVED, name=self._settings.name, reason=self._misplaced)

    def _connect(
        self, gate: ReleaseGate, replica: Replica, driver: Driver, service: MemberService
    ) -> MembershipChanges:
        """Connect the driver and the service to the other members. The caller must close the result."""
        settings, peers, node, origin = self._settings, self._peers, replica.node, gate.origin
        assert peers is not None
        me = Ask(origin.name, origin.uuid)
        changes = MembershipChanges(driver, origin.cluster_id, me, peers.ask, peers.received_from, rng=self._rng)
        service.survey_by(PeerSurvey(me, peers.ask), peers.linked)
        service.change_members_by(changes)
        driver.on_change = changes.received
        driver.on_membership = lambda membership: self._use(origin, membership)
        peers.on_frame = driver.received
        peers.on_link = lambda node_id, up: driver.linked(self._rng) if up else driver.lost_link(node_id, self._rng)

        def answer(ask: Ask) -> Answer:
            own = Own(gate.origin, self._listed(), settings.join)
            applied = 0 if replica.removal_unsaved else node.status().applied  # without an index, it proves no removal
            known = service.completed(ask, answer_of(own, service.members(), applied, driver.disk_wait))
            return known if self.autopilot is None else self.autopilot.answer(ask, known)

        peers.on_ask = answer
        peers.become(self._identity(origin, origin.cluster_id))
        return changes

    def _node(self, origin: Origin, storage: Storage, recovered: Recovered) -> Engine:
        return start_engine(
            self._settings.engine,
            origin.node_id,
            recovered,
            rng=self._rng,
            snapshots=storage.snapshots,
            election_ticks=max(3, round(self._settings.election / TICK)),
            heartbeat_ticks=max(1, round(self._settings.heartbeat / TICK)),
        )

    def _use(self, origin: Origin, membership: Membership) -> None:
        assert self._peers is not None
        known: dict[int, Member] = {}
        if membership.context:
            known = {member.node_id: member for member in decode_members(membership.context)}
        elif origin.members:
            known = {member.node_id: member for member in origin.members}
        self._peers.set_members(known, places_of(decode_published(membership.context)))


def _identity_of(origin: Origin) -> Identity:
    return Identity(origin.cluster_id, origin.node_id, origin.uuid)


def _report_unused(problem: str) -> None:
    log.warning(events.FILES_NOT_REPLACED, problem=problem)


async def _first(failed: asyncio.Future[None], removed: asyncio.Future[float]) -> bool:
    """Wait until one of the futures is done. Returns True for `removed`, and raises the exception of `failed`."""
    try:
        both: set[asyncio.Future[Any]] = {failed, removed}
        await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
        (failed if failed.done() else removed).result()
        return True
    finally:
        failed.cancel()  # no caller waits for it any more


async def _unless[T](stop: asyncio.Event, work: asyncio.Future[T]) -> T | None:
    """Return the result of `work`, or None if `stop` was set first. In that case `work` is cancelled."""
    stopped = asyncio.ensure_future(stop.wait())
    try:
        both: set[asyncio.Future[Any]] = {stopped, work}
        await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
        return work.result() if work.done() else None
    finally:
        stopped.cancel()
        if not work.done():
            work.cancel()
