"""The coordination service of one member: keys, leases, watches, locks and elections, for clients with any protocol.

Each call returns a complete response with its header, or raises a CoordinationError. A change with a ticket is applied
only once, and always gets the same answer. This is true even if the client sends the change several times, or to
several members. If a caller is cancelled while it waits for a lock, it leaves the queue of that lock. A change that was
proposed before the cancellation may still be applied.

The replicated state alone decides which client holds a lock and which events a watcher gets. This module only waits for
the state to change. A subclass implements the methods that need the other members, such as `apply` and `catch_up`. A
follower forwards requests that only the leader can answer.
"""

import abc
import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping
from contextlib import suppress
from random import Random
from typing import Final

import msgspec

from balancer.cluster import reports
from balancer.cluster.api import tree_survey
from balancer.cluster.api.lock_waits import LockWaits
from balancer.cluster.api.program_rights import ProgramRights
from balancer.cluster.api.turn_waits import TurnWaits
from balancer.cluster.api.user_calls import UserCalls
from balancer.cluster.store import elections, locks, requests, responses
from balancer.cluster.store.anonymous import around_own_keys, with_own_numbers
from balancer.cluster.store.checks import check_range, check_txn
from balancer.cluster.store.command import ANYONE, Caller, Credential, RegisterSession, RegisterSessionResponse, Request
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.key_space import EVERYTHING_ON, bounds
from balancer.cluster.store.leases import to_propose
from balancer.cluster.store.permissions import KeyRanges
from balancer.cluster.store.refusals import (
    ELECTION_SESSION_EXPIRED,
    LEADER_NOT_GIVEN,
    LOCK_SESSION_EXPIRED,
    NUMBER_USED,
    PERMISSION_DENIED,
    TOO_MANY_REQUESTS,
    USER_EMPTY,
)
from balancer.cluster.store.requests import is_read_only
from balancer.cluster.store.revision_log import Changes
from balancer.cluster.store.state_machine import StateMachine
from balancer.cluster.store.transactions import is_serializable
from balancer.cluster.store.tree.tree import BUILT_IN
from balancer.cluster.store.users import MEMBER_USER, OWN_PREFIX, OWN_USER
from balancer.cluster.store.watch_index import prefix_end
from balancer.cluster.store.watches import NO_WATCHER, WatchHub, WatchStream

ORPHAN_TTL: Final = 60
"""If a request for a lock or an election has no lease, it gets a lease with this TTL in seconds, as in etcd."""
PROGRESS_EVERY: Final = 5.0
"""Seconds between two progress reports to a quiet watch that requested them, while other keys change.

After a lost connection, a client continues at the last revision that it got. That revision must not be compacted yet.
"""
REPORTS_PER_SECOND: Final = 700
"""With many watches, reports are sent less often, down to one in 29 s for the most watches that a member accepts."""
UNCHANGED_EVERY: Final = 600.0
"""Seconds between two progress reports with the same revision. This is etcd's default for all reports."""
LEASES: Final = 1_000
"""The method `leases` adds this many leases to its answer per turn of the event loop.

That takes less than a millisecond.
"""

WATCH_DENIED: Final = f"rpc error: code = PermissionDenied desc = {PERMISSION_DENIED.message}"
"""The `cancel_reason` for a watch whose user may not read the keys. The text is the same as in etcd."""
STREAMS_PER_TURN: Final = 256
"""After a change of users, this many watch streams are checked in one turn of the event loop, in less than 5 ms."""


class CoordinationService(abc.ABC):
    """The service of one member. A lease has a TTL of at least `least_ttl` seconds."""

    def __init__(self, machine: StateMachine, rng: Random, *, least_ttl: int) -> None:
        self._machine = machine
        self._rng = rng
        self._least_ttl = least_ttl
        self.progress_interval: float | None = None  # if set, it replaces PROGRESS_EVERY and UNCHANGED_EVERY
        self.hub = WatchHub(machine.space)
        self.wakers: dict[WatchStream, asyncio.Event] = {}
        self.reading_back = asyncio.Lock()
        self.users = UserCalls(self)
        self.programs = ProgramRights(lambda: self._machine)
        self._own_readable = KeyRanges(())
        self._checked_users = machine.users.edition
        # Called at the end of `changed` and `replaced`.
        self.on_changed: Callable[[], None] = lambda: None
        self.on_replaced: Callable[[], None] = lambda: None
        # The ZooKeeper sessions that are connected to this member, each with its address and user.
        self.tree_clients: Callable[[], Mapping[int, tuple[str, str]]] = dict
        self._surveying = asyncio.Lock()  # each survey holds a copy of the index of all nodes
        self._turns = LockWaits(lambda: self._machine.space, self.catch_up, self.apply_as_member)
        self._turn_waits = TurnWaits(lambda: self._machine.space)

    # ---- the methods of a subclass

    @abc.abstractmethod
    async def apply(self, request: Request, caller: Caller = ANYONE) -> msgspec.Struct:
        """Let all members apply a request, and return the answer. Each ticket is applied only once."""

    @abc.abstractmethod
    async def catch_up(self) -> None:
        """Wait until this member has applied every change that any member confirmed before this call."""

    @abc.abstractmethod
    async def renew(self, lease: int) -> int:
        """Renew a lease and return its new TTL in seconds, or 0 if it does not exist."""

    @abc.abstractmethod
    async def remaining(self, lease: int) -> int:
        """Return the whole seconds that a lease has left, according to the leader."""

    @abc.abstractmethod
    def header(self, revision: int) -> responses.ResponseHeader:
        """Return a header with this member, its term and the revision."""

    @abc.abstractmethod
    async def status(self) -> responses.StatusResponse:
        """Return the state of this member. This works without a majority."""

    @abc.abstractmethod
    async def member_list(self, *, linearizable: bool) -> responses.MemberListResponse:
        """Return the members. With `linearizable`, this member catches up first. The header has no revision."""

    @property
    def has_leader(self) -> bool:
        """Whether this member knows a leader."""
        return True

    @property
    def active_followers(self) -> int:
        """The other voters that answer this member, if it leads."""
        return 0

    async def write_failure(self) -> str:
        """Try a write that changes nothing. Return why it failed, or ""."""
        return ""

    async def peer_states(self) -> responses.PeerStatesResponse:
        """Ask the other members for their state."""
        return responses.PeerStatesResponse(self.header(0))

    async def connected(self) -> reports.Connected:
        """Ask all members for the clients at their ports for ZooKeeper."""
        return reports.Connected()

    # ---- changes of the state

    @property
    def machine(self) -> StateMachine:
        """The state of this member. Callers must not change it."""
        return self._machine

    def changed(self, changes: Changes, revision: int) -> None:
        """Notify watchers and waiting clients after a log entry has changed keys, nodes, users or roles.

        Waiting locks are checked against the present state. So call this before the next entry is applied.
        """
        if self._machine.users.edition is not self._checked_users:
            self._check_watches()
        self.hub.publish(changes)
        self._turns.changed(changes)
        self._turn_waits.changed(changes)
        self.wake()
        self.on_changed()

    def replaced(self, machine: StateMachine) -> None:
        """Continue with the state of a snapshot, which replaced the old state."""
        self._machine = machine
        self.hub.restored(machine.space)
        self._turns.replaced()
        self._turn_waits.replaced()
        self._check_watches()
        self.wake()
        self.on_replaced()

    def wake(self) -> None:
        """Wake the callers whose watch streams have something to send."""
        for stream in self.hub.take_ready():
            waker = self.wakers.get(stream)
            if waker is not None:
                waker.set()

    def _check_watches(self) -> None:
        """Let each watch stream check whether its user may still read the keys."""
        self._checked_users = self._machine.users.edition
        if self._machine.users.enabled:
            self._wake_some(list(self.wakers.values()))

    def _wake_some(self, wakers: list[asyncio.Event]) -> None:
        for waker in wakers[:STREAMS_PER_TURN]:
            waker.set()
        if len(wakers) > STREAMS_PER_TURN:
            asyncio.get_running_loop().call_soon(self._wake_some, wakers[STREAMS_PER_TURN:])

    # ---- rights

    def let_own_parts_read(self, prefixes: Iterable[bytes]) -> None:
        """Let the balancer's own parts read the keys below these prefixes. Earlier prefixes are replaced."""
        self._own_readable = KeyRanges((prefix, bounds(prefix, prefix_end(prefix))[1]) for prefix in prefixes)

    def check(self, caller: Caller, request: object) -> None:
        """Check the rights of a caller against the present state. This is for calls that do not enter the log.

        A `request` of None needs the role `root` if users are enabled, and nothing otherwise.
        """
        if not self._machine.users.enabled:
            if request is not None and self.programs.is_limited(caller):
                self.programs.check(caller, request)
        elif not self._reads_for_pool(caller, request):
            self._machine.check_caller(caller, request)

    def _reads_for_pool(self, caller: Caller, request: object) -> bool:
        return (
            caller.user == OWN_USER
            and isinstance(request, requests.RangeRequest)
            and self._own_readable.covers(request.key, request.range_end)
        )

    def visible_parts(self, caller: Caller, key: bytes, range_end: bytes) -> list[tuple[bytes, bytes]]:
        """Return the parts that replace a range for this caller, or nothing if the range stays whole."""
        return around_own_keys(key, range_end) if range_end and self.programs.is_limited(caller) else []

    async def check_up_to_date(self, caller: Caller, request: object) -> None:
        """Check the rights of the caller.

        If a right is missing, catch up with the log and check again, because the right may be new.
        """
        try:
            self.check(caller, request)
        except CoordinationError:
            await self.catch_up()
            self.check(caller, request)

    async def apply_as_member(self, request: Request) -> msgspec.Struct:
        """Apply a request of the member itself, for example to clean up after a client that has gone."""
        return await self.apply(request, Caller(MEMBER_USER) if self.users.enabled else ANYONE)

    # ---- keys

    async def range(self, request: requests.RangeRequest, caller: Caller = ANYONE) -> responses.RangeResponse:
        """Read keys. The read is linearizable, unless `serializable` allows an answer from this member's own state."""
        if not request.serializable:
            await self.catch_up()
        self.check(caller, request)
        answer = self._headed(self._machine.range(request, self.visible_parts(caller, request.key, request.range_end)))
        return self.programs.for_pool(answer) if self._reads_for_pool(caller, request) else answer

    async def put(self, request: requests.PutRequest, caller: Caller = ANYONE) -> responses.PutResponse:
        return await self._do(request, responses.PutResponse, caller)

    async def delete_range(
        self, request: requests.DeleteRangeRequest, caller: Caller = ANYONE
    ) -> responses.DeleteRangeResponse:
        parts = self.programs.deletable_parts(caller, request.key, request.range_end)
        if not parts:
            return await self._do(request, responses.DeleteRangeResponse, caller)
        check_range(request)
        deletions = [requests.DeleteRangeRequest(key, range_end, request.prev_kv) for key, range_end in parts]
        operations = tuple(requests.RequestOp(request_delete_range=deletion) for deletion in deletions)
        done = await self._do(requests.TxnRequest(success=operations), responses.TxnResponse, caller)
        answers = [each.response_delete_range for each in done.responses if each.response_delete_range is not None]
        previous = tuple(kv for answer in answers for kv in answer.prev_kvs)
        return responses.DeleteRangeResponse(done.header, sum(answer.deleted for answer in answers), previous)

    async def txn(self, request: requests.TxnRequest, caller: Caller = ANYONE) -> responses.TxnResponse:
        """Apply `success` if all conditions in `compare` are true, else `failure`.

        All changes get the same revision.
        """
        check_txn(request)
        if is_read_only(request):
            if not is_serializable(request):
                await self.catch_up()
            self.check(caller, request)
            return self._headed(self._machine.read_txn(request))
        return await self._do(request, responses.TxnResponse, caller)

    async def compact(
        self, request: requests.CompactionRequest, caller: Caller = ANYONE
    ) -> responses.CompactionResponse:
        """Delete the history before `request.revision`."""
        return await self._do(request, responses.CompactionResponse, caller)

    async def open_session(self, caller: Caller = ANYONE) -> RegisterSessionResponse:
        """Open a session for a client that numbers its changes. At the limit, the least recently used session ends."""
        if caller.credential is Credential.ADMIN_TOKEN:
            # See `anonymous.OWN_NUMBERS`. That remedy does not work here, because members can have different tokens.
            raise CoordinationError(Code.UNIMPLEMENTED, "a caller with the admin token gets no session")
        return await self._do(RegisterSession(client=True), RegisterSessionResponse, caller)

    # ---- leases

    async def lease_grant(
        self, request: requests.LeaseGrantRequest, caller: Caller = ANYONE
    ) -> responses.LeaseGrantResponse:
        """Grant a lease. If the requested ID is 0, the service chooses an ID."""
        proposed = to_propose(request, least_ttl=self._least_ttl, chosen_id=self._rng.randrange(2**40, 2**62))
        return await self._do(proposed, responses.LeaseGrantResponse, caller)

    async def lease_revoke(
        self, request: requests.LeaseRevokeRequest, caller: Caller = ANYONE
    ) -> responses.LeaseRevokeResponse:
        return await self._do(request, responses.LeaseRevokeResponse, caller)

    async def lease_keep_alive(self, lease: int, caller: Caller = ANYONE) -> responses.LeaseKeepAliveResponse:
        """Renew a lease for its full TTL. A TTL of 0 in the response means that the lease does not exist.

        The header is made before the renewal. So its revision can never be later than a revocation that follows the
        renewal.
        """
        try:
            self.check(caller, requests.LeaseRevokeRequest(lease))  # a renewal needs the same rights
        except CoordinationError:
            if not self.programs.is_adopted_lease(lease):
                await self.check_up_to_date(caller, requests.LeaseRevokeRequest(lease))
        header = self.header(self._machine.revision)
        return responses.LeaseKeepAliveResponse(header, lease, await self.renew(lease))

    async def lease_time_to_live(
        self, request: requests.LeaseTimeToLiveRequest, caller: Caller = ANYONE
    ) -> responses.LeaseTimeToLiveResponse:
        """Return the remaining time of a lease in seconds, or -1 if the lease does not exist."""
        await self.catch_up()
        left = await self.remaining(request.ID) if request.ID in self._machine.leases else 0
        self.check(caller, request)  # check after the wait: other users may have attached keys to the lease
        return self._headed(self._machine.time_to_live(request, left))

    async def leases(self, caller: Caller = ANYONE) -> responses.LeaseLeasesResponse:
        """Return all leases. This needs the role `root`, because the id of a lease is enough to renew it."""
        await self.catch_up()
        self.check(caller, None)
        header, numbers = self.header(self._machine.revision), self._machine.leases.numbers()
        found: list[responses.LeaseStatus] = []
        for start in range(0, len(numbers), LEASES):
            if start:
                await asyncio.sleep(0)
            found += map(responses.LeaseStatus, numbers[start : start + LEASES])
        return responses.LeaseLeasesResponse(header, tuple(found))

    # ---- watches

    def watch(self, caller: Caller = ANYONE) -> Watches:
        """Open a stream of responses. It has no watches until the caller creates them."""
        return Watches(self, caller)

    # ---- locks and elections

    async def lock(self, request: requests.LockRequest, caller: Caller = ANYONE) -> responses.LockResponse:
        """Wait until the client holds the lock. If the request has no lease, it gets a lease that is never renewed."""
        lease = await self._session(request.lease, caller)
        joining = locks.acquire(request.name, lease)
        response = await self._do(joining, responses.TxnResponse, caller)
        claim, held = locks.claimed(request.name, lease, response)
        verdict = await self._turns.of(claim, held=held, check=lambda: self.check(caller, joining))
        if verdict.state is locks.ClaimState.LOST:
            raise LOCK_SESSION_EXPIRED.error()
        return responses.LockResponse(response.header if held else self.header(verdict.revision), claim.key)

    async def turn(self, request: requests.TurnRequest, caller: Caller = ANYONE) -> responses.TurnResponse:
        """Apply a transaction, and then wait briefly for the turn of a key.

        A caller that may not read the key and its queue gets the answer of a plain transaction. A refusal would say
        that nothing was changed.
        """
        done = await self.txn(requests.TxnRequest(request.compare, request.success, request.failure), caller)
        queue = locks.queue_of(request.turn)
        whole_queue = requests.Compare(key=queue, range_end=prefix_end(queue))
        read = requests.TxnRequest((whole_queue, requests.Compare(key=request.turn)))  # a key may lack the slash
        with suppress(CoordinationError):
            self.check(caller, read)
            token, moved = await self._turn_waits.wait(request.turn, max(0, request.wait_ms) / 1000)
            self.check(caller, read)
            return responses.TurnResponse(done.header, done.succeeded, () if token else done.responses, token, moved)
        return responses.TurnResponse(done.header, done.succeeded, done.responses)

    async def unlock(self, request: requests.UnlockRequest, caller: Caller = ANYONE) -> responses.UnlockResponse:
        gone = await self._do(requests.DeleteRangeRequest(request.key), responses.DeleteRangeResponse, caller)
        return responses.UnlockResponse(gone.header)

    async def campaign(self, request: requests.CampaignRequest, caller: Caller = ANYONE) -> responses.CampaignResponse:
        """Wait until the client wins the election. Without `request.lease`, it gets a lease as in `lock`.

        The header of the response has the revision at which the client became a candidate.
        """
        lease = await self._session(request.lease, caller)
        joining = elections.campaign(request.name, lease, request.value)
        response = await self._do(joining, responses.TxnResponse, caller)
        claim, other_value = elections.campaigned(request.name, lease, request.value, response)
        leader = elections.leader_key(request.name, lease, claim)
        if other_value:
            await self.proclaim(requests.ProclaimRequest(leader, request.value), caller)
        verdict = await self._turns.of(claim, held=False, check=lambda: self.check(caller, joining))
        if verdict.state is locks.ClaimState.LOST:
            raise ELECTION_SESSION_EXPIRED.error()
        return responses.CampaignResponse(response.header, leader)

    async def proclaim(self, request: requests.ProclaimRequest, caller: Caller = ANYONE) -> responses.ProclaimResponse:
        if request.leader is None:
            raise LEADER_NOT_GIVEN.error()
        response = await self._do(elections.proclaim(request.leader, request.value), responses.TxnResponse, caller)
        elections.check_proclaimed(response)
        return responses.ProclaimResponse(response.header)

    async def leader(self, request: requests.LeaderRequest, caller: Caller = ANYONE) -> responses.LeaderResponse:
        """Return the leader of an election. Raises UNKNOWN "election: no leader" if there is none."""
        response = await self.range(locks.first_of(request.name), caller)
        return responses.LeaderResponse(response.header, elections.leader_of(response))

    async def observe(
        self, request: requests.LeaderRequest, caller: Caller = ANYONE
    ) -> AsyncGenerator[responses.LeaderResponse]:
        """Yield the leader of an election now and after each change, until the caller closes the iterator."""
        observer = elections.Observer(request.name)
        watch, news = observer.begin(await self.range(observer.claims_request(), caller))
        stream = self.watch(caller)
        await stream.create(watch)
        try:
            while True:
                for revision, leader in news:
                    yield responses.LeaderResponse(self.header(revision), leader)
                response = await anext(stream)
                if response.created and response.canceled:
                    denied = response.cancel_reason == WATCH_DENIED
                    # A watch can be refused only for these two reasons.
                    raise (PERMISSION_DENIED if denied else TOO_MANY_REQUESTS).error()
                events = [*response.events]
                # Wait for all parts, because a later part may delete the key of a leader.
                while isinstance(response, responses.WatchPart):
                    response = await anext(stream)
                    events += response.events
                if response.canceled:  # a compaction removed events that the observer had not received yet
                    watch, news = observer.begin(await self.range(observer.claims_request(), caller))
                    await stream.create(watch)
                else:
                    news = observer.follow(tuple(events))
        finally:
            await stream.close()

    async def resign(self, request: requests.ResignRequest, caller: Caller = ANYONE) -> responses.ResignResponse:
        if request.leader is None:
            raise LEADER_NOT_GIVEN.error()
        response = await self._do(elections.resign(request.leader), responses.TxnResponse, caller)
        return responses.ResignResponse(response.header)

    async def _session(self, lease: int, caller: Caller) -> int:
        return lease or (await self.lease_grant(requests.LeaseGrantRequest(ORPHAN_TTL), caller)).ID

    # ---- reports for operators

    async def tree_sessions(
        self, request: reports.TreeSessionsRequest, caller: Caller = ANYONE
    ) -> reports.TreeSessionsResponse:
        async with self._surveying:
            connected = await self.connected()
            self.check(caller, None)
            return await tree_survey.sessions_of(self._machine.tree, request.path, connected)

    async def store_usage(self, caller: Caller = ANYONE) -> reports.StoreUsage:
        """This works without a majority."""
        machine, tree, largest = self._machine, self._machine.tree, ""
        if machine.full and 2 * tree.size > machine.size:
            with suppress(CoordinationError):
                self.check(caller, None)
                async with self._surveying:
                    largest = await tree_survey.largest_branch(tree, self._rng)
        return reports.StoreUsage(
            quota=machine.quota,
            keys=machine.space.count(b"\0", EVERYTHING_ON),
            keys_size=machine.size - tree.size,
            nodes=len(tree.nodes) - sum(path in tree.nodes for path in BUILT_IN),
            nodes_size=tree.size,
            sessions=len(tree.sessions),
            largest=largest,
        )

    # ---- members; a service without a cluster refuses these calls

    async def member_add(
        self, request: requests.MemberAddRequest, caller: Caller = ANYONE
    ) -> responses.MemberAddResponse:
        """Add a member as a learner. The new member must be running already and wait to be added."""
        raise _unserved()

    async def member_remove(
        self, request: requests.MemberChangeRequest, caller: Caller = ANYONE
    ) -> responses.MembersResponse:
        """Remove a member. It can never return."""
        raise _unserved()

    async def member_promote(
        self, request: requests.MemberChangeRequest, caller: Caller = ANYONE
    ) -> responses.MembersResponse:
        """Give a learner a vote."""
        raise _unserved()

    async def move_leader(
        self, request: requests.MoveLeaderRequest, caller: Caller = ANYONE
    ) -> responses.MoveLeaderResponse:
        """Make another voter the leader."""
        raise _unserved()

    def backup(self, caller: Caller = ANYONE) -> AsyncGenerator[bytes]:
        """Yield a backup of the state in parts. It contains every change that was confirmed before the call."""
        raise _unserved()

    # ---- answers

    async def _do[R: msgspec.Struct](self, request: Request, kind: type[R], caller: Caller = ANYONE) -> R:
        if self.programs.is_limited(caller):
            self.programs.check(caller, request)
        for vouchers in self.programs.vouchers(caller, request):
            await self.apply_as_member(vouchers)
        own = caller.user == OWN_USER
        answer = await (self._apply_own(request, caller) if own else self.apply(request, caller))
        if not isinstance(answer, kind):  # the client used this number before, for another kind of change
            raise NUMBER_USED.error()
        return self._headed(answer)

    async def _apply_own(self, request: Request, caller: Caller) -> msgspec.Struct:
        """Apply a request of the balancer's own parts.

        If users are not enabled, the command names no user: a state that never had users saves no owners of sessions.
        If users are enabled in the meantime, the cluster refuses the command. This method then sends it again with the
        user.
        """
        if caller.ticket is not None:
            caller = caller._replace(ticket=with_own_numbers(caller.ticket))
        if not self._machine.users.enabled:
            try:
                return await self.apply(request, caller._replace(user=""))
            except CoordinationError as error:
                if error.message != USER_EMPTY.message:
                    raise
        return await self.apply(request, caller)

    def _headed[R: msgspec.Struct](self, response: R) -> R:
        header: responses.ResponseHeader = response.header  # type: ignore[attr-defined]
        return msgspec.structs.replace(response, header=self.header(header.revision))


def _unserved() -> CoordinationError:
    return CoordinationError(Code.UNIMPLEMENTED, "there is no cluster whose members could be changed")


class Watches:
    """Watches that share one stream of responses. Each watch has a `watch_id`.

    A watch gets a response with `created` before its events, and a response with `canceled` after its last event. A
    refused watch gets one response with `created`, `canceled` and a cancel_reason. The watch_id of this response is -1,
    with one exception: if the reason is a missing permission, it is the requested watch_id. After a WatchPart, the next
    response continues the same message.

    Only one task may iterate over the responses. The iteration ends only with a CoordinationError, which closes the
    stream.
    """

    def __init__(self, service: CoordinationService, caller: Caller = ANYONE) -> None:
        self._service = service
        self.caller = caller
        self._checked_users = service.machine.users.edition
        self._stream = service.hub.open()
        self._something = service.wakers[self._stream] = asyncio.Event()
        self._taken = asyncio.Event()
        self._repeated_at = asyncio.get_running_loop().time()
        self._progress = self._progress_later()

    async def create(self, request: requests.WatchCreateRequest) -> None:
        await self._until_read()
        try:
            await self._service.check_up_to_date(self.caller, _read_of(request))
        except CoordinationError:
            self._stream.refuse(request.watch_id, WATCH_DENIED)
        else:
            skips_own_keys = self._service.visible_parts(self.caller, request.key, request.range_end)
            self._stream.create(request, OWN_PREFIX if skips_own_keys else None)
        self._service.wake()

    async def refuse(self, reason: str) -> None:
        """Answer a request for a watch with a refusal, after the answers to all earlier requests."""
        await self._until_read()
        self._stream.refuse(NO_WATCHER, reason)
        self._service.wake()

    async def _until_read(self) -> None:
        while self._stream.congested:
            self._taken.clear()
            await self._taken.wait()

    async def cancel(self, watch_id: int) -> None:
        """End a watch. An unknown `watch_id` gets no response."""
        self._stream.cancel(watch_id)
        self._service.wake()

    async def request_progress(self) -> None:
        """Request a response without events.

        The response has a revision in its header, and is sent when all watches have reached that revision.
        """
        self._stream.request_progress()
        self._service.wake()

    def __aiter__(self) -> AsyncIterator[responses.WatchResponse]:
        return self

    async def __anext__(self) -> responses.WatchResponse:
        while True:
            self._something.clear()
            if self._stream.reads_back:
                # Only one stream reads old changes in each turn of the event loop.
                async with self._service.reading_back:
                    await asyncio.sleep(0)
            if self._checked_users is not self._service.machine.users.edition:
                self._end_denied()
            response = self._stream.take()
            self._taken.set()
            if response is not None:
                header = self._service.header(response.header.revision)
                return msgspec.structs.replace(response, header=header)
            if not self._stream.ready:
                await self._something.wait()

    def _end_denied(self) -> None:
        """End each watch whose user has lost the right to read its keys. O(watches)."""
        self._checked_users = self._service.machine.users.edition
        for watcher in list(self._stream.watchers()):
            try:
                self._service.check(self.caller, _read_of(watcher.request))
            except CoordinationError:
                self._stream.cancel(watcher.number, WATCH_DENIED)

    async def close(self) -> None:
        """End all watches. It is safe to call this twice, or while a task waits for a response."""
        self._progress.cancel()
        self._stream.close()
        self._service.wakers.pop(self._stream, None)

    def _progress_due(self) -> None:
        now = asyncio.get_running_loop().time()
        repeat = self._service.progress_interval is not None or now >= self._repeated_at + UNCHANGED_EVERY
        if repeat:
            self._repeated_at = now
        self._stream.progress_due(repeat=repeat)
        self._service.wake()
        self._progress = self._progress_later()

    def _progress_later(self) -> asyncio.TimerHandle:
        delay = max(self._service.progress_interval or PROGRESS_EVERY, self._service.hub.watchers / REPORTS_PER_SECOND)
        return asyncio.get_running_loop().call_later(delay, self._progress_due)


def _read_of(request: requests.WatchCreateRequest) -> requests.RangeRequest:
    """Return a request that reads the watched keys. It needs the same rights as the watch."""
    return requests.RangeRequest(request.key or b"\0", request.range_end)
