"""Programs that use the cluster. Each sends requests to random members, and records the answers."""

from typing import TYPE_CHECKING, Any

from balancer.cluster.store import locks
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.requests import (
    CompactionRequest,
    Compare,
    CompareTarget,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from balancer.cluster.store.responses import (
    DeleteRangeResponse,
    LeaseGrantResponse,
    PutResponse,
    RangeResponse,
    ResponseHeader,
    TxnResponse,
)
from tests.simulation.cluster.desk import REFUSED, ask
from tests.simulation.cluster.history import Operation
from tests.simulation.cluster.lock_laws import guarded_key
from tests.simulation.cluster.processes import Doing, Process, sleep

if TYPE_CHECKING:
    from tests.simulation.cluster.member import Member
    from tests.simulation.cluster.world import World

KEYS = (b"a", b"b", b"c", b"d")
LOCKS = (b"red", b"violet")
CROWD = b"crowd/"
"""The prefix of keys that are written and deleted together."""
PATIENCE = 1.0
"""Seconds that a client waits for an answer."""


def outcome_is_known(answer: object) -> bool:
    """Whether `answer` shows if the request was done. A timeout or a lost connection does not show this."""
    if isinstance(answer, CoordinationError):
        return answer.code not in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)
    return answer is not None


class Clients:
    """All clients of a history."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.operations: list[Operation] = []
        self.crowds: list[RangeResponse] = []  # the results of reading all keys with the prefix CROWD
        self.done: dict[str, int] = {"read": 0, "write": 0, "lock": 0}
        self._values = 0
        for number in range(world.dials.writers):
            Process(world, lambda process, number=number: self._writer(process, number))  # type: ignore[misc]
        for _ in range(world.dials.lockers):
            Process(world, self._locker)
        Process(world, self._crowd)

    def _ask(self, kind: str, argument: Any, seconds: float = PATIENCE) -> Doing:
        """Send a request to a random member."""
        return (yield ask(self._somebody(), kind, argument, seconds))

    def _somebody(self) -> Member:
        """Return a random member. After the faults, it must belong to the cluster, because removed members may not know
        that they were removed.
        """
        world = self.world
        known = [each for each in world.members.values() if each.state in ("up", "down") and not each.left]
        if world.healing:
            belong = (*world.membership.voters, *world.membership.learners)
            known = [each for each in known if each.id in belong] or known
        return world.rng.choice(known)

    # ---- keys

    def _writer(self, process: Process, number: int) -> Doing:
        """Put, delete, compare and swap, and read random keys, one operation after the other."""
        rng = self.world.rng
        seen: dict[bytes, bytes | None] = dict.fromkeys(KEYS)
        while True:
            yield sleep(rng.expovariate(1 / 0.12))
            dice = rng.random()
            key = rng.choice(KEYS)
            if dice < 0.45:
                operation = yield from self._get(number, key)
            elif dice < 0.97:
                kind = "put" if dice < 0.7 else "cas" if dice < 0.92 else "delete"
                operation = yield from self._write(number, kind, key, seen[key])
            else:
                revision = len(self.world.laws.truth) - rng.randrange(20)
                yield from self._ask("submit", CompactionRequest(max(revision, 1)))
                continue
            if operation.done and rng.random() < 0.4:  # every member must now return this write
                operation = yield from self._get(number, key)
            if operation.revision and (operation.kind in ("get", "cas") or operation.done):
                seen[key] = operation.value if operation.done else operation.found

    def _get(self, number: int, key: bytes) -> Doing:
        operation = Operation(number, "get", key, self.world.timeline.now)
        answer = yield from self._ask("read", RangeRequest(key))
        if isinstance(answer, RangeResponse):
            operation.returned = self.world.timeline.now
            operation.revision = answer.header.revision
            operation.found = answer.kvs[0].value if answer.kvs else None
            self.operations.append(operation)
            self.done["read"] += 1
        return operation

    def _write(self, number: int, kind: str, key: bytes, seen: bytes | None) -> Doing:
        operation = Operation(number, kind, key, self.world.timeline.now)
        if kind != "delete":
            self._values += 1
            operation.value = b"%d.%d" % (number, self._values)
        operation.wanted = seen if kind == "cas" else None
        self.operations.append(operation)  # the history may end between the write and its answer
        answer = yield from self._ask("submit", _request(operation))
        if answer is REFUSED or (isinstance(answer, CoordinationError) and outcome_is_known(answer)):
            self.operations.remove(operation)  # nothing was changed, and the answer does not show the state
        elif outcome_is_known(answer):
            _take_answer(operation, answer)
            operation.returned = self.world.timeline.now
            self.done["write"] += 1
            self.world.faults.acknowledged()
        return operation

    # ---- many keys at once

    def _crowd(self, process: Process) -> Doing:
        """Write many keys with a lease. Then delete them by their range, with their lease, or together with the keys of
        the writers.
        """
        rng = self.world.rng
        while True:
            yield sleep(rng.expovariate(1 / 0.3))
            lease = rng.getrandbits(40) + 1
            yield from self._ask("submit", LeaseGrantRequest(1, lease))
            for _ in range(rng.choice((1, 1, 2))):
                keys = rng.sample(range(30), rng.randrange(1, 12))
                puts = [PutRequest(b"%b%d" % (CROWD, key), b"crowd", rng.choice((0, lease, lease))) for key in keys]
                yield from self._ask("submit", TxnRequest((), tuple(RequestOp(request_put=put) for put in puts)))
            dice = rng.random()
            if dice < 0.3:
                yield from self._ask("submit", DeleteRangeRequest(CROWD, CROWD + b"\xff"))
            elif dice < 0.6:
                yield from self._ask("submit", LeaseRevokeRequest(lease))
            elif dice < 0.75:
                yield from self._delete_all()
            if rng.random() < 0.3:
                yield from self._ask("submit", CompactionRequest(len(self.world.laws.truth) + 1))
            past = rng.choice((0, 0, len(self.world.laws.truth) - rng.randrange(8)))
            answer = yield from self._ask("read", RangeRequest(CROWD, CROWD + b"\xff", revision=max(past, 0)))
            if isinstance(answer, RangeResponse):
                header = ResponseHeader(revision=past if past > 0 else answer.header.revision)
                self.crowds.append(RangeResponse(header, answer.kvs))

    def _delete_all(self) -> Doing:
        """Deletes all keys of the writers in one revision."""
        now = self.world.timeline.now
        deletions = [Operation(-1, "delete", key, now) for key in KEYS]
        self.operations += deletions
        answer = yield from self._ask("submit", DeleteRangeRequest(KEYS[0], KEYS[-1] + b"\0", prev_kv=True))
        if isinstance(answer, DeleteRangeResponse):
            gone = {kv.key for kv in answer.prev_kvs}
            for operation in deletions:
                operation.revision = answer.header.revision
                operation.done = operation.key in gone
                operation.returned = self.world.timeline.now
        elif outcome_is_known(answer):
            for operation in deletions:
                self.operations.remove(operation)

    # ---- locks

    def _locker(self, process: Process) -> Doing:
        """Get a lease, wait for a lock with it, write while holding the lock, and release it in one of several ways."""
        world, rng, laws = self.world, self.world.rng, self.world.lock_laws
        while True:
            yield sleep(rng.expovariate(1 / 0.2))
            lease, ttl = rng.getrandbits(40) + 1, rng.choice((1, 1, 2, 3))
            called = world.timeline.now
            answer = yield from self._ask("submit", LeaseGrantRequest(ttl, lease))
            if not isinstance(answer, LeaseGrantResponse):
                continue
            laws.renewed(lease, ttl, called)
            keeper = _Keeper(self, lease, ttl, careless=rng.random() < 0.15)
            name = rng.choice((*LOCKS, LOCKS[0], LOCKS[0]))
            yield from self._hold(name, lease, keeper)
            keeper.wanted = False
            if rng.random() < 0.7:
                yield from self._ask("submit", LeaseRevokeRequest(lease))

    def _hold(self, name: bytes, lease: int, keeper: _Keeper) -> Doing:
        rng, laws = self.world.rng, self.world.lock_laws
        member = self._somebody()
        answer = yield ask(member, "lock", (name, lease), 5.0)
        if not isinstance(answer, tuple):
            yield ask(member, "give_up", (name, lease), PATIENCE)
            return
        claim, state = answer
        if state is locks.ClaimState.LOST:
            return
        laws.held(name, lease, claim.revision)
        self.done["lock"] += 1
        for _ in range(rng.randrange(4)):
            yield sleep(rng.expovariate(1 / 0.2))
            if keeper.lost:
                return
            put = PutRequest(guarded_key(name), b"%d" % claim.revision)
            guard = locks.still_there(claim.key, claim.revision)
            yield from self._ask("submit", TxnRequest((guard,), (RequestOp(request_put=put),)))
        laws.released(name, lease)
        yield from self._ask("submit", locks.release(claim))


class _Keeper:
    """Renews a lease while `wanted` is true. A `careless` keeper never renews it."""

    def __init__(self, clients: Clients, lease: int, ttl: int, *, careless: bool) -> None:
        self.wanted = True
        self.lost = False
        self._clients = clients
        self._lease, self._ttl = lease, ttl
        if not careless:
            Process(clients.world, self._keep)

    def _keep(self, process: Process) -> Doing:
        world = self._clients.world
        while self.wanted and not self.lost:
            yield sleep(self._ttl / 3)
            called = world.timeline.now
            answer = yield from self._clients._ask("keep", self._lease, self._ttl / 3)
            if isinstance(answer, int):
                if answer:
                    world.lock_laws.renewed(self._lease, self._ttl, called)
                    world.counts["leases renewed"] += 1
                else:
                    self.lost = True


def _request(operation: Operation) -> PutRequest | DeleteRangeRequest | TxnRequest:
    key, value = operation.key, operation.value or b""
    if operation.kind == "put":
        return PutRequest(key, value)
    if operation.kind == "delete":
        return DeleteRangeRequest(key)
    if operation.wanted is None:
        compare = Compare(target=CompareTarget.CREATE, key=key, create_revision=0)
    else:
        compare = Compare(target=CompareTarget.VALUE, key=key, value=operation.wanted)
    put, look = RequestOp(request_put=PutRequest(key, value)), RequestOp(request_range=RangeRequest(key))
    return TxnRequest((compare,), (put,), (look,))


def _take_answer(operation: Operation, answer: object) -> None:
    assert isinstance(answer, PutResponse | DeleteRangeResponse | TxnResponse)
    operation.revision = answer.header.revision
    if isinstance(answer, TxnResponse):
        operation.done = answer.succeeded
        found = answer.responses[0].response_range
        if found is not None and found.kvs:
            operation.found = found.kvs[0].value
    else:
        operation.done = isinstance(answer, PutResponse) or bool(answer.deleted)
