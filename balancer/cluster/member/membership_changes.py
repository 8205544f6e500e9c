"""Changes of the membership that clients request at a member. The leader makes each change, and answers when the new
membership is in use.

- Add: the leader asks the new member at its address for its identity, and adds it as a learner.
- Promote: a learner becomes a voter when it has nearly all of the log.
- Remove: a leader that removes itself transfers its leadership first.
- Publish: each member publishes the address at which clients reach it.

The leader refuses a change if too few voters of the new membership are alive. Such a cluster could not be repaired by
another change. The engine refuses all other invalid changes.

Invariant: a change is confirmed only by an applied membership that contains it. Its index proves nothing, because a
later leader may have put another entry there.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager, suppress
from random import Random
from typing import Any

from balancer.clock import monotonic
from balancer.cluster.engine.log_entry import Membership, NodeId
from balancer.cluster.engine.quorum import majority
from balancer.cluster.engine.refusals import NotLeaderError, RefusedError
from balancer.cluster.member.bootstrap_rules import NotAdmittedError, admitted, encode_members
from balancer.cluster.member.driver import Driver, answer_of
from balancer.cluster.member.member_addresses import PublishedMember, advertised, decode_published, with_client
from balancer.cluster.member.proposals import no_leader, timed_out
from balancer.cluster.member.removal import belongs, proves_removal
from balancer.cluster.peers.connection import End, PeerError
from balancer.cluster.peers.frames import Answer, Ask, Change, ChangeKind, ChangeReply, Member
from balancer.cluster.store.command import Command, encode
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import UNHEALTHY
from balancer.cluster.store.requests import EMPTY_WRITE
from balancer.transport.scheduling.ticks import sleep_about

TIMEOUT = 7.0
"""After this many seconds, the outcome of a change counts as unknown. Other requests have the same timeout."""
POLL = 0.01
ASK_AGAIN = 0.2
"""After requesting its own removal, a member asks the leader for the result at this interval, in seconds.

The member must ask, because the leader cannot send its answer to a member that was removed.
"""
ALIVE_WITHIN = 2.0
"""Seconds within which a voter must show that it is alive. A working voter answers within a round trip."""
PUBLISH_TIMEOUT = 1.0
PUBLISH_AGAIN = 0.25
LOOK = 1.0

_NOT_FOUND = "etcdserver: member not found"
_MOVED = "etcdserver: not leader"
_CODES = {
    _NOT_FOUND: Code.NOT_FOUND,
    **dict.fromkeys((no_leader().message, timed_out().message, UNHEALTHY.message), Code.UNAVAILABLE),
}


class _MovedError(CoordinationError):
    """The request must go to another member, which is the leader. Nothing was changed."""

    def __init__(self) -> None:
        super().__init__(Code.FAILED_PRECONDITION, _MOVED)


class MembershipChanges:
    """Makes the changes that clients request at one member, or forwards them to the leader.

    `ask(address, question)` asks a member for its identity and raises PeerError. `received(node_id)` returns how many
    frames have arrived from that member so far.
    """

    def __init__(
        self,
        driver: Driver,
        cluster_id: int,
        me: Ask,
        ask: Callable[[str, Ask], Awaitable[Answer]],
        received: Callable[[NodeId], int],
        *,
        rng: Random,
    ) -> None:
        self._driver = driver
        self._cluster_id = cluster_id
        self._me = me
        self._ask = ask
        self._received = received
        self._requests = rng.getrandbits(62)  # a late reply to an earlier process must not match a new request
        self._waiting: dict[int, asyncio.Future[str]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        # As the leader, this member makes one change at a time, because the engine accepts only one.
        self._turn = asyncio.Lock()

    async def change(
        self, kind: ChangeKind, *, member: NodeId = 0, address: str = "", timeout: float = TIMEOUT
    ) -> None:
        """Make a change, and return when the leader uses the new membership."""
        replica = self._driver.replica
        deadline = monotonic() + timeout
        moved = False
        while True:
            try:
                if replica.leads:
                    await self._change_here(kind, member, address)
                    return
                if replica.leader:
                    await self._change_there(replica.leader, Change(0, kind, member, address), deadline)
                    return
                if not moved:
                    raise no_leader()
            except _MovedError:
                moved = True
            if monotonic() >= deadline:
                raise no_leader()
            await asyncio.sleep(POLL)

    async def change_as_leader(self, plan: Callable[[Membership], Membership]) -> None:
        """Make the change that `plan` returns for the newest membership. It must keep this member a voter."""
        async with self._turn:
            deadline = monotonic() + TIMEOUT
            node = self._driver.replica.node
            before = {peer.id: self._received(peer.id) for peer in node.status().peers}
            await self._caught_up(deadline)
            old = node.status().membership
            new = plan(old)
            if new == old:
                return
            if new.voters != old.voters:
                await self._check_majority(new, before)
            if node.status().membership != old:  # another member has led in between
                raise _MovedError
            await self._commit(new, deadline)
            if node.status().membership != new:
                raise _MovedError

    def publish(self, node_id: NodeId, client: str) -> None:
        """Publish `client` as this member's URL for clients, and keep it published until `close`."""
        self._run(self._keep_published(node_id, client))

    def received(self, sender: NodeId, frame: Change | ChangeReply) -> None:
        """Handle a change that another member requests, or the leader's answer to a change of this member."""
        if isinstance(frame, ChangeReply):
            waiting = self._waiting.get(frame.request_id)
            if waiting is not None and not waiting.done():
                waiting.set_result(frame.error)
            return
        self._run(self._for_another(sender, frame))

    def close(self) -> None:
        for task in self._tasks:
            task.cancel()

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # ---- another member is the leader

    async def _change_there(self, leader: NodeId, change: Change, deadline: float) -> None:
        self._requests += 1
        number = self._requests
        answered: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._waiting[number] = answered
        try:
            self._driver.send(leader, Change(number, change.kind, change.member, change.address))
            async with asyncio.timeout(max(deadline - monotonic(), 0)):
                if change.kind == "remove" and change.member == self._driver.replica.node.status().id:
                    await self._until_gone(leader, answered)
                refused = await answered
        except TimeoutError:
            raise timed_out() from None
        finally:
            del self._waiting[number]
        if refused == _MOVED:
            raise _MovedError
        if refused:
            raise CoordinationError(_CODES.get(refused, Code.FAILED_PRECONDITION), refused)

    async def _until_gone(self, leader: NodeId, answered: asyncio.Future[str]) -> None:
        """Wait until the leader has removed this member. The answer can be lost, because the links close."""
        known = {member.node_id: member for member in self._members()}
        status = self._driver.replica.node.status
        belonged = belongs(status())
        while not answered.done() and leader in known:
            await asyncio.wait([answered], timeout=ASK_AGAIN)
            gone = belonged and not belongs(status())
            with suppress(PeerError):
                answer = await self._ask(known[leader].address, self._me)
                gone = gone or proves_removal(answer, self._cluster_id, status())
            if gone and not answered.done():
                answered.set_result("")

    async def _for_another(self, sender: NodeId, frame: Change) -> None:
        error = ""
        try:
            if frame.kind == "publish" and frame.member != sender:
                error = "a member can publish only its own address"
            else:
                await self._change_here(frame.kind, frame.member, frame.address)
        except CoordinationError as refused:
            error = refused.message
        self._driver.send(sender, ChangeReply(frame.request_id, error))

    # ---- this member is the leader

    async def _change_here(self, kind: ChangeKind, member: NodeId, address: str) -> None:
        newcomer = await self._newcomer(address) if kind == "add" else None
        deadline = monotonic() + TIMEOUT
        async with self._turn:
            node = self._driver.replica.node
            before = {peer.id: self._received(peer.id) for peer in node.status().peers}
            # If a leader can answer a read, it has committed an entry of its term and applied all earlier entries.
            await self._caught_up(deadline)
            status = node.status()
            if kind == "transfer":
                if member != status.id and await self._hand_over(member, deadline) != member:
                    raise CoordinationError(Code.FAILED_PRECONDITION, "etcdserver: leader transfer took too long")
                return
            new = _changed(status.membership, kind, member, newcomer or address)
            if new == status.membership:
                return
            if new.voters != status.membership.voters:
                await self._check_majority(new, before)
            if kind == "remove" and member == status.id:
                if await self._another_leads(deadline):
                    raise _MovedError
                if len(new.voters) == 1:  # if the last voter missed the commit, it could never win an election
                    raise UNHEALTHY.error()
            await self._commit(new, deadline)
            if not _has_effect(node.status().membership, kind, newcomer.node_id if newcomer else member):
                raise _MovedError

    async def _commit(self, new: Membership, deadline: float) -> None:
        replica = self._driver.replica
        with _refusals():
            index = replica.node.propose_membership(new).index
        self._driver.poke()
        await self._until(lambda: replica.node.status().applied >= index and not replica.removal_unsaved, deadline)

    async def _check_majority(self, new: Membership, before: Mapping[NodeId, int]) -> None:
        """Raise UNHEALTHY if less than a majority of the new voters is alive.

        A voter is alive if it sends a frame and writes a new entry to its disk, within ALIVE_WITHIN seconds.
        `before` has the number of frames that each member had sent when the change began. If no majority is alive, the
        cluster can commit nothing, not even another membership change. The `active` flag of the engine is not enough: a
        dead member keeps this flag for an election timeout.
        """
        node = self._driver.replica.node
        with _refusals():
            trial = node.propose(encode(Command(0, 0, 0, EMPTY_WRITE))).index
        self._driver.poke()
        until = monotonic() + ALIVE_WITHIN
        while new.voters:
            status = node.status()
            if status.leader != status.id:
                raise _MovedError
            written = [peer.id for peer in status.peers if peer.written >= trial]
            living = {status.id, *(peer for peer in written if self._received(peer) > before.get(peer, 0))}
            if len(living.intersection(new.voters)) >= majority(len(new.voters)):
                return
            if monotonic() > until:
                raise UNHEALTHY.error()
            await asyncio.sleep(POLL)

    async def _another_leads(self, deadline: float) -> bool:
        """Try to transfer the leadership before this leader removes itself. Return whether another member leads now.

        The leadership goes to the active voter with the longest log, so the cluster need not wait for an election
        timeout. If no voter takes over, this member leads until its own removal is committed (thesis 4.2.2). The others
        then elect a leader after an election timeout.
        """
        status = self._driver.replica.node.status()
        voters = [peer for peer in status.peers if peer.voter and peer.active]
        if not voters:
            return False
        return await self._hand_over(max(voters, key=lambda peer: (peer.written, peer.match)).id, deadline) != status.id

    async def _hand_over(self, to: NodeId, deadline: float) -> NodeId:
        """Try to transfer the leadership to `to`, for at most an election timeout. Returns the leader afterwards."""
        node = self._driver.replica.node
        with _refusals():
            self._driver.transfer_leadership(to)
        while (status := node.status()).leader == status.id and status.transfer_to == to:
            await asyncio.sleep(POLL)
        await self._until(lambda: bool(node.status().leader), deadline)
        return node.status().leader

    async def _newcomer(self, address: str) -> Member:
        try:
            answer = await self._ask(address, self._me)
            return admitted(answer, answer.name, address, self._cluster_id)
        except PeerError as error:
            if error.ending.kind in (End.REFUSED, End.REFUSED_BY_PEER):
                raise CoordinationError(Code.FAILED_PRECONDITION, str(error)) from error
            raise CoordinationError(
                Code.FAILED_PRECONDITION, f"no member answers at {address} ({error}); start the new member first"
            ) from error
        except NotAdmittedError as error:
            raise CoordinationError(Code.FAILED_PRECONDITION, str(error)) from error

    async def _caught_up(self, deadline: float) -> None:
        await answer_of(self._driver, self._driver.replica.read, deadline)
        if not self._driver.replica.leads:
            raise _MovedError

    async def _until(self, done: Callable[[], bool], deadline: float) -> None:
        while not done():
            if monotonic() > deadline:
                raise timed_out()
            await asyncio.sleep(POLL)

    # ---- the published address of this member

    async def _keep_published(self, node_id: NodeId, client: str) -> None:
        while True:
            own = next((member for member in self._members() if member.node_id == node_id), None)
            if own is None or own.client == (url := advertised(client, own.address)):
                await self._until_membership_changes()
                continue
            with suppress(CoordinationError):
                await self.change("publish", member=node_id, address=url, timeout=PUBLISH_TIMEOUT)
            await asyncio.sleep(PUBLISH_AGAIN)

    async def _until_membership_changes(self) -> None:
        status = self._driver.replica.node.status
        known = status().membership
        while status().membership == known:
            await sleep_about(LOOK)

    def _members(self) -> tuple[PublishedMember, ...]:
        return decode_published(self._driver.replica.node.status().membership.context)


@contextmanager
def _refusals() -> Iterator[None]:
    """Raise the refusals of the engine as CoordinationError."""
    try:
        yield
    except NotLeaderError:
        raise _MovedError from None
    except RefusedError as refused:
        raise CoordinationError(Code.FAILED_PRECONDITION, f"etcdserver: {refused}") from refused


def _has_effect(membership: Membership, kind: ChangeKind, member: NodeId) -> bool:
    """Whether `membership` contains the change. A member checks its published address itself."""
    belongs_now = member in (*membership.voters, *membership.learners)
    return {"add": belongs_now, "remove": not belongs_now, "promote": member in membership.voters}.get(kind, True)


def _changed(old: Membership, kind: ChangeKind, member: NodeId, given: Member | str) -> Membership:
    """Return the membership after the change. `given` is the new member, or a URL to publish.

    Raises CoordinationError if the member does not exist, or if the name or address is in use already.
    """
    members: list[Member] = [*decode_published(old.context)]
    voters, learners = set(old.voters), set(old.learners)
    if isinstance(given, Member):
        taken = [one.name for one in members if one.name == given.name or one.address == given.address]
        if taken:
            repeated = any(one.uuid == given.uuid for one in members)
            advice = "it was added already" if repeated else "remove it first, or use others"
            raise CoordinationError(Code.FAILED_PRECONDITION, f"{taken[0]} has that name or address; {advice}")
        members.append(given)
        learners.add(given.node_id)
    elif member not in voters | learners:
        raise CoordinationError(Code.NOT_FOUND, _NOT_FOUND)
    elif kind == "publish":
        members = [*with_client(decode_published(old.context), member, given)]
    elif kind == "promote":
        if member in voters:
            raise CoordinationError(Code.FAILED_PRECONDITION, "etcdserver: can only promote a learner member")
        learners.discard(member)
        voters.add(member)
    else:
        members = [one for one in members if one.node_id != member]
        voters.discard(member)
        learners.discard(member)
    return Membership(tuple(sorted(voters)), tuple(sorted(learners)), encode_members(members))
