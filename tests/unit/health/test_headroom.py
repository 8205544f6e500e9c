"""Which loads count as an overload of the backends, and which only look like one."""

import pytest

from balancer.health.headroom import HOLD, Headroom, Sample

STEP = 0.1  # seconds between two samples


class Load:
    """Backends that have answered 100 requests per second in `usual` seconds each."""

    def __init__(self, usual: float = 0.02, seconds: float = 10.0) -> None:
        self.headroom = Headroom()
        self.now = 0.0
        assert not any(self.run(seconds, delay=usual))

    def run(
        self, seconds: float, *, rate: float = 100.0, delay: float = 0.02, waiting: float = 0.0, lost: float = 0.0
    ) -> list[bool]:
        """Return for each sample whether it is an overload. `waiting` is added to the requests that `delay` causes."""
        found = []
        for _ in range(round(seconds / STEP)):
            self.now += STEP
            latest = [delay] if rate else []
            sample = Sample(rate * STEP, rate * STEP * delay, lost * STEP, rate * delay + waiting, latest)
            self.headroom.add(sample, self.now)
            found.append(self.headroom.is_overloaded(self.now))
        return found

    def grow(self, seconds: float) -> list[bool]:
        """50 % more requests arrive than the backends can serve."""
        return [self.run(STEP, delay=0.02 + step * STEP / 2)[0] for step in range(round(seconds / STEP))]

    def one_response(self, seconds: float) -> None:
        self.headroom.add(Sample(1, seconds, 0, 0), self.now)


@pytest.mark.parametrize("usual", [0.002, 0.02, 0.2])
def test_a_growing_queue_is_an_overload_before_clients_give_up(usual: float) -> None:
    load = Load(usual)
    delays = [usual + step * 0.03 for step in range(100)]  # 30 % too many requests
    assert 0.25 < next(delay for delay in delays if any(load.run(STEP, delay=delay))) < 1.0 + 2 * usual


def test_an_overload_ends_soon_after_the_queues_are_empty() -> None:
    load = Load()
    assert load.grow(3.0)[-1]
    assert sum(load.run(5.0)) * STEP == pytest.approx(HOLD, abs=0.2)


def test_an_overload_lasts_while_all_clients_give_up_before_their_response() -> None:
    load = Load()
    load.grow(4.0)
    assert all(load.run(60.0, rate=0.0, waiting=300, lost=100.0))
    assert not load.run(2 * HOLD, rate=0.0)[-1]


def test_a_burst_of_new_requests_is_no_overload() -> None:
    assert not any(Load().run(0.3, waiting=500))


def test_one_long_response_is_no_overload() -> None:
    load = Load()
    load.one_response(60.0)
    assert not any(load.run(5.0, waiting=5))


def test_long_polls_that_pile_up_beside_fast_requests_are_no_overload() -> None:
    load = Load()
    assert not any(any(load.run(1.0, waiting=20 * second)) for second in range(30))


def test_long_polls_that_return_beside_fast_requests_are_no_overload() -> None:
    """A tenth of the responses take 30 s."""
    load = Load()
    for step in range(300):
        load.now += STEP
        load.headroom.add(Sample(10, 30.2, 0, 300, [30.0 if step % 10 == 0 else 0.02] + [0.02] * 2), load.now)
        assert not load.headroom.is_overloaded(load.now)


def test_an_overload_that_keeps_returning_lasts_longer_each_time() -> None:
    load, held = Load(), []
    for _ in range(3):
        load.grow(3.0)
        held.append(sum(load.run(10.0)) * STEP)
    assert held == pytest.approx([HOLD, 2 * HOLD, 4 * HOLD], abs=0.2)


def test_a_few_slow_requests_are_no_overload() -> None:
    assert not any(Load().run(30.0, rate=2.0, delay=2.0))


@pytest.mark.parametrize(("last", "idle"), [(5.0, 3.0), (0.02, 600.0)])
def test_a_burst_after_an_idle_time_is_no_overload(last: float, idle: float) -> None:
    load = Load()
    load.run(5.0, rate=0.0)
    load.one_response(last)
    load.run(idle, rate=0.0)
    assert not any(load.run(0.3, rate=0.0, waiting=50))


def test_backends_that_were_always_slow_are_not_overloaded() -> None:
    assert not any(Load(usual=5.0).run(60.0, delay=5.0))


def test_nothing_is_an_overload_before_the_usual_time_is_known() -> None:
    assert not any(Load(seconds=0.1).run(0.3, delay=2.0))


@pytest.mark.parametrize("delay", [0.6, 3.0])
def test_a_slow_database_is_no_overload(delay: float) -> None:
    """All requests take longer, but as many are answered as arrive."""
    load = Load()
    steps = round(delay / STEP)
    assert not any(load.run(STEP, rate=0.0, waiting=100 * STEP * step)[0] for step in range(1, steps + 1))
    assert not any(load.run(300.0, delay=delay))


def test_an_overload_ends_if_the_delay_stays_the_same_and_nothing_is_lost() -> None:
    load = Load()
    assert load.grow(3.0)[-1]
    assert not any(load.run(60.0, delay=1.5)[50:])


def test_a_lasting_delay_is_an_overload_while_many_requests_are_lost() -> None:
    assert all(Load().run(300.0, delay=1.0, lost=30.0)[20:])


def test_cancelled_long_polls_beside_fast_requests_are_no_overload() -> None:
    assert not any(Load().run(30.0, waiting=500, lost=150.0))


@pytest.mark.parametrize(("queued", "overloaded"), [(0.9, False), (1.1, True)])
def test_a_long_wait_in_the_queue_of_the_pool_is_an_overload(queued: float, overloaded: bool) -> None:
    load = Load()
    load.headroom.add(Sample(10, 0.2, 0, 2, [0.02], queued), load.now + STEP)
    assert load.headroom.is_overloaded(load.now + STEP) == overloaded
