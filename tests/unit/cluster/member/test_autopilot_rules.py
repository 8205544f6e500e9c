"""The pure rules of an automatic membership: examples, and seeded histories of machines that start, die and are wiped.

In a history, the log is one variable that a majority of living voters may change. All answers can be old.
"""

from collections import Counter
from dataclasses import dataclass, field
from random import Random

import msgspec
import pytest

from balancer.cluster.engine.log_entry import Membership
from balancer.cluster.engine.membership import malformed
from balancer.cluster.member.auto_bootstrap_rules import Newcomer, Renew, cluster_to_join, decide_automatically
from balancer.cluster.member.autopilot_rules import (
    MEMBERS_MAX,
    Step,
    admission,
    eviction,
    next_step,
    obstacle,
    occupant,
    relocation,
    should_wait,
)
from balancer.cluster.member.bootstrap_rules import (
    Agree,
    Begin,
    Origin,
    Refuse,
    Wait,
    admitted,
    decode_members,
    encode_members,
)
from balancer.cluster.member.member_addresses import decode_published
from balancer.cluster.peers.frames import Answer, Member, Place
from tests.support.running.tiers import scaled

FEW, MANY = 100, scaled(10_000)
SEEDS = ("a:1", "b:1", "c:1")
TEN_MINUTES = 600.0


def member(number: int, at: int = 0) -> Member:
    return Member(number, f"n{at or number}", f"n{at or number}:1", bytes([number]) * 16)


def cluster(voters: int, learners: int = 0) -> Membership:
    ids = tuple(range(1, voters + learners + 1))
    return Membership(ids[:voters], ids[voters:], encode_members([member(each) for each in ids]))


def settled(membership: Membership, silent: dict[int, float]) -> Membership:
    while step := next_step(membership, silent, set(membership.learners) - set(silent)):
        membership = step.membership
    return membership


@pytest.mark.parametrize(
    ("voters", "learners", "wanted"), [(1, 1, 1), (1, 2, 3), (2, 1, 3), (3, 1, 3), (3, 2, 5), (4, 0, 4), (3, 17, 5)]
)
def test_the_voters_grow_to_an_odd_number_of_at_most_five(voters: int, learners: int, wanted: int) -> None:
    assert len(settled(cluster(voters, learners), {}).voters) == wanted


def test_a_voter_yields_after_twenty_seconds_and_only_to_a_learner_that_has_caught_up() -> None:
    assert settled(cluster(3, 1), {2: 19.0}).voters == (1, 2, 3)
    assert settled(cluster(3, 1), {2: 20.0}).voters == (1, 3, 4)
    assert settled(cluster(3, 1), {2: 9e9, 4: 1.0}).voters == (1, 2, 3)


def passed(old: Membership, stopping: set[int], behind: dict[int, float] | None = None, leader: int = 1) -> Membership:
    behind = behind or {}
    while step := next_step(old, behind, [each for each in old.learners if each not in behind], stopping, leader):
        old = step.membership
    return old


def test_a_member_that_returns_does_not_take_its_vote_back() -> None:
    assert settled(settled(cluster(3, 1), {2: 20.0}), {}).voters == (1, 3, 4)


def test_a_voter_that_stops_passes_its_vote_only_to_a_learner_that_stays() -> None:
    assert passed(cluster(3, 1), {2}).voters == (1, 3, 4)
    assert passed(cluster(3, 1), {2, 4}).voters == (1, 2, 3)
    assert passed(cluster(3), {2}).voters == (1, 2, 3)
    assert should_wait(cluster(3, 1), 2, present={1, 3, 4})
    assert not should_wait(cluster(3, 1), 2, present={1, 3})
    assert not should_wait(passed(cluster(3, 1), {2}), 2, present={1, 3, 4})


def test_while_a_voter_stops_the_only_successor_replaces_one_that_has_just_crashed() -> None:
    assert passed(cluster(3, 1), {2}, behind={3: 2.0}).voters == (1, 2, 4)


def test_the_only_voter_shares_its_seat_and_the_next_leader_keeps_it() -> None:
    shared = passed(cluster(1, 1), {1})
    assert shared.voters == (1, 2)
    assert should_wait(shared, 1, present={2})
    assert should_wait(shared, 2, present={1})
    assert passed(shared, set(), leader=2).voters == (2,)
    assert passed(shared, set(), leader=1).voters == (1,)  # it was killed, and has started again
    assert passed(cluster(2), set()).voters == (1, 2)


def test_a_disk_at_a_new_address_takes_the_place_of_its_silent_member() -> None:
    step = admission(cluster(3, 1), Member(9, "n2", "new:1", b"9" * 16), replaces=0, silent_former=2)
    assert step is not None
    assert (step.action, settled(step.membership, {}).voters) == ("moved", (1, 3, 9))
    assert [each.node_id for each in decode_members(step.membership.context)] == [1, 3, 4, 9]


def test_confirmed_moves_are_recorded_once_and_change_no_vote() -> None:
    swapped = {2: Place(1, "n3", "n3:1"), 3: Place(1, "n2", "n2:1")}
    step = relocation(cluster(3), swapped)
    assert step is not None
    assert step.membership.voters == (1, 2, 3)
    recorded = [(each.address, each.moves) for each in decode_published(step.membership.context)]
    assert recorded == [("n1:1", 0), ("n3:1", 1), ("n2:1", 1)]
    assert relocation(step.membership, swapped) is None


def test_a_replacement_gets_the_vote_although_another_learner_is_ready_first() -> None:
    step = admission(cluster(3, 1), member(9, at=2), replaces=2)
    assert step is not None
    assert settled(step.membership, {9: 5.0}).voters == (1, 3)
    assert settled(step.membership, {}).voters == (1, 3, 9)
    assert settled(step.membership, {9: TEN_MINUTES}).voters == (1, 3, 4)


def test_an_old_answer_evicts_no_newer_member() -> None:
    step = admission(cluster(3), member(9, at=2), replaces=2)
    assert step is not None
    assert admission(step.membership, member(8, at=2), replaces=2) is None


def test_a_taken_name_and_a_full_cluster_keep_a_member_out() -> None:
    full = decode_members(cluster(5, MEMBERS_MAX - 5).context)
    assert "has the name n2" in obstacle(full[:3], "n2", 0)
    assert "64 members" in obstacle(full, "new", 0)
    assert not obstacle(full, "n2", 2)


def test_only_an_unlisted_learner_without_a_seat_is_evicted() -> None:
    with_heir = admission(cluster(3, 2), member(9, at=2), replaces=2)
    assert with_heir is not None
    old, listed = with_heir.membership, ["n1:1", "n4:1"]
    dead = dict.fromkeys((3, 4, 9), 9e9)
    assert eviction(old, listed, dead | {5: TEN_MINUTES - 1}) is None
    step = eviction(old, listed, dead | {5: TEN_MINUTES})
    assert step is not None
    assert (step.name, step.membership.voters, step.membership.learners) == ("n5", (1, 3), (4, 9))
    assert settled(step.membership, {}).voters == (1, 3, 9)


def test_a_silent_member_to_whose_address_another_has_moved_leaves_once_it_has_no_seat() -> None:
    moved = relocation(cluster(3, 1), {2: Place(1, "n3", "n3:1")})
    assert moved is not None
    listed, silent = ["n3:1", "n4:1"], {3: 20.0}
    assert eviction(moved.membership, listed, silent) is None
    old = settled(moved.membership, silent)
    assert eviction(old, listed, {3: 9.0}) is None
    step = eviction(old, listed, silent)
    assert step is not None
    assert (step.membership.voters, step.membership.learners) == ((1, 2, 4), ())


def test_an_old_image_of_an_empty_directory_does_not_return_under_its_identity() -> None:
    known = Member(7, "a", "a:1", b"a" * 16)
    answers = {"b:1": Answer("b", b"b" * 16, 5, begun=True, members=(known,), seeds=SEEDS)}
    assert decide_automatically(Newcomer(Origin("a", known.uuid), "a:1", SEEDS), answers) == Renew()


@pytest.mark.parametrize(
    ("third", "words"),
    [
        (None, "waiting for c:1"),
        (Answer("c", b"c" * 16, seeds=SEEDS), "waiting for c:1 to agree"),
        (Answer("c", b"c" * 16, seeds=SEEDS[1:], founds=True), "other `members`"),
        (Answer("b", b"c" * 16, seeds=SEEDS, founds=True), "the same `name`"),
        (Answer("c", b"c" * 16, 5, begun=True), "manual membership"),
        (Answer("c", b"c" * 16, 5, begun=True, seeds=SEEDS), "has no majority"),
        (Answer("c", b"c" * 16, 5, begun=True, seeds=SEEDS, leader="d:1"), "must reach this member at a:1"),
    ],
)
def test_an_empty_member_says_what_it_waits_for(third: Answer | None, words: str) -> None:
    answers = {"b:1": Answer("b", b"b" * 16, seeds=SEEDS, founds=True)} | ({"c:1": third} if third else {})
    decision = decide_automatically(Newcomer(Origin("a", b"a" * 16), "a:1", SEEDS, is_renewed=True), answers)
    assert isinstance(decision, Wait)
    assert words in decision.words


# ---- histories


@dataclass
class Machine:
    address: str
    origin: Origin
    up: bool = True
    down_since: float = 0.0
    is_renewed: bool = False
    answers: dict[str, Answer] = field(default_factory=dict)


@dataclass
class Log:
    """`size` is the highest number of voters so far. `holders` are the members that have the newest write."""

    membership: Membership
    size: int
    holders: set[int]
    founders: set[bytes]


class History:
    def __init__(self, seed: int, counts: Counter[str]) -> None:
        self.rng = rng = Random(seed)
        self.counts = counts
        self.now = 0.0
        addresses = [f"n{number}:1" for number in range(rng.randint(1, 8))]
        self.seeds = tuple(addresses[: rng.choice((1, 2, 3, 3, 3, 4, 7))])
        self.machines = [Machine(address, self.empty(address)) for address in addresses]
        self.logs: dict[int, Log] = {}
        self.has_begun: set[int] = set()
        self.applications: list[tuple[Log, Member, int]] = []

    def empty(self, address: str) -> Origin:
        return Origin(address, self.rng.randbytes(16))

    def play(self) -> None:
        rng = self.rng
        deeds = [self.ask, self.lead, self.switch, self.wipe]
        weights = [10, 4, rng.choice((0, 1, 2)), rng.choice((0.1, 0.3, 1))]
        for number in range(250):
            self.now += rng.choice((1.0, 1.0, 60.0))
            deed = self.ask if number < 20 else rng.choices(deeds, weights)[0]
            deed(rng.choice(self.machines))
        self.heal()

    def switch(self, machine: Machine) -> None:
        machine.up = not machine.up
        machine.down_since = self.now
        machine.is_renewed = False
        machine.answers = {}

    def wipe(self, machine: Machine) -> None:
        machine.origin = self.empty(machine.address)
        machine.is_renewed = False
        machine.answers = {}

    def own(self, machine: Machine) -> Newcomer:
        return Newcomer(machine.origin, machine.address, self.seeds, is_renewed=machine.is_renewed)

    def answer(self, machine: Machine) -> Answer:
        origin = machine.origin
        members = decode_members(self.logs[origin.cluster_id].membership.context) if origin.begun else origin.members
        joins = bool(cluster_to_join(self.own(machine), machine.answers))
        identity = origin.name, origin.uuid, origin.cluster_id, origin.begun
        return Answer(*identity, members, join=joins, seeds=self.seeds, founds=not joins)

    def ask(self, machine: Machine, reach: float = 0.6) -> None:
        if not machine.up or machine.origin.begun:
            return
        for other in self.machines:
            if other is not machine and other.up and self.rng.random() < reach:
                machine.answers[other.address] = self.answer(other)
        match decide_automatically(self.own(machine), machine.answers):
            case Agree(origin):
                assert not machine.origin.cluster_id
                machine.origin = origin
            case Renew():
                machine.origin = self.empty(machine.address)
                machine.is_renewed = True
            case Begin() as begin:
                self.begin(machine, begin)
            case Wait() | Refuse():
                self.apply(machine)

    def begin(self, machine: Machine, begin: Begin) -> None:
        origin = begin.origin
        assert origin.node_id not in self.has_begun, "an identity has returned"
        self.has_begun.add(origin.node_id)
        if origin.cluster_id not in self.logs:
            founders = {each.uuid for each in origin.members}
            assert {each.address for each in origin.members} == set(self.seeds)
            assert not any(founders & log.founders for log in self.logs.values()), "a disk has founded twice"
            first = begin.membership()
            assert len(first.voters) == (0, 1, 1, 3, 3, 5, 5, 5)[len(self.seeds)]
            self.logs[origin.cluster_id] = Log(first, len(first.voters), set(first.voters), founders)
            self.counts["founded anew" if len(self.logs) > 1 else "founded"] += 1
        machine.origin = msgspec.structs.replace(origin, begun=True)

    def apply(self, machine: Machine) -> None:
        if cluster_id := cluster_to_join(self.own(machine), machine.answers):
            log = self.logs[cluster_id]
            newcomer = admitted(self.answer(machine), machine.origin.name, machine.address, cluster_id)
            self.applications.append((log, newcomer, occupant(decode_members(log.membership.context), machine.address)))

    def living(self, log: Log) -> set[int]:
        running = {each.origin.node_id for each in self.machines if each.up and each.origin.begun}
        return running & {*log.membership.voters, *log.membership.learners}

    def has_majority(self, log: Log) -> bool:
        return 2 * len(self.living(log).intersection(log.membership.voters)) > len(log.membership.voters)

    def lead(self, machine: Machine, lag: float = 0.3) -> None:
        log = self.logs.get(machine.origin.cluster_id)
        if log is None or not self.has_majority(log):
            return
        rng, old, living = self.rng, log.membership, self.living(log)
        assert log.holders & living & set(old.voters), "a confirmed write is lost"
        log.holders = {each for each in sorted(living) if each in old.voters or rng.random() >= lag}
        waiting = [each for each in self.applications if each[0] is log]
        if waiting and rng.random() < 0.6:
            application = rng.choice(waiting)
            self.applications.remove(application)
            step = admission(old, *application[1:])
        else:
            down = {each.origin.node_id: self.now - each.down_since for each in self.machines if not each.up}
            step = next_step(old, down, log.holders) or eviction(old, self.seeds, down)
        if step is not None:
            self.check(log, step)
            log.membership = step.membership
            log.size = max(log.size, len(step.membership.voters))
            self.counts[step.action] += 1

    def check(self, log: Log, step: Step) -> None:
        old, new = log.membership, step.membership
        members = decode_members(new.context)
        assert not malformed(new)
        assert len({*old.voters} ^ {*new.voters}) <= 1
        assert len(new.voters) <= 5
        assert log.holders.issuperset({*new.voters} - {*old.voters}), "a voter has not caught up"
        assert {each.node_id for each in members} == {*new.voters, *new.learners}
        assert len({each.address for each in members}) == len({each.name for each in members}) == len(members)
        for machine in self.machines:
            node_id = machine.origin.node_id
            if machine.origin.begun and node_id in (*old.voters, *old.learners):
                is_evicted = node_id not in (*new.voters, *new.learners)
                if is_evicted or (node_id in old.voters and node_id not in new.voters):
                    assert not machine.up
                    assert self.now - machine.down_since >= (TEN_MINUTES if is_evicted else 20.0)
                if is_evicted:
                    assert node_id in old.learners, "a voter with data was removed"
                    assert machine.address not in self.seeds, "a listed member with data was removed"
                    self.wipe(machine)  # as its next start does

    def heal(self) -> None:
        """All machines run. A cluster that has a majority must take them all, and have all its voters again."""
        for machine in self.machines:
            machine.up = True
        if len(self.logs) != 1:
            return
        (log,) = self.logs.values()
        for _ in range(30):
            for machine in self.machines:
                self.ask(machine, reach=1.0)
                self.lead(machine, lag=0.0)
                self.applications = self.applications[-1:]
        if len(self.logs) == 1 and self.has_majority(log):
            assert len(self.living(log)) == len(self.machines)
            assert log.size <= len(log.membership.voters) == (0, 1, 1, 3, 3, 5, 5, 5, 5)[len(self.machines)]
            self.counts["healed"] += 1
        else:
            self.counts["waits"] += 1


def check_histories(count: int) -> None:
    counts: Counter[str] = Counter()
    for seed in range(count):
        try:
            History(seed, counts).play()
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise
    print(dict(sorted(counts.items())))
    steps = ("added", "replaced", "chosen", "promoted", "demoted", "evicted")
    events = ("founded", "founded anew", *steps, "healed", "waits")
    assert not [event for event in events if not counts[event]]


def test_the_rules_hold_in_a_few_histories() -> None:
    check_histories(FEW)


@pytest.mark.full(small="test_the_rules_hold_in_a_few_histories")
@pytest.mark.timeout(0)
def test_the_rules_hold_in_thousands_of_histories() -> None:
    check_histories(MANY)
