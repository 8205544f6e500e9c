"""One member without its I/O: the engine, the state machine, and the callers that wait for their answers.

Invariant: messages, writes and applied entries keep the order that engine/ready.py defines, and a caller gets an answer
only after this member has applied the entry. This module does not block and uses no socket, file or clock. An `Outlet`
does all I/O, and callers pass the time as `now`, in seconds. So the same code runs under the driver and in the
simulator.
"""

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import ceil
from typing import Protocol

import msgspec

from balancer.cluster.engine.interface import Engine
from balancer.cluster.engine.log_entry import Entry, EntryKind, Membership, NodeId, SnapshotMark
from balancer.cluster.engine.membership import decode
from balancer.cluster.engine.ready import Envelope, Ready, SoftState
from balancer.cluster.engine.refusals import BusyError, RefusedError
from balancer.cluster.member.held_joins import HeldJoins
from balancer.cluster.member.proposals import Done, NumberedProposals, Proposals, no_leader, timed_out
from balancer.cluster.member.read_rounds import ReadCallback, ReadRounds
from balancer.cluster.peers.frames import Change, ChangeReply, Forward, ForwardReply, Frame, KeepAlive, KeepAliveReply
from balancer.cluster.store.command import (
    ANYONE,
    Caller,
    Command,
    RegisterSessionResponse,
    Request,
    encode,
    kind_of,
    revoked_by,
)
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.lessor import DUE_MAX, Lessor, Renewal
from balancer.cluster.store.locks import may_pass_on
from balancer.cluster.store.requests import LeaseRevokeRequest
from balancer.cluster.store.responses import LeaseGrantResponse
from balancer.cluster.store.revision_log import Changes
from balancer.cluster.store.sessions import CLIENTS_FROM
from balancer.cluster.store.state_machine import Applied, StateMachine
from balancer.cluster.store.tree.tree import EventType

CHANGES_MAX = 1_000
"""After this many changes of keys, a call of `pump` applies no further entry.

Many leases may end at the same time, and each of them may have many keys. Deleting all these keys in one iteration of
the event loop would take seconds, and the other members would elect another leader. For the same reason, a
large `multi` of ZooKeeper is prepared in several calls.
"""

SWEEPS_PER_TICK = 32
"""Empty entries that the leader of a full store adds in a tick. Together they free about 500 compacted changes."""

UNWRITTEN_BYTES = 64 << 20
UNWRITTEN_MAX = 50_000
"""With this many bytes of entries, or this many Readys, that wait for the disk, the replica is congested.

A congested leader refuses commands. Another member ignores the engine's messages, as if the network had lost them. Both
limits are above what `Limits` lets wait for a majority, so only a disk that lags behind the majority reaches them.
"""

type KeptAlive = Callable[[int | CoordinationError], None]
"""A callback. It gets the remaining seconds of a lease, 0 if the lease is gone, or an error if no leader answered."""


class Outlet(Protocol):
    """The I/O that a replica needs. These methods must not call the replica before they return."""

    def send(self, to: NodeId, frame: Frame) -> None:
        """Send a frame to a member. It may be lost."""

    def write(self, ready: Ready) -> None:
        """Write a Ready durably, then call `persisted`. Several writes may be in progress; they keep their order."""

    def install(self, mark: SnapshotMark) -> StateMachine | None:
        """Load the state of a received, durable snapshot. If this is slow, return None and call `installed` later."""

    def changed(self, changes: Changes, revision: int) -> None:
        """Called when the state machine has made these changes and has reached `revision`."""

    def replaced(self, machine: StateMachine) -> None:
        """Called when a snapshot has replaced the state machine."""

    def membership(self, membership: Membership) -> None:
        """Called when the cluster uses another membership."""

    def led_by(self, leader: NodeId) -> None:
        """Called when the leader has changed. 0 means that no leader is known."""


class Replica:
    """The replica of one member. After one or more inputs, call `pump` once: it does the work for all of them.

    `token` is unique for each start of each member. `grace` is the time in seconds that a new leader adds to the TTL of
    each lease. It must be at least an election timeout.
    """

    def __init__(self, node: Engine, machine: StateMachine, outlet: Outlet, *, token: int, grace: float) -> None:
        self.machine = machine
        self._node = node
        self._outlet = outlet
        self._grace = grace
        self._proposals = Proposals(self._carry, token)
        self._numbered = NumberedProposals(self._carry)
        self._reads = ReadRounds(self._begin_round)
        self._joins = HeldJoins()
        self._lessor = Lessor()
        self._now = 0.0
        self._leader: NodeId = 0
        self._is_leader = False
        self._lessor_term = 0  # the term in which this member decides about leases; 0 if it does not
        self._writing: deque[tuple[int, tuple[Envelope, ...], int]] = deque()  # Readys that are not durable yet
        self._unwritten_bytes = 0
        self.installing: SnapshotMark | None = None  # a received snapshot whose state is not in use yet
        self._install_after = 0  # the number of the Ready with this snapshot, or 0 when the snapshot is durable
        self._alone_after = 0  # the number of the Ready that left one voter
        self._held: list[Entry] = []  # committed entries that wait for the snapshot, or for the next `pump`
        self._changes_left = CHANGES_MAX
        self._kept_alive: dict[int, tuple[KeptAlive, float]] = {}  # by request id, with the deadline
        self._kept_alive_due_at = 0.0  # none of these deadlines is earlier
        self._requests = token  # a late reply to an earlier process must not match a request of this one
        self._under_way: set[bytes] = set()  # commands in this leader's log that are not applied yet
        self._revoking: dict[bytes, int] = {}  # those of them that revoke a lease, with the lease

    # ---- called by the service and the driver

    @property
    def node(self) -> Engine:
        """The engine, for its status and for changes of the membership."""
        return self._node

    @property
    def leader(self) -> NodeId:
        """The leader as far as this member knows, or 0."""
        return self._leader

    @property
    def leads(self) -> bool:
        """Whether this member is the leader, as far as it knows."""
        return self._is_leader

    @property
    def congested(self) -> bool:
        """Whether so much waits for the disk that the replica makes no further writes."""
        return self._unwritten_bytes > UNWRITTEN_BYTES or len(self._writing) > UNWRITTEN_MAX

    @property
    def removal_unsaved(self) -> bool:
        """Whether a removal has left one voter, and a crash of this member could still undo it here."""
        return bool(self._writing) and self._writing[0][0] <= self._alone_after

    @property
    def lessor(self) -> Lessor:
        """The expiry times of the leases. They are meaningful only at the leader."""
        return self._lessor

    def submit(self, request: Request, now: float, deadline: float, done: Done, *, caller: Caller = ANYONE) -> None:
        """Make all members apply a request. `done` gets the answer or a CoordinationError, exactly once.

        A request with a ticket is applied only once, even if it is submitted several times or at several members.
        """
        self._now = now
        if caller.ticket is None:
            self._proposals.submit(request, now, deadline, done, caller=caller)
        else:
            self._numbered.submit(request, caller.ticket, now, deadline=deadline, done=done, caller=caller)

    def read(self, now: float, deadline: float, callback: ReadCallback) -> None:
        """Start a read. Call `callback` once `machine` has all changes that any member confirmed before this call."""
        self._now = now
        self._reads.join(callback, deadline)

    def keep_alive(self, lease: int, now: float, deadline: float, done: KeptAlive, *, renew: bool = True) -> None:
        """Renew a lease for its whole TTL, or only return its remaining time if `renew` is False."""
        self._now = now
        if self._is_leader:
            self._keep_alive_here(lease, deadline, renew, done)
        elif self._leader:
            self._requests += 1
            self._kept_alive_due_at = min(self._kept_alive_due_at, deadline) if self._kept_alive else deadline
            self._kept_alive[self._requests] = (done, deadline)
            self._outlet.send(self._leader, KeepAlive(self._requests, lease, renew))
        else:
            done(no_leader())

    # ---- events

    def receive(self, sender: NodeId, frame: Frame, now: float) -> None:
        """Handle a frame of another member. `sender` is its proven identity."""
        self._now = now
        match frame:
            case Envelope():
                if frame.sender == sender and (self._is_leader or not self.congested):
                    self._node.step(frame)
            case Forward():
                self._forwarded(sender, frame)
            case ForwardReply():
                # If the leader itself refuses the command, the leader is busy. In that case, do not resend the command
                # at once.
                if not frame.accepted and frame.leader != sender:
                    self._proposals.refused(frame.request_id)
                    self._numbered.refused(frame.request_id)
            case KeepAlive():
                self._keep_alive_for(sender, frame)
            case KeepAliveReply():
                waiting = self._kept_alive.pop(frame.request_id, None)
                if waiting is not None:
                    waiting[0](no_leader() if frame.error else frame.ttl)
            case Change() | ChangeReply():
                pass  # the driver handles membership changes

    def tick(self, now: float) -> None:
        self._now = now
        if self._is_leader or not self.congested:
            self._node.tick()
        self._proposals.tick(now)
        self._numbered.tick(now)
        self._reads.tick(now)
        if now >= self._joins.due_at:
            self._propose_joins()
        for number in [each for each, (_, deadline) in self._kept_alive.items() if deadline <= now]:
            self._kept_alive.pop(number)[0](timed_out())
        if self._lessor_term and not self.congested:
            if now >= self._lessor.next_check:
                self._revoke_due(now)
            if not self.machine.space.swept and self.machine.full:
                self._sweep()

    def quiet_ticks(self, first_at: float, seconds: float) -> int:
        """Return how many of the next ticks only count time in the engine, unless an input arrives.

        They come every `seconds`, from `first_at` on. Each duty of `tick` needs its condition here.
        """
        if self._writing or self._proposals or self._numbered or self.has_work:
            return 0
        due_at = min(self._reads.due_at, self._joins.due_at)
        if self._kept_alive:
            due_at = min(due_at, self._kept_alive_due_at)
        if self._lessor_term:
            if not self.machine.space.swept and self.machine.full:
                return 0
            due_at = min(due_at, self._lessor.next_check)
        if due_at <= first_at:
            return 0
        return ceil(min(self._node.quiet_ticks(), (due_at - first_at) / seconds))

    def persisted(self, number: int, now: float) -> None:
        """Continue after a write: the Ready with this number and all earlier ones are durable now."""
        self._now = now
        while self._writing and self._writing[0][0] <= number:
            _, messages, size = self._writing.popleft()
            self._unwritten_bytes -= size
            for message in messages:
                self._outlet.send(message.to, message)
        self._node.persisted(number)
        if self.installing is not None and 0 < self._install_after <= number:
            self._install_after = 0
            machine = self._outlet.install(self.installing)
            if machine is not None:
                self.installed(self.installing, machine, now)

    def installed(self, mark: SnapshotMark, machine: StateMachine, now: float) -> None:
        """Replace the state with the state of a received snapshot, unless a newer snapshot has arrived."""
        if mark != self.installing:
            return
        self._now = now
        self.installing = None
        self.machine.space.work.abandon()
        self.machine = machine
        self._outlet.replaced(machine)
        self._outlet.membership(mark.membership)
        held, self._held = self._held, []
        self._apply(held)
        self._reads.applied(machine.applied_index)

    def pump(self, now: float) -> None:
        """Do the work for all inputs since the last call. If `behind` is true afterwards, call this again soon."""
        self._now = now
        self._changes_left = CHANGES_MAX
        if self.behind:
            self._apply(())
            self._reads.applied(self.machine.applied_index)
        self._reads.pump(now)
        while (ready := self._node.ready()) is not None:
            self._take(ready)

    @property
    def behind(self) -> bool:
        """Whether the next `pump` has committed entries to apply."""
        return bool(self._held) and self.installing is None

    @property
    def has_work(self) -> bool:
        return bool(self._lessor.work or self.machine.space.work)

    def work(self) -> None:
        """Do one step of the work that large deletions and elections have postponed. A step takes less than 1 ms.

        The time of this call does not affect any answer.
        """
        (self._lessor.work or self.machine.space.work).proceed()

    def close(self) -> None:
        self._proposals.close()
        self._numbered.give_up()
        self._reads.close(no_leader())
        kept_alive, self._kept_alive = self._kept_alive, {}
        for done, _ in kept_alive.values():
            done(no_leader())

    # ---- the output of the engine

    def _take(self, ready: Ready) -> None:
        last_voter = self._leaves_one_voter(ready.committed)
        if last_voter:
            self._alone_after = ready.number
            messages = ready.messages + ready.messages_after_sync
            ready = msgspec.structs.replace(ready, must_sync=True, messages=(), messages_after_sync=messages)
        for message in ready.messages:
            self._outlet.send(message.to, message)
        if ready.soft_state is not None:
            self._another_leader(ready.soft_state)
        if ready.snapshot is not None:
            self.installing, self._install_after = ready.snapshot, ready.number
            self._held.clear()  # the new snapshot contains the entries that waited for an earlier snapshot
        waits = last_voter or (self._writing and ready.messages_after_sync)
        if ready.hard_state is not None or ready.entries or ready.slots or ready.snapshot is not None or waits:
            size = sum(len(each.data) for each in ready.entries) + sum(len(each.entry.data) for each in ready.slots)
            self._unwritten_bytes += size
            self._writing.append((ready.number, ready.messages_after_sync, size))
            self._outlet.write(ready)
        else:
            for message in ready.messages_after_sync:
                self._outlet.send(message.to, message)
        self._apply(ready.committed)
        for read in ready.reads:
            self._reads.confirmed(read.read_id, read.index)
        for number in ready.refused_reads:
            self._reads.refused(number)
        self._reads.applied(self.machine.applied_index)

    def _leaves_one_voter(self, committed: Sequence[Entry]) -> bool:
        """Whether these entries remove all voters but one. Then their commit must be durable before it is reported.

        The last voter is no majority of the former voters. If it forgot the commit in a crash, it would need the vote
        of the removed member, which has stopped for ever.
        """
        for entry in committed:
            if entry.kind is EntryKind.MEMBERSHIP and len(decode(entry.data).voters) == 1:
                return len(self._node.status().membership.voters) > 1
        return False

    def _apply(self, entries: Sequence[Entry]) -> None:
        if self._held or self.installing is not None:
            self._held.extend(entries)
            if self.installing is not None:
                return
            entries, self._held = self._held, []
        members = False
        for number, entry in enumerate(entries):
            if entry.kind >= EntryKind.TREE_COMMAND and self._changes_left > 0:
                self._changes_left = self.machine.prepare(entry.data, self._changes_left)
            if self._changes_left <= 0:
                self._held.extend(entries[number:])
                entries = entries[:number]
                break
            if entry.kind is EntryKind.MEMBERSHIP:
                members = True
                self.machine.apply(entry.index, entry.term, b"")
            else:
                self._under_way.discard(entry.data)
                self._revoking.pop(entry.data, None)
                self._applied(self.machine.apply(entry.index, entry.term, entry.data))
        if not entries:
            return
        self._node.applied(entries[-1].index)
        if members:
            self._outlet.membership(self._node.status().membership)
        if self._is_leader and not self._lessor_term and entries[-1].term == self._node.status().term:
            self._lessor_term = entries[-1].term
            self._lessor.promote(self.machine.leases, self._now, self._grace)

    def _applied(self, applied: Applied) -> None:
        self._changes_left -= len(applied.changes) + len(self.machine.tree.events)
        if applied.changes or applied.changed_users or self.machine.tree.has_changes:
            self._outlet.changed(applied.changes, applied.revision)
            if self._is_leader and self._may_pass_lock(applied.changes):
                self._node.hurry()  # the next holder may wait at any learner
        command = applied.command
        if command is None:
            return
        answer = applied.result
        if self._lessor_term and applied.done:
            if isinstance(answer, LeaseGrantResponse):
                self._lessor.granted(answer.ID, answer.TTL, self._now)
            elif isinstance(command.request, LeaseRevokeRequest):
                self._lessor.revoked(command.request.ID)
        if command.session >= CLIENTS_FROM:
            self._numbered.applied(command.session, command.seq, answer, user=command.user)
        elif command.session:
            self._proposals.applied(command.session, command.seq, answer, user=command.user)
        elif isinstance(answer, RegisterSessionResponse):
            self._proposals.registered(command.seq, answer.session, self._now)

    def _may_pass_lock(self, changes: Changes) -> bool:
        """Clients of ZooKeeper have no fixed names for their locks, but each waits for the deletion of a node."""
        deletes_node = any(event.type is EventType.DELETED for event in self.machine.tree.events)
        return deletes_node or may_pass_on(self.machine.space, changes)

    def _another_leader(self, soft: SoftState) -> None:
        self._leader, self._is_leader = soft.leader, soft.is_leader
        self._lessor_term = 0
        self._lessor.demote()
        self._under_way.clear()
        self._revoking.clear()
        self._outlet.led_by(soft.leader)
        self._joins.take()  # their senders repeat them for the new leader
        kept_alive, self._kept_alive = self._kept_alive, {}
        for done, _ in kept_alive.values():
            done(no_leader())
        self._proposals.leader_changed(self._now)
        self._numbered.leader_changed(self._now)
        self._reads.leader_changed()
        self._reads.pump(self._now)

    # ---- commands and reads in progress

    def _carry(self, data: bytes, number: int) -> bool:
        if self._is_leader:
            try:
                self._propose(data)
            except RefusedError:
                return False
            return True
        if self._leader:
            self._outlet.send(self._leader, Forward(number, data))
        return bool(self._leader)

    def _forwarded(self, sender: NodeId, frame: Forward) -> None:
        try:
            self._propose(frame.command, sender)
        except RefusedError as why:
            self._outlet.send(sender, ForwardReply(frame.request_id, False, why.leader, str(why)))

    def _propose(self, command: bytes, sender: NodeId = 0) -> None:
        """Propose a command now or soon. `sender` is the member that has forwarded it. Raises RefusedError."""
        if self._is_leader and self._joins.hold(command, sender, self._now, self.machine.space, len(self._under_way)):
            return
        self._propose_joins()
        self._append(command, sender)

    def _propose_joins(self) -> None:
        for command, sender in self._joins.take().items():
            with suppress(RefusedError):  # its sender repeats it, like any command that a busy leader has refused
                self._append(command, sender)

    def _append(self, command: bytes, sender: NodeId) -> None:
        """Add a command to this leader's log, unless it is there already.

        A second copy is not needed, because the first copy stays in the log as long as this member leads.
        """
        if command not in self._under_way:
            if self._is_leader and self.congested:
                raise BusyError("too much waits for the disk of the leader", self._leader)
            self._node.propose(command, kind_of(command))
            self._under_way.add(command)
            if lease := revoked_by(command):
                self._revoking[command] = lease
        if sender:
            self._node.hurry(sender)

    def _sweep(self) -> None:
        """Only entries free compacted history, and the clients of a full store may send none."""
        waiting = self._node.status().last_index - self.machine.applied_index
        with suppress(RefusedError):
            for _ in range(SWEEPS_PER_TICK - waiting):
                self._node.propose(b"")

    def _begin_round(self) -> int:
        return self._node.read_index() if self._leader else 0

    # ---- leases

    def _keep_alive_here(self, lease: int, deadline: float, renew: bool, done: KeptAlive) -> None:
        """Renew a lease or return its remaining time, once heartbeats have confirmed that this member still leads."""

        def callback(refused: CoordinationError | None) -> None:
            if refused is not None or not self._lessor_term:
                done(refused or no_leader())
            elif not renew:
                done(self._lessor.remaining(lease, self._now) or 0)
            elif self._lessor.renew(lease, self._now) is Renewal.RENEWED:
                done(self.machine.leases.ttl(lease) or 0)
            else:
                done(0)  # the lease is gone or about to end

        def is_unaffected() -> bool:
            """A lease must not expire behind a slow entry. The lessor itself knows the revocations that it decided."""
            is_known = bool(self._lessor_term) and lease in self.machine.leases
            return self.behind and is_known and lease not in self._revoking.values()

        self._reads.join(callback, deadline, is_unaffected)

    def _keep_alive_for(self, sender: NodeId, frame: KeepAlive) -> None:
        def done(kept: int | CoordinationError) -> None:
            if isinstance(kept, CoordinationError):
                self._outlet.send(sender, KeepAliveReply(frame.request_id, 0, kept.message))
            else:
                self._outlet.send(sender, KeepAliveReply(frame.request_id, kept))

        if self._is_leader:
            self._keep_alive_here(frame.lease, self._now + self._grace, frame.renew, done)
        else:
            done(no_leader())

    def _revoke_due(self, now: float) -> None:
        """Propose to revoke expired leases. Stop at about CHANGES_MAX keys, and leave the rest to the next tick.

        Without this limit, the commands of clients would have to wait until the keys of all expired leases are deleted.
        Each call revokes at least one expired lease, even while other entries wait to be applied. So locks become free
        even if the member is overloaded.
        """
        keys = 0
        for _ in range(1 if self._held else DUE_MAX):
            if keys >= CHANGES_MAX or not (due := self._lessor.due(now, 1)):
                break
            keys += self.machine.leases.number_of_keys(due[0]) + len(self.machine.tree.ephemerals(due[0]))
            self._expire(due[0])

    def _expire(self, lease: int) -> None:
        """Propose to revoke a lease. The command is valid only in an entry of this term (etcd-io/etcd#15247)."""
        command = Command(0, 0, 0, LeaseRevokeRequest(lease), decided_term=self._lessor_term)
        with suppress(RefusedError):  # if it fails, the lessor reports the lease again
            self._node.propose(encode(command))
