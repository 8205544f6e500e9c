"""Several callers with the same claim: the lock stays if one caller got it, and is released if none got it."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from balancer.cluster.api.lock_waits import LockWaits
from balancer.cluster.store.locks import Claim, ClaimState, acquire, claimed
from balancer.cluster.store.requests import TxnRequest
from balancer.cluster.store.waiters import Verdict
from tests.support.running.polling import turns
from tests.unit.cluster.store.machine import Machine

DEADLINE = 10.0


class Queue:
    """The lock `n`, which lease 1 holds and lease 2 waits for. The test decides when rounds between members end."""

    def __init__(self) -> None:
        self.machine = Machine()
        for lease in (1, 2):
            self.machine.grant(lease)
        self.claims: list[Claim] = []
        for lease in (1, 2):
            claim, held = claimed(b"n", lease, self.machine.do(acquire(b"n", lease)))
            assert held is (lease == 1)
            self.claims.append(claim)
        self.rounds: list[asyncio.Future[None]] = []
        self.released: list[TxnRequest] = []
        self.turns = LockWaits(lambda: self.machine.state.space, self.round, self.release)

    async def round(self) -> None:
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.rounds.append(future)
        await future

    async def release(self, request: TxnRequest) -> object:
        self.released.append(request)
        return None

    def revoke(self, lease: int) -> None:
        """Revoke a lease, which deletes its key, and decide about the waiting claims."""
        self.machine.revoke(lease)
        state = self.machine.state
        (changes,) = state.space.log.between(state.revision, state.revision + 1)
        self.turns.changed(changes)

    def asks(self) -> asyncio.Task[Verdict]:
        return asyncio.create_task(self.turns.of(self.claims[1], held=False))


def run(scenario: Callable[[Queue], Awaitable[None]]) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(DEADLINE):
            await scenario(Queue())

    asyncio.run(bounded())


async def gone(task: asyncio.Task[Verdict]) -> None:
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    await turns()


def test_a_waiter_gets_the_lock_only_after_a_confirmed_read_round() -> None:
    async def scenario(queue: Queue) -> None:
        asking = queue.asks()
        await turns()
        assert not queue.rounds
        queue.revoke(1)
        await turns()
        assert (len(queue.rounds), asking.done()) == (1, False)
        queue.rounds[0].set_result(None)
        assert (await asking).state is ClaimState.HELD
        assert not queue.released

    run(scenario)


def test_a_claim_lost_during_the_read_round_is_not_reported_as_held() -> None:
    async def scenario(queue: Queue) -> None:
        asking = queue.asks()
        await turns()
        queue.revoke(1)
        await turns()
        queue.revoke(2)
        queue.rounds[0].set_result(None)
        assert (await asking).state is ClaimState.LOST

    run(scenario)


def test_a_lost_claim_is_reported_without_a_read_round() -> None:
    async def scenario(queue: Queue) -> None:
        asking = queue.asks()
        await turns()
        queue.revoke(2)
        assert (await asking).state is ClaimState.LOST
        assert (await queue.asks()).state is ClaimState.LOST
        assert not queue.rounds

    run(scenario)


def test_a_caller_that_finds_the_lock_free_also_waits_for_a_read_round() -> None:
    async def scenario(queue: Queue) -> None:
        queue.revoke(1)
        asking = queue.asks()
        await turns()
        assert (len(queue.rounds), asking.done()) == (1, False)
        queue.rounds[0].set_result(None)
        assert (await asking).state is ClaimState.HELD

    run(scenario)


def test_checking_a_lock_that_was_granted_at_once_needs_no_read_round() -> None:
    async def scenario(queue: Queue) -> None:
        assert (await queue.turns.of(queue.claims[0], held=True)).state is ClaimState.HELD
        queue.revoke(1)
        assert (await queue.turns.of(queue.claims[0], held=True)).state is ClaimState.LOST
        assert not queue.rounds

    run(scenario)


def test_a_caller_that_got_the_lock_keeps_it_when_the_other_caller_leaves() -> None:
    async def scenario(queue: Queue) -> None:
        told, leaving = queue.asks(), queue.asks()
        await turns()
        queue.revoke(1)
        await turns()
        queue.rounds[0].set_result(None)
        assert (await told).state is ClaimState.HELD
        await gone(leaving)
        assert not queue.released

    run(scenario)


def test_a_caller_keeps_its_position_in_the_queue_when_the_other_caller_leaves() -> None:
    async def scenario(queue: Queue) -> None:
        staying, leaving = queue.asks(), queue.asks()
        await turns()
        await gone(leaving)
        queue.revoke(1)
        await turns()
        queue.rounds[0].set_result(None)
        assert (await staying).state is ClaimState.HELD
        assert not queue.released

    run(scenario)


def test_a_later_call_keeps_the_lock_when_the_earlier_call_ends() -> None:
    """After a lost connection, the client may ask again before the server notices the end of the first call."""

    async def scenario(queue: Queue) -> None:
        first = queue.asks()
        await turns()
        queue.revoke(1)
        await turns()
        assert (await queue.turns.of(queue.claims[1], held=True)).state is ClaimState.HELD
        await gone(first)
        assert not queue.released

    run(scenario)


@pytest.mark.parametrize("when", ["while it waits", "while the round goes on"])
def test_a_lock_that_no_caller_received_is_released_when_all_callers_have_left(when: str) -> None:
    async def scenario(queue: Queue) -> None:
        callers = [queue.asks(), queue.asks()]
        await turns()
        if when == "while the round goes on":
            queue.revoke(1)
            await turns()
        for left, caller in enumerate(callers):
            assert len(queue.released) == 0, left
            await gone(caller)
        (release,) = queue.released
        queue.machine.do(release)
        assert queue.machine.get(queue.claims[1].key) is None
        assert queue.turns._callers == {}

    run(scenario)
