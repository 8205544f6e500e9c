"""Replicated state machine: it applies the commands in the log and returns their answers.

Invariant: the same entries lead to the same state, answers and hash on all members, even after a restore. So this
module uses no clock and no random numbers, and never depends on the order of a hash table. `applied_index` is part of
the state, so that the index always matches the state.
"""

from collections.abc import Callable, Iterator, Sequence
from hashlib import blake2b
from typing import NamedTuple

from balancer.cluster.store import checks, ranges, transactions
from balancer.cluster.store.command import Caller, Command, RegisterSession, RegisterSessionResponse, Result, decode
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.key_space import VERSION_COST, KeySpace
from balancer.cluster.store.leases import LEASE_COST, Leases
from balancer.cluster.store.refusals import (
    INVALID_TOKEN,
    KEY_NOT_FOUND,
    LEADER_CHANGED,
    LEASE_NOT_FOUND,
    NO_SPACE,
)
from balancer.cluster.store.requests import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
)
from balancer.cluster.store.requests_of_users import USER_CHANGES, AuthUserDeleteRequest, UserChange
from balancer.cluster.store.responses import (
    CompactionResponse,
    DeleteRangeResponse,
    LeaseGrantResponse,
    LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
    PutResponse,
    RangeResponse,
    ResponseHeader,
    TxnResponse,
)
from balancer.cluster.store.responses_of_users import AuthChangeResponse
from balancer.cluster.store.revision_log import Changes
from balancer.cluster.store.sessions import CLIENTS_FROM, Answer, Sessions
from balancer.cluster.store.tree import writes
from balancer.cluster.store.tree.commands import (
    DeleteContainers,
    OpenSession,
    OpenSession2,
    ResumeSession,
    Write,
    Write2,
    Written,
)
from balancer.cluster.store.tree.tree import NODE_COST, Tree
from balancer.cluster.store.users import FIRST_REVISION, Users
from balancer.errors import BalancerError

QUOTA = 256 * 1024 * 1024
"""The limit for the state's `size`, in bytes. The limit must be the same on all members.

etcd's limit is 2 GiB, but etcd stores its data on disk. Our limit is lower for two reasons: the state is kept in memory
on the machine of a load balancer, and a joining member must receive the whole state.
"""

TREE_SESSIONS_RESERVED = 32_768
"""Up to this many sessions of ZooKeeper's clients need no room, because only a client can delete nodes.

That is more than the connections of seven members, and at most 24 MiB above the quota.
"""

SWEEP_AT_COMPACTION = 4_000
SWEEP_PER_ENTRY = 16
"""A compaction frees this many changes immediately. Each later log entry frees the same number again.

Freeing all changes of a large compaction at once would delay heartbeats.
"""


class Applied(NamedTuple):
    """The result of applying an entry.

    - `result` is the answer for the client, or None if the entry has no command.
    - `revision` is the store's revision after the entry.
    - `changes` are the changes of that revision, for watches and waiting clients.
    - `command` is the command in the entry, or None if there is none or it cannot be read.
    - `done` is set if the command was executed now. It is not set for a refused command, or for a repetition of an
      earlier command.
    """

    result: Answer | None
    revision: int
    changes: Changes = ()
    command: Command | None = None
    done: bool = False

    @property
    def changed_users(self) -> bool:
        return self.done and self.command is not None and type(self.command.request) in USER_CHANGES


class _Prepared(NamedTuple):
    command: Command
    plan: writes.Plan
    steps: Iterator[int]


class OutOfOrderError(BalancerError):
    """The entry does not follow the last applied entry. The state did not change."""


class HalfDoneError(BalancerError):
    """A command was refused after it had changed something. This is a bug, and the state is no longer valid."""


class StateMachine:
    """The state after the entry `applied_index`.

    Other modules may read `space`, `leases`, `users` and `tree`. They may change them only to restore a snapshot.
    """

    def __init__(self, *, quota: int = QUOTA) -> None:
        self.applied_index = 0
        self.applied_term = 0
        self.quota = quota
        self._refused = 0  # bytes of the last write that found no room; only for reports, so no snapshot has it
        self._prepared: _Prepared | None = None
        self.leases = Leases()
        self.space = KeySpace(self.leases)
        self.sessions = Sessions()
        self.users = Users()
        self.tree = Tree()
        self._handlers: dict[type, Callable[..., Result]] = {
            PutRequest: self._put,
            DeleteRangeRequest: self._delete_range,
            TxnRequest: self._txn,
            CompactionRequest: self._compact,
            LeaseGrantRequest: self._grant,
            LeaseRevokeRequest: self._revoke,
            **dict.fromkeys(USER_CHANGES, self._change_users),
            OpenSession: self._open_session,
            OpenSession2: self._open_session,
            ResumeSession: lambda request: writes.resume_session(self.tree, request),
            Write: self._write,
            Write2: self._write,
            DeleteContainers: lambda request: writes.delete_containers(self.tree, request),
        }

    @property
    def revision(self) -> int:
        return self.space.revision

    @property
    def size(self) -> int:
        """The bytes that count towards the quota."""
        return self.space.size + self.leases.size + self.tree.size

    @property
    def full(self) -> bool:
        """Whether there is no room for the smallest put, or still none for the last write that was refused."""
        return self.size + max(VERSION_COST + 1, self._refused) > self.quota

    @property
    def has_reserved_session(self) -> bool:
        return len(self.tree.sessions) < TREE_SESSIONS_RESERVED

    # ---- applying

    def prepare(self, data: bytes, budget: int) -> int:
        """Do about `budget` units of the work for the next entry in advance, and return the rest of the budget.

        If the rest is above 0, `apply` will be quick. This call is optional, and changes neither state nor answers.
        """
        if self._prepared is None:
            try:
                command = decode(data)
            except CoordinationError:
                return budget
            if not isinstance(command.request, Write) or self.sessions.is_repeated(command):
                return budget
            plan = writes.Plan(self.tree, command.request)
            self._prepared = _Prepared(command, plan, plan.prepare(self.quota))
        while budget > 0 and (work := next(self._prepared.steps, None)) is not None:
            budget -= work
        return budget

    def apply(self, index: int, term: int, data: bytes) -> Applied:
        """Apply the entry `index` of the log and return the result.

        Pass all entries, in order. `data` is empty for an entry without a command. If a command cannot be read or
        executed, the result has a CoordinationError, which is the same on all members. The content of an entry never
        causes an OutOfOrderError or a HalfDoneError.
        """
        if index != self.applied_index + 1:
            raise OutOfOrderError(f"entry {index} cannot be applied after entry {self.applied_index}")
        self.applied_index = index
        self.applied_term = term
        applied = self._apply(data)
        self._prepared = None
        return applied

    def _apply(self, data: bytes) -> Applied:
        if self.tree.has_changes:
            self.tree.forget_changes()
        space = self.space
        if not space.swept:
            space.sweep(SWEEP_PER_ENTRY)
        if not data:
            return Applied(None, space.revision)
        command = None
        try:
            command = decode(data) if self._prepared is None else self._prepared.command
            known = self.sessions.recall(command) if command.session else None
        except CoordinationError as refused:
            return Applied(refused, space.revision, (), command)
        if known is not None:
            return Applied(known, space.revision, (), command)
        if command.login and not self.users.is_logged_in(command.user, command.login):
            # The session does not keep this answer, so that the client can repeat the change after another log-in. This
            # is safe: an outdated `login` never becomes valid again, so other copies of this command are refused as
            # well.
            return Applied(INVALID_TOKEN.error(), space.revision, (), command)
        answer = self._do(command)
        changes = space.commit()
        if command.session:
            self.sessions.keep(command, answer)
        return Applied(answer, space.revision, changes, command, not isinstance(answer, CoordinationError))

    def _do(self, command: Command) -> Answer:
        if command.decided_term and command.decided_term != self.applied_term:
            return LEADER_CHANGED.error()
        request = command.request
        try:
            if self.users.enabled and not command.decided_term:
                self._check_rights(command.user, request)
            if isinstance(request, RegisterSession):
                return self._register(request, command.user)
            return self._handlers[type(request)](request)
        except CoordinationError as refused:
            if self.space.changing:
                raise HalfDoneError(
                    f"entry {self.applied_index} was refused after it had changed something: {refused}"
                ) from refused
            return refused.with_traceback(None)  # the traceback would keep the request in memory

    def _put(self, request: PutRequest) -> PutResponse:
        checks.check_put(request)
        if request.lease and request.lease not in self.leases:
            raise LEASE_NOT_FOUND.error()
        if (request.ignore_value or request.ignore_lease) and self.space.get(request.key) is None:
            raise KEY_NOT_FOUND.error()
        self._check_room(transactions.put_size(self.space, request))
        return transactions.put(self.space, request)

    def _delete_range(self, request: DeleteRangeRequest) -> DeleteRangeResponse:
        checks.check_range(request)
        return transactions.delete_range(self.space, request)

    def _txn(self, request: TxnRequest) -> TxnResponse:
        checks.check_txn(request)
        chosen = transactions.decide(self.space, self.leases, request)
        if added := transactions.put_cost(self.space, chosen):
            self._check_room(added)
        return self._executed(chosen)

    def _executed(self, chosen: transactions.Chosen) -> TxnResponse:
        done = transactions.execute(self.space, chosen)
        return TxnResponse(self._header(), done.succeeded, done.responses)

    def _compact(self, request: CompactionRequest) -> CompactionResponse:
        self.space.compact(request.revision)
        self.space.sweep(SWEEP_AT_COMPACTION)
        return CompactionResponse(self._header())

    def _grant(self, request: LeaseGrantRequest) -> LeaseGrantResponse:
        self.leases.check_grant(request.ID, request.TTL)
        self._check_room(LEASE_COST)
        ttl = self.leases.grant(request.ID, request.TTL)
        return LeaseGrantResponse(self._header(), request.ID, ttl)

    def _revoke(self, request: LeaseRevokeRequest) -> LeaseRevokeResponse:
        if request.ID not in self.leases:
            raise LEASE_NOT_FOUND.error()
        if keys := self.leases.take_large(request.ID):
            self.space.delete_leased(keys)
        else:
            for key in self.leases.keys(request.ID):
                self.space.delete(key)
        self.leases.remove(request.ID)
        if request.ID in self.tree.sessions:
            writes.end_session(self.tree, request.ID)
        return LeaseRevokeResponse(self._header())

    def _open_session(self, request: OpenSession) -> LeaseGrantResponse:
        if not (isinstance(request, OpenSession2) and self.has_reserved_session):
            self._check_room(LEASE_COST + NODE_COST)
        self.leases.check_grant(request.session, request.ttl)
        ttl = self.leases.grant(request.session, request.ttl)
        writes.open_session(self.tree, request)
        return LeaseGrantResponse(self._header(), request.session, ttl)

    def _write(self, request: Write) -> Written:
        plan = self._prepared.plan if self._prepared else writes.Plan(self.tree, request)
        sum(self._prepared.steps if self._prepared else plan.decide())
        if plan.room:
            # A stored write that only the first rules refuse is no sign of a full store.
            self._check_room(plan.room, report=plan.draft.growth > 0 or plan.written.failed == writes.OPERATIONS_MAX)
        if not plan.written.error:
            plan.draft.commit()
        return plan.written

    def _register(self, request: RegisterSession, user: str) -> RegisterSessionResponse:
        number = self.applied_index + (CLIENTS_FROM if request.client else 0)
        self.sessions.register(number, user if request.client else "")
        return RegisterSessionResponse(self._header(), number)

    def _change_users(self, request: UserChange) -> AuthChangeResponse:
        self.users.change(request)
        if isinstance(request, AuthUserDeleteRequest):
            self.sessions.end_all_of(request.name)
        return AuthChangeResponse(self._header())

    def _check_rights(self, user: str, request: object) -> None:
        """Raise CoordinationError if the user lacks a right for this request. Call this only if users are enabled."""
        if isinstance(request, RegisterSession) and not request.client:
            return  # members may always open a session for themselves
        if isinstance(request, LeaseRevokeRequest) and request.ID in self.tree.sessions:
            request = None  # this needs the role `root`: the lease has no keys whose rights would protect it
        try:
            self.users.check(user, self.leases, request)
        except CoordinationError:
            checks.check(request)  # as in etcd, an invalid request is reported before a missing right
            raise

    def _check_room(self, added: int, *, report: bool = True) -> None:
        if self.size + added > self.quota:
            self.space.settle_size()
            if self.size + added > self.quota:
                # A transaction that copies many large values may be refused by a store that is far from full.
                self._refused = min(added, checks.REQUEST_MAX) if report else self._refused
                raise NO_SPACE.error()

    def _header(self) -> ResponseHeader:
        return ResponseHeader(revision=self.space.reading_revision)

    # ---- reading

    def check_caller(self, caller: Caller, request: object) -> None:
        """Raise CoordinationError if the caller lacks a right for this request.

        Commands do not need this call, because `apply` checks them.
        """
        if self.users.enabled:
            if not self.users.is_logged_in(caller.user, caller.login):
                raise INVALID_TOKEN.error()
            self._check_rights(caller.user, request)

    def range(self, request: RangeRequest, parts: Sequence[tuple[bytes, bytes]] = ()) -> RangeResponse:
        checks.check_range(request)
        return ranges.answer(self.space, request, parts)

    def read_txn(self, request: TxnRequest) -> TxnResponse:
        """Execute a read-only transaction (`requests.is_read_only`) without the log."""
        checks.check_txn(request)
        chosen = transactions.decide(self.space, self.leases, request)
        return self._executed(chosen)

    def time_to_live(self, request: LeaseTimeToLiveRequest, remaining: int) -> LeaseTimeToLiveResponse:
        """Return the status of a lease. `remaining` is in whole seconds and comes from the leader's lessor."""
        granted = self.leases.ttl(request.ID)
        if granted is None:
            return LeaseTimeToLiveResponse(self._header(), request.ID, TTL=-1)
        keys = tuple(self.leases.keys(request.ID)) if request.keys else ()
        return LeaseTimeToLiveResponse(self._header(), request.ID, remaining, granted, keys)

    # ---- comparing

    def hash(self) -> bytes:
        """Return a hash of the state (16 bytes). Members that have applied the same entries have the same hash.

        This takes O(sessions + unconfirmed answers). But the method first finishes the cleanup after large deletions,
        and that may take many seconds.
        """
        space = self.space
        space.work.finish()
        numbers = [
            *(self.applied_index, self.applied_term, self.quota),
            *(space.revision, space.compacted, space.log.first, space.size, space.digest, self.leases.digest),
        ]
        for number, session in self.sessions:
            numbers += (number, session.answered_below, len(session.answers), *session.answers)
        state = ",".join(map(str, numbers)).encode()
        # Users and the tree count only once they were used, because stored snapshots and backups have such hashes.
        if self.users.revision != FIRST_REVISION:
            state += self.users.digest_with(self.sessions.owners())
        if self.tree.zxid:
            state += b"tree %d %d %d" % (self.tree.zxid, self.tree.size, self.tree.digest)
        return blake2b(state, digest_size=16).digest()
