"""An idle member sleeps, and yet does everything in the same tick as a member that never sleeps."""

import asyncio
from collections import Counter
from functools import partial
from random import Random

import pytest

from balancer.cluster.engine.log_entry import NodeId
from balancer.cluster.member import ticker
from balancer.cluster.member.adaptive_tick import AdaptiveTick
from balancer.cluster.member.replica import Replica
from balancer.cluster.member.ticker import Ticker
from balancer.cluster.store.requests import LeaseGrantRequest, PutRequest
from tests.support.running.virtual_loop import loop_time, run_virtually
from tests.unit.cluster.member.trio import Trio

pytestmark = pytest.mark.both_engines

TICK = 1 / 128  # sums of it are exact


class TickingTrio(Trio):
    """Three members with the default numbers of ticks. No two of them tick at the same time. Member 1 leads."""

    election_ticks = 30
    heartbeat_ticks = 5

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__()
        self.paused = 0.0  # the time that has passed without a turn of the event loop
        self.wakeups: Counter[NodeId] = Counter()
        self.history: list[tuple[float, str]] = []
        self._tickers: list[Ticker] = []
        monkeypatch.setattr(ticker, "monotonic", self._clock)

    async def start(self) -> None:
        self.elect(1)
        for id, member in self.members.items():
            pace = AdaptiveTick(TICK, TICK * self.election_ticks)
            self._tickers.append(Ticker(member.replica, pace, partial(self._tick, id)))
            await asyncio.sleep(TICK / 4)
        await self.wait(10)

    async def wait(self, ticks: int) -> None:
        await asyncio.sleep(ticks * TICK)
        self._catch_up()

    def record(self, event: object) -> None:
        self.history.append((self.now, repr(event)))

    def settle(self) -> None:
        for member in self.members.values():
            member.work()
        for frame in self.in_flight:
            self.record(frame)
        super().settle()
        for each in self._tickers:
            each.reschedule()

    def _clock(self) -> float:
        return loop_time() + self.paused

    def _catch_up(self) -> None:
        self.now = self._clock()
        for each in self._tickers:
            each.catch_up(self.now)

    def _tick(self, id: NodeId, now: float) -> None:
        self.wakeups[id] += 1
        self._catch_up()
        self[id].replica.tick(now)
        self.settle()


def test_an_idle_leader_wakes_only_for_heartbeats_and_its_followers_need_no_timer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario() -> None:
        trio = TickingTrio(monkeypatch)
        await trio.start()
        trio.wakeups.clear()
        await trio.wait(100)
        assert trio.wakeups == {1: 20}

    run_virtually(scenario())


def test_a_pause_of_sleeping_members_causes_no_election(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        trio = TickingTrio(monkeypatch)
        await trio.start()
        leaders = [[*member.leaders] for member in trio.members.values()]
        trio.paused = 60.0
        trio.cut = {1}  # the followers continue first
        await trio.wait(10)
        trio.cut = set()
        await trio.wait(100)
        assert [member.leaders for member in trio.members.values()] == leaders

    run_virtually(scenario())


def disturb(trio: TickingTrio, rng: Random) -> None:
    replica = trio[rng.randint(1, 3)].replica
    deadline = trio.now + rng.random()
    lease = rng.randint(1, 2)
    match rng.choice(("put", "read", "grant", "renew", "transfer", "cut", "heal")):
        case "put":
            replica.submit(PutRequest(b"key"), trio.now, deadline, trio.record)
        case "read":
            replica.read(trio.now, deadline, trio.record)
        case "grant":
            replica.submit(LeaseGrantRequest(TTL=1, ID=lease), trio.now, deadline, trio.record)
        case "renew":
            replica.keep_alive(lease, trio.now, deadline, trio.record)
        case "transfer" if replica.leads:
            replica.node.transfer_leadership(rng.randint(1, 3))
        case "cut":
            trio.cut = {rng.randint(1, 3)}
        case "heal":
            trio.cut = set()
    trio.settle()


@pytest.mark.parametrize("seed", range(3))
def test_sleep_changes_the_time_of_no_message_and_no_answer(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> TickingTrio:
        rng = Random(seed)
        trio = TickingTrio(monkeypatch)
        await trio.start()
        for _ in range(60):
            disturb(trio, rng)
            await trio.wait(rng.randrange(25))
        return trio

    sleeping = run_virtually(scenario())
    monkeypatch.setattr(Replica, "quiet_ticks", lambda *_: 0)
    awake = run_virtually(scenario())
    assert sleeping.history == awake.history
    assert sleeping.wakeups.total() < awake.wakeups.total()
