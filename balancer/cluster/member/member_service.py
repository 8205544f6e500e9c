"""The coordination service of a cluster member. Commands go through the log. Reads use the read index."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing
from functools import partial
from random import Random

import msgspec

from balancer.clock import monotonic
from balancer.cluster.api.messages import API_VERSION
from balancer.cluster.api.service import CoordinationService
from balancer.cluster.engine.log_entry import NodeId
from balancer.cluster.member.autopilot_rules import spares_of
from balancer.cluster.member.backups import BackupSender, backup_of
from balancer.cluster.member.bootstrap_rules import decode_members
from balancer.cluster.member.driver import Driver, answer_of
from balancer.cluster.member.member_addresses import PublishedMember, advertised, decode_published
from balancer.cluster.member.membership_changes import MembershipChanges
from balancer.cluster.member.peer_survey import PeerSurvey
from balancer.cluster.member.proposals import Done, timed_out
from balancer.cluster.member.release_gate import ReleaseGate
from balancer.cluster.peers.frames import Answer, Ask, ChangeKind, Member
from balancer.cluster.reports import Connected
from balancer.cluster.storage.errors import hang_of
from balancer.cluster.store import requests, responses
from balancer.cluster.store.command import ANYONE, Caller, Request, kind_for
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import DISK_HANGS, NO_SPACE
from balancer.cluster.store.state_machine import StateMachine
from balancer.cluster.tolerance import Tolerance, tolerance_of

REQUEST_TIMEOUT = 7.0
"""Seconds after which the outcome of a request counts as unknown: 5 s as in etcd, plus the time for two elections."""
PROBE_TIMEOUT = 2.0
PROBE_FRESH = 0.5
"""Seconds for which callers share the result of a trial write, so that frequent health checks do not fill the log."""


class MemberService(CoordinationService):
    """Implements CoordinationService for a member.

    Call `drive` before any other method. The constructor cannot take the driver, because the driver is created later
    and needs this object.
    """

    def __init__(
        self, machine: StateMachine, rng: Random, *, least_ttl: int, cluster_id: int, node_id: NodeId, client: str
    ) -> None:
        super().__init__(machine, rng, least_ttl=least_ttl)
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._client = client
        self._driver: Driver | None = None
        self._changes: MembershipChanges | None = None
        self._gate: ReleaseGate | None = None
        self._survey: PeerSurvey | None = None
        self.linked: Callable[[], tuple[NodeId, ...]] = tuple
        self.seeds: tuple[str, ...] = ()  # the listed addresses, if the membership is automatic
        self.moved: Callable[[], str] = str  # returns advice about members at new addresses
        self.tolerance: Tolerance | None = None  # by the last survey
        self._probe: asyncio.Future[str] | None = None
        self._probed_at = 0.0
        self._backups = BackupSender()
        self._applied = self._refused = self._unknown = 0
        self._loop = asyncio.get_running_loop()

    def drive(self, driver: Driver) -> None:
        self._driver = driver

    def guard_by(self, gate: ReleaseGate) -> None:
        self._gate = gate

    def survey_by(self, survey: PeerSurvey, linked: Callable[[], tuple[NodeId, ...]]) -> None:
        self.linked = linked
        self._survey = survey

    @property
    def proposals(self) -> tuple[int, int, int]:
        """The number of commands since the start: applied, refused, and with an unknown outcome."""
        return self._applied, self._refused, self._unknown

    @property
    def _running(self) -> Driver:
        assert self._driver is not None, "call drive first"
        return self._driver

    async def apply(self, request: Request, caller: Caller = ANYONE) -> msgspec.Struct:
        """Submit the command. This member computes the answer itself, when it applies the command."""
        kind = kind_for(request)
        if self._gate is not None and not self._gate.allows(kind):
            await self._gate.open(kind, self.members)
        try:
            answer = await self._ask(partial(self._running.replica.submit, request, caller=caller))
        except CoordinationError as error:
            if error.code is Code.UNAVAILABLE:
                self._unknown += 1
            else:
                self._refused += 1
            raise
        assert isinstance(answer, msgspec.Struct)
        self._applied += 1
        return answer

    async def catch_up(self) -> None:
        await self._ask(self._running.replica.read)

    async def write_failure(self) -> str:
        if self._probe is None or (self._probe.done() and monotonic() > self._probed_at + PROBE_FRESH):
            self._probe, self._probed_at = asyncio.ensure_future(self._try_write()), monotonic()
        return await asyncio.shield(self._probe)

    async def _try_write(self) -> str:
        submit = partial(self._running.replica.submit, requests.EMPTY_WRITE)
        try:
            await answer_of(self._running, submit, monotonic() + PROBE_TIMEOUT)
        except CoordinationError as error:
            # The state machine refuses a caller without a user. But that command was committed.
            return error.message if error.code in (Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED) else ""
        return ""

    async def peer_states(self) -> responses.PeerStatesResponse:
        return await self._states_of(self.members())

    async def update_tolerance(self) -> None:
        """Only voters count for it. If all members asked all others, the handshakes would grow quadratically."""
        voters = self._running.replica.node.status().membership.voters
        await self._states_of(tuple(member for member in self.members() if member.node_id in voters))

    async def _states_of(self, asked: tuple[Member, ...]) -> responses.PeerStatesResponse:
        assert self._survey is not None
        members = (await self.member_list(linearizable=False)).members
        own = self._own_state()  # first, or the others would seem to lag behind while a silent one is awaited
        peers = tuple(await self._survey.states(asked))
        automatic, spares = bool(self.seeds), tuple(self.spares())
        self.tolerance = tolerance_of(members, (own, *peers), automatic=automatic, spares=spares) if members else None
        return responses.PeerStatesResponse(self.header(0), peers, own, automatic, spares, self.seeds, self.moved())

    def _own_state(self) -> responses.PeerState:
        driver = self._running
        return responses.PeerState(
            self._node_id,
            driver.replica.node.status().applied,
            hang_of(driver.disk_wait),
            links=self.linked(),
            reports_links=True,
            slow_sync_ms=round(driver.slow_sync * 1000),
        )

    async def connected(self) -> Connected:
        assert self._survey is not None
        return await self._survey.connected(self.members(), self.tree_clients())

    def completed(self, ask: Ask, answer: Answer) -> Answer:
        """Add what only a running member knows to its answer."""
        own = self._own_state()
        clients = dict(self.tree_clients()) if ask.wants_clients else None
        return msgspec.structs.replace(answer, clients=clients, links=own.links, slow_sync_ms=own.slow_sync_ms)

    async def renew(self, lease: int) -> int:
        return await self._ask_leader(lease, renew=True)

    async def remaining(self, lease: int) -> int:
        return await self._ask_leader(lease, renew=False)

    async def _ask_leader(self, lease: int, *, renew: bool) -> int:
        seconds = await self._ask(partial(self._running.replica.keep_alive, lease, renew=renew))
        assert isinstance(seconds, int)
        return seconds

    async def _ask(self, request: Callable[[float, float, Done], None]) -> object:
        return await answer_of(self._running, request, monotonic() + REQUEST_TIMEOUT)

    def header(self, revision: int) -> responses.ResponseHeader:
        return responses.ResponseHeader(self._cluster_id, self._node_id, revision, self.machine.applied_term)

    async def backup(self, caller: Caller = ANYONE) -> AsyncGenerator[bytes]:
        await self.catch_up()
        while self.machine.space.work:  # the driver does this work in short steps
            await asyncio.sleep(0.01)

        def begin() -> Iterator[bytes]:
            members = self._running.replica.node.status().membership
            return backup_of(self.machine, self._cluster_id, members)

        async with aclosing(self._backups.send(begin)) as parts:
            async for part in parts:
                yield part

    # ---- members

    def members(self) -> tuple[Member, ...]:
        """Return the members of the cluster, according to the entries that this member has applied."""
        context = self._running.replica.node.status().membership.context
        return decode_members(context) if context else ()

    def spares(self) -> dict[NodeId, str]:
        """Return the names of the members whose absence is no problem."""
        return spares_of(self._running.replica.node.status().membership, self.seeds)

    @property
    def has_leader(self) -> bool:
        return bool(self._running.replica.leader)

    @property
    def active_followers(self) -> int:
        return sum(peer.voter and peer.active for peer in self._running.replica.node.status().peers)

    async def status(self) -> responses.StatusResponse:
        status, machine = self._running.replica.node.status(), self.machine
        hang = hang_of(self._running.disk_wait)
        return responses.StatusResponse(
            header=responses.ResponseHeader(self._cluster_id, self._node_id, machine.revision, status.term),
            version=API_VERSION,
            dbSize=machine.size,
            leader=status.leader,
            raftIndex=status.last_index,
            raftTerm=status.term,
            raftAppliedIndex=status.applied,
            errors=(*((NO_SPACE.message,) if machine.full else ()), *((DISK_HANGS + hang,) if hang else ())),
            dbSizeInUse=machine.size,
            isLearner=self._node_id in status.membership.learners,
        )

    async def member_list(self, *, linearizable: bool) -> responses.MemberListResponse:
        """Return the members with their published client addresses. The list always has an address for this member."""
        if linearizable:
            await self.catch_up()
        learners = self._running.replica.node.status().membership.learners
        listed = tuple(
            responses.Member(
                ID=member.node_id,
                name=member.name,
                peerURLs=(f"http://{member.address}",),
                clientURLs=self._client_urls(member),
                isLearner=member.node_id in learners,
            )
            for member in decode_published(self._running.replica.node.status().membership.context)
        )
        term = self._running.replica.node.status().term
        return responses.MemberListResponse(responses.ResponseHeader(self._cluster_id, self._node_id, 0, term), listed)

    def _client_urls(self, member: PublishedMember) -> tuple[str, ...]:
        url = member.client
        if member.node_id == self._node_id:
            url = advertised(self._client, member.address) or self._client
        return (url,) if url else ()

    # ---- changes of the membership

    def change_members_by(self, changes: MembershipChanges) -> None:
        """Set the object that changes the membership and publishes the client address of this member."""
        self._changes = changes
        changes.publish(self._node_id, self._client)

    async def member_add(
        self, request: requests.MemberAddRequest, caller: Caller = ANYONE
    ) -> responses.MemberAddResponse:
        if len(request.peerURLs) != 1:
            raise CoordinationError(Code.INVALID_ARGUMENT, "a member has one address: give one peerURL")
        if not request.isLearner:
            raise CoordinationError(
                Code.INVALID_ARGUMENT, "add it as a learner (isLearner: true), and promote it when it has the log"
            )
        address = request.peerURLs[0].partition("://")[2].rstrip("/") or request.peerURLs[0]
        members = (await self._changed("add", address=address)).members
        added = next((member for member in members if member.peerURLs == (f"http://{address}",)), None)
        return responses.MemberAddResponse(self.header(0), added, members)

    async def member_remove(
        self, request: requests.MemberChangeRequest, caller: Caller = ANYONE
    ) -> responses.MembersResponse:
        return await self._changed("remove", member=request.ID)

    async def member_promote(
        self, request: requests.MemberChangeRequest, caller: Caller = ANYONE
    ) -> responses.MembersResponse:
        return await self._changed("promote", member=request.ID)

    async def move_leader(
        self, request: requests.MoveLeaderRequest, caller: Caller = ANYONE
    ) -> responses.MoveLeaderResponse:
        assert self._changes is not None
        await self._changes.change("transfer", member=request.targetID)
        return responses.MoveLeaderResponse(self.header(0))

    async def _changed(self, kind: ChangeKind, *, member: NodeId = 0, address: str = "") -> responses.MembersResponse:
        assert self._changes is not None
        await self._changes.change(kind, member=member, address=address)
        gone = member if kind == "remove" else 0
        # A removed member receives no more entries and cannot ask a majority. So it reads its own state.
        try:
            listed = await self.member_list(linearizable=gone != self._node_id)
        except CoordinationError:
            raise timed_out() from None  # the change was made, but "no leader" would say that it was not
        return responses.MembersResponse(listed.header, tuple(one for one in listed.members if gone != one.ID))
