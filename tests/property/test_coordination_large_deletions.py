"""Large deletions: answers do not depend on when a member does the postponed work, or on which deletions are large."""

from random import Random
from typing import Any
from unittest.mock import patch

import pytest

from balancer.cluster.store import key_space, large_deletions, state_machine, watches
from balancer.cluster.store.command import Command, Request, encode
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.requests import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
    WatchFilter,
)
from balancer.cluster.store.responses import KeyValue
from balancer.cluster.store.state_machine import StateMachine
from balancer.cluster.store.watches import WatchHub
from tests.support.running.rows import failing
from tests.support.running.tiers import scaled, seeds_in_ci
from tests.unit.cluster.store.machine import copy_of

KEYS = [b"a", b"a/1", b"a/2", b"a/3", b"b", b"c", b"c1"]
ENDS = (b"", b"\0", b"\0", b"b", b"c", b"d")
SEEDS, FULL_SEEDS = 25, scaled(300)
STEPS = 100


def put(rng: Random) -> PutRequest:
    return PutRequest(rng.choice(KEYS), rng.choice((b"", b"1", bytes(200))), rng.choice((0, 1, 1, 2)))


def operation(rng: Random, depth: int = 0) -> RequestOp:
    dice = rng.random()
    if dice < 0.4:
        return RequestOp(request_put=put(rng))
    if dice < 0.7:
        return RequestOp(request_delete_range=deletion(rng))
    if dice < 0.8 or depth:
        return RequestOp(request_range=RangeRequest(b"\0", b"\0", count_only=rng.random() < 0.5))
    return RequestOp(request_txn=TxnRequest(success=tuple(operation(rng, 1) for _ in range(rng.randrange(3)))))


def deletion(rng: Random) -> DeleteRangeRequest:
    return DeleteRangeRequest(rng.choice((b"\0", b"a", b"a/2", b"b")), rng.choice(ENDS), rng.random() < 0.3)


def change(rng: Random, revision: int) -> Request:
    """Return a random command for a store at this revision."""
    dice = rng.random()
    if dice < 0.5:
        return put(rng)
    if dice < 0.65:
        return deletion(rng)
    if dice < 0.8:
        return TxnRequest(success=tuple(operation(rng) for _ in range(rng.randrange(5))))
    if dice < 0.9:
        return CompactionRequest(revision - rng.choice((0, 0, 1, 1, 3)))
    lease = rng.choice((1, 2))
    return LeaseGrantRequest(5, lease) if dice < 0.96 else LeaseRevokeRequest(lease)


FILTERS = {1: (), 2: (WatchFilter.NOPUT,), 3: (WatchFilter.NODELETE,)}  # the filters of each watch, by its number


class Member:
    """A member that does postponed work at its own speed. Deletions of more than `large` keys are large."""

    def __init__(self, large: int, quota: int) -> None:
        self.large = large
        self.use(StateMachine(quota=quota))
        self.hub = WatchHub(self.state.space)
        self.stream = self.hub.open()
        self.events: dict[int, list[KeyValue]] = {number: [] for number in FILTERS}
        self.canceled: set[int] = set()  # watches whose next changes were compacted
        for number, filters in FILTERS.items():
            self.stream.create(WatchCreateRequest(b"a", b"c", 2, filters=filters, prev_kv=True, watch_id=number))

    def use(self, state: StateMachine) -> None:
        self.state = state
        state.space.large = state.leases.large = self.large

    def apply(self, index: int, request: Any) -> Any:
        applied = self.state.apply(index, 1, encode(Command(0, 0, 0, request)))
        self.hub.publish(applied.changes)
        result = applied.result
        answer = (result.code, result.message) if isinstance(result, CoordinationError) else result
        return answer, applied.revision, tuple(applied.changes)

    def restart(self) -> None:
        """Replace the state by a copy from a snapshot, as after a restart."""
        self.use(copy_of(self.state))
        self.hub.restored(self.state.space)

    def take(self, times: int) -> None:
        for _ in range(times):
            if (response := self.stream.take()) is not None:
                self.events[response.watch_id] += [event.kv for event in response.events]
                if response.canceled:
                    self.canceled.add(response.watch_id)
                elif response.events:
                    assert response.events[-1].kv.mod_revision <= response.header.revision

    def check_events(self, history: list[KeyValue]) -> None:
        """Check that each watch got all changes in order, or all changes until it was canceled."""
        for number, events in self.events.items():
            kinds = {1: (True, False), 2: (False,), 3: (True,)}[number]
            wanted = [kv for kv in history if b"a" <= kv.key < b"c" and (kv.version > 0) in kinds]
            assert events == (wanted[: len(events)] if number in self.canceled else wanted)

    def seen(self) -> Any:
        """Return everything that can be read without doing postponed work."""
        state, space = self.state, self.state.space
        first = max(space.compacted, 1)
        return (
            [state.range(RangeRequest(b"\0", b"\0", revision=each)) for each in range(first, state.revision + 1)],
            [[space.get_at(key, each) for each in range(first, state.revision + 1)] for key in KEYS],
            [space.count(b"a", b"b"), space.breadth(b"a", b"b", past=True), space.breadth(b"a", b"c", past=False)],
            [[list(part) for part in space.changes_of(key, max(first, 2), state.revision, 99)[0]] for key in KEYS],
            [state.leases.keys(lease) for lease in (1, 2)],
        )


def check(seed: int) -> None:
    """Let all members apply the same random commands, and compare them."""
    rng = Random(seed)
    sweep = rng.choice(((0, 0), (1, 1), (3, 2), (4000, 16), (4000, 16)))
    quota = rng.choice((2_000, 3_000, 1_000_000))
    with (
        patch.multiple(state_machine, SWEEP_AT_COMPACTION=sweep[0], SWEEP_PER_ENTRY=sweep[1]),
        patch.object(key_space, "STEP", 1),
        patch.object(watches, "PART_MAX", rng.choice((1, 2, 300))),
        patch.multiple(large_deletions, LARGE=1, LARGE_AFTER_MANY=rng.choice((0, 2, 32))),
    ):
        members = [Member(large, quota) for large in (1_000, 1, 0, 2)]  # the first member postpones no work
        first = members[0].state
        history: list[KeyValue] = []
        for index in range(1, STEPS):
            request = LeaseGrantRequest(5, index) if index < 3 else change(rng, first.revision)
            answers = [member.apply(index, request) for member in members]
            assert answers == answers[:1] * len(members)
            history += answers[0][2]
            one = rng.choice(members[1:])
            match rng.randrange(12):
                case 0:
                    assert one.seen() == members[0].seen()
                case 1:
                    assert (one.state.hash(), one.state.size) == (first.hash(), first.size)
                case 2:
                    one.restart()
                case 3 | 4:
                    one.take(3)
                case 5 | 6 | 7:
                    for _ in range(rng.choice((1, 2, 5, 100))):
                        one.state.space.work.proceed()
        for member in members:
            assert member.seen() == members[0].seen()
            member.take(2_000)
            assert not member.stream.ready
            member.check_events(history)
            assert (member.state.hash(), member.state.size) == (first.hash(), first.size)
            assert not member.state.space._unfinished


@seeds_in_ci(SEEDS, default=SEEDS // 4)
def test_members_with_different_speeds_reach_the_same_state(seeds: range) -> None:
    assert failing(check, seeds) == []


@pytest.mark.full(small="test_members_with_different_speeds_reach_the_same_state")
@pytest.mark.timeout(0)
def test_members_with_different_speeds_agree_in_hundreds_of_histories() -> None:
    for seed in range(SEEDS, FULL_SEEDS):
        check(seed)
