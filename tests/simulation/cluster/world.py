"""One simulated history of a cluster. The seed decides everything, so this command repeats a history:

python -m tests.simulation.cluster --seed N --engine raft|paxos
"""

import itertools
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from hashlib import blake2b
from random import Random
from typing import Any
from unittest.mock import patch

from balancer.cluster.engine.interface import EngineName
from balancer.cluster.engine.log_entry import Membership, NodeId
from balancer.cluster.store import key_space, lessor
from tests.simulation.cluster.calm import heal
from tests.simulation.cluster.clients import CROWD, KEYS, LOCKS, Clients
from tests.simulation.cluster.dials import drawn
from tests.simulation.cluster.duels import Duels
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.history import Truth, check_replay
from tests.simulation.cluster.laws import BrokenLawError, Laws
from tests.simulation.cluster.linearizable import UndecidedError, check_key
from tests.simulation.cluster.lock_laws import LockLaws, check_fencing
from tests.simulation.cluster.member import Member
from tests.simulation.cluster.network import Network
from tests.simulation.cluster.operator import Operator
from tests.simulation.cluster.paxos_laws import PaxosLaws
from tests.simulation.cluster.raft_laws import RaftLaws
from tests.simulation.cluster.timeline import Timeline

type Tell = Callable[[str], None]
LAWS: dict[EngineName, Callable[..., Laws]] = {"raft": RaftLaws, "paxos": PaxosLaws}


class World:
    """The cluster, its clients, its faults and its laws. `tell` gets a description of every step."""

    def __init__(self, seed: int, tell: Tell | None = None, engine: EngineName = "raft") -> None:
        self.engine = engine
        self.seed = seed
        self.rng = Random(seed)
        self.dials = drawn(self.rng)
        self.timeline = Timeline()
        self.counts: Counter[str] = Counter()
        self.numbers = itertools.count(1)
        self.healing = False
        self._tell = tell
        self._trace = blake2b(digest_size=16)
        self.laws = LAWS[engine](lambda: self.timeline.now, self.counts)
        self.lock_laws = LockLaws(self.laws)
        self.network = Network(self)
        self.membership = Membership(tuple(range(1, self.dials.size + 1)))
        self.membership_before = self.membership
        self.membership_index = 0
        self.members: dict[NodeId, Member] = {}
        for id in self.membership.voters:
            self.add(id, self.membership)

    def add(self, id: NodeId, membership: Membership) -> Member:
        """Add a member, but do not start it yet."""
        member = self.members[id] = Member(self, id, membership)
        return member

    # ---- what happens

    def run(self) -> Counter[str]:
        """Play the whole history, and check it. Return how often each kind of event happened."""
        if self._tell:
            self._tell(repr(self.dials))
        for member in list(self.members.values()):
            member.start()
        self.clients = Clients(self)
        self.faults = Faults(self)
        Operator(self)
        if self.engine == "paxos":
            Duels(self)
        self.timeline.run(self.dials.span)
        heal(self)
        self._judge()
        return self.counts

    def step(self, what: str, id: NodeId, args: tuple[Any, ...]) -> None:
        """Record a step of a member just before it happens."""
        self.counts["steps"] += 1
        self._trace.update(b"%a %d %a" % (what, id, self.timeline.now))
        if self._tell:
            told = " ".join(str(arg) for arg in args if not callable(arg) and not isinstance(arg, Member))
            self._tell(f"{self.timeline.now:9.4f}  {id}  {what} {told}")

    def tell(self, what: str, id: NodeId) -> None:
        """Report what has happened to a member."""
        if self._tell:
            self._tell(f"{self.timeline.now:9.4f}  {id}  -- {what}")

    def restart_later(self, member: Member) -> None:
        """Let the member restart after a while."""
        self.timeline.after(0.1 if self.healing else self.rng.choice((0.05, 0.3, 1.0)), member.restart)

    def may_lose_disk(self, member: Member) -> bool:
        """Whether the cluster can do without this member for ever: a majority remains, and has the newest membership on
        disk.

        As in etcd, a member uses a membership when it has applied it. Suppose that only the leader has applied a
        removal, and that the leader is then lost. The others still use the larger membership, in which the removed
        member is missing, too.
        """
        voters = self.membership.voters
        if self.healing or not self.dials.weights["wipe"] or member.id not in voters or len(voters) < 3:
            return False
        if any(self.members[id].state == "lost" or self.members[id].noisy for id in voters):
            return False
        others = [self.members[id] for id in voters if id != member.id]
        return sum(each.durable.commit >= self.membership_index for each in others) > len(voters) // 2

    def saw_membership(self, index: int, membership: Membership) -> None:
        """Called when a member uses `membership` from the entry `index` on."""
        if index > self.membership_index:
            self.membership_index = index
            if membership != self.membership:
                self.membership_before, self.membership = self.membership, membership
                self.counts["membership changes"] += 1

    # ---- the judgement

    def _judge(self) -> None:
        truth = Truth(self.laws.truth)
        operations = self.clients.operations
        self.counts["reads checked"] += check_replay(operations, truth)
        self.counts["acknowledged writes"] += self.clients.done["write"]
        self.counts["locks held"] += self.clients.done["lock"]
        self.counts["writes under a lock"] += check_fencing(truth, LOCKS)
        self.counts["histories"] += 1
        for answer in self.clients.crowds:
            if list(answer.kvs) != truth.range(CROWD, answer.header.revision):
                raise BrokenLawError(f"revision {answer.header.revision} had other keys than {answer.kvs}")
        self.counts["ranges checked"] += len(self.clients.crowds)
        for key in KEYS:
            # Leave out writes whose value never appeared. They had no effect, and would only make the search longer.
            seen = [each for each in operations if each.key == key and (each.revision or each.value is None)]
            try:
                if not check_key(seen):
                    raise BrokenLawError(f"the history of key {key!r} is not linearizable")
                self.counts["keys found linearizable"] += 1
            except UndecidedError:
                self.counts["keys undecided"] += 1
        hashes = {each.status.applied: each.replica.machine.hash() for each in self.members.values() if each.replica}
        self._trace.update(repr((sorted(hashes.items()), len(operations), sorted(self.counts.items()))).encode())

    @property
    def trace(self) -> str:
        """A hash of all steps."""
        return self._trace.hexdigest()


class HistoryFailedError(Exception):
    """A law was broken, or a member raised an unexpected exception. The text has the command for a replay."""


def play(seed: int, tell: Tell | None = None, *, span: float | None = None, engine: EngineName = "raft") -> World:
    """Play one history. With `span`, its faults last this many seconds instead of 12. Raises HistoryFailedError."""
    world = World(seed, tell, engine)
    if span is not None:
        world.dials = replace(world.dials, span=span)
    try:
        with patch.object(key_space, "STEP", 2), patch.object(lessor, "STEP", 2):  # interrupt work very often
            world.run()
    except Exception as error:
        replay = f"replay: python -m tests.simulation.cluster --seed {seed}" + (f" --span {span:g}" if span else "")
        replay += "" if engine == "raft" else f" --engine {engine}"
        raise HistoryFailedError(f"{type(error).__name__}: {error}; {replay}") from error
    return world
