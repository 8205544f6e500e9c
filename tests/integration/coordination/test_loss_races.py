"""Losses race with the ends of blocks in several threads. No interruption escapes, and no lock stays taken."""

import logging
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from random import Random

import pytest

from balancer.client import Lease, LockLostError, blocking
from balancer.client.interruption import interrupter
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.queries import PATIENCE
from tests.support.etcd.etcd_thread import ThreadedEtcd

THREADS = 4

type Work = Callable[[blocking.Grant], None]


def plain(lock: blocking.Lock, work: Work) -> None:
    with lock as grant:
        work(grant)


def decorated(lock: blocking.Lock, work: Work) -> None:
    lock(lambda: work(lock.grant))()


def stacked(lock: blocking.Lock, work: Work) -> None:
    with ExitStack() as stack:
        work(stack.enter_context(lock))


def with_clean_up(lock: blocking.Lock, work: Work) -> None:
    outer, inner = threading.Lock(), threading.Lock()
    try:
        with lock as grant, outer:
            inner.acquire()
            try:
                return work(grant)
            finally:
                inner.release()
    finally:
        assert not outer.locked()
        assert not inner.locked()


def in_a_generator(lock: blocking.Lock, work: Work) -> None:
    def dependency() -> Iterator[blocking.Grant]:
        with lock as grant:
            yield grant

    for grant in dependency():
        work(grant)


def in_a_helper(lock: blocking.Lock, work: Work) -> None:
    @contextmanager
    def helper() -> Iterator[blocking.Grant]:
        with lock as grant:
            yield grant

    with helper() as grant:
        work(grant)


def spin(rounds: int) -> None:
    for _ in range(rounds):
        pass


def lose(lease: Lease, is_sudden: bool) -> None:
    if not is_sudden and lease.held:
        lease._deadline = time.monotonic()
    lease.lose("the test says so")


def race(lock: blocking.Lock, seed: int, count: int) -> Counter[str]:
    def work(grant: blocking.Grant) -> None:
        lease = grant._grant._lease
        lease._loop.call_soon_threadsafe(lose, lease, is_sudden)
        time.sleep(pause)
        spin(rounds)

    rng = Random(seed)
    outcomes: Counter[str] = Counter()
    pause = 0.001
    for _ in range(count):
        form = rng.choice([plain, decorated, stacked, with_clean_up, in_a_generator, in_a_helper])
        is_sudden = rng.random() < 0.5  # then the phase is gentle, and otherwise firm
        rounds = rng.randrange(300)
        try:
            form(lock, work)
        except LockLostError as error:
            outcome = "interrupted" if error.__cause__ else "raised at the end"
        else:
            outcome = "released first"
        spin(rounds)  # the same code outside the block
        outcomes[outcome] += 1
        # On a machine of any speed, this keeps the end of the block close to the loss.
        pause = max(pause * (0.7 if outcome == "interrupted" else 1.1), 1e-6) if form is not in_a_generator else pause
    return outcomes


@pytest.mark.timeout(3000)
@pytest.mark.parametrize("races", [1000, pytest.param(100_000, marks=pytest.mark.full)])
def test_no_interruption_escapes_and_no_lock_stays_taken(
    races: int, caplog: pytest.LogCaptureFixture, request: pytest.FixtureRequest
) -> None:
    caplog.set_level(logging.ERROR, "balancer.client")
    request.addfinalizer(partial(sys.setswitchinterval, sys.getswitchinterval()))
    sys.setswitchinterval(2e-5)
    with (
        ThreadedEtcd() as server,
        ThreadPoolExecutor(THREADS) as threads,
        blocking.Coordination(server.url, timeout=PATIENCE) as client,
    ):
        semaphore = client.semaphore("shared", THREADS, ttl=3000)
        locks = [semaphore, semaphore, client.lock("first", ttl=3000), client.lock("second", ttl=3000)]
        jobs = [threads.submit(race, lock, seed, races // THREADS) for seed, lock in enumerate(locks)]
        outcomes = sum((job.result() for job in jobs), Counter())
        print(f"{outcomes.total()} races: {dict(outcomes)}")
        assert wait_until(lambda: client.get_prefix("").count == 0, PATIENCE)
        assert wait_until(lambda: not interrupter._monitor.functions, PATIENCE)
        assert not any(lock._holdings._holdings for lock in locks)
    assert min(outcomes["interrupted"], outcomes["raised at the end"]) > races / 100
    assert not caplog.messages
