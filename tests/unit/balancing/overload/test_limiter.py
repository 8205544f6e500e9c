"""Two workers that share the limit of one pool."""

from random import Random

import pytest

from balancer.balancing.backend import Address, BackendState, LoadTable
from balancer.balancing.overload.board import AWAY, PAUSE_MIN
from balancer.balancing.overload.controller import LINGERS
from balancer.balancing.overload.limiter import PLACE_KEPT, UPLOAD_KEPT, Overload
from balancer.balancing.overload.long_pages import KEPT, PAGES_MAX, SAMPLED, SHORT_MAX, LongPages
from balancer.balancing.overload.places import Places
from balancer.balancing.pool import PoolState
from balancer.balancing.queue.tables import QueueTables, size_of
from balancer.balancing.strategies.round_robin import RoundRobin
from balancer.config.model import Pool

PATIENCE = 0.2
ADAPTIVE = Pool(name="web", adaptive_concurrency=True)


class Worker:
    def __init__(self, memory, number):
        self.tables = QueueTables(memory, rows=2, columns=2, own=number)
        self.tables.use([0, 1])
        backends = [BackendState(pool="p", name=f"b{n}", address=Address("", n), slot=n) for n in range(2)]
        self.state = PoolState("p", RoundRobin(0.0), backends, LoadTable([0, 0]))
        self.limiter = self.state.limiter
        self.limiter.configure(ADAPTIVE, self.tables, backends, 0.0)

    def look(self, now, waits=True):
        if self.limiter.look(now, 0.01, self.state.eligible, waits=waits):
            self.state.apply_limits()
        return self.state.is_limited

    def overload(self, now, clients=range(1, 41)):
        for _ in range(20):
            self.limiter.answered(None, b"GET", b"/", 0.15, now)
        for client in clients:
            self.limiter.wasted(None, (b"GET", b"/", client), PATIENCE, now)
        return self.look(now)

    def start(self, now):
        """Return the holder of a new attempt, or None if the pool is full."""
        backend = self.state.pick(now, None, (), Random(0))
        holder = None if backend is None else object()
        if backend is not None:
            self.limiter.started(holder, backend, now)
        return holder


@pytest.fixture
def memory():
    return memoryview(bytearray(size_of(2, 2)))


@pytest.fixture
def workers(memory):
    return Worker(memory, 0), Worker(memory, 1)


def test_a_pool_without_waste_writes_nothing(memory, workers):
    workers[0].limiter.answered(None, b"GET", b"/", 0.01, 1.0)
    assert not workers[0].look(1.0)
    assert memory.tobytes().count(0) == len(memory)


def test_the_places_are_counted_over_all_workers(workers):
    first, second = workers
    assert second.overload(1.0)
    assert first.look(1.0)
    assert second.look(1.0)
    assert (first.limiter.leads, second.limiter.leads) == (False, True)
    holder = first.start(1.0)
    assert holder
    assert second.start(1.0)
    assert (first.start(1.0), second.start(1.0)) == (None, None)
    first.limiter.answered(holder, b"GET", b"/", 0.01, 1.01)
    first.limiter.ended(holder)
    assert second.start(1.01)
    assert not second.start(1.01)


def test_a_limit_for_everyone_replaces_that_of_one_client(workers):
    first, second = workers
    first.overload(1.0, [7] * 40)
    second.look(1.0)
    assert second.limiter.only_client == 7
    second.overload(1.1)
    first.look(1.1)
    assert (first.limiter.only_client, first.limiter.leads, second.limiter.leads) == (0, False, True)


def test_the_limit_ends_with_its_leader(workers):
    first, second = workers
    first.overload(1.0)
    assert second.look(1.0 + AWAY / 2)
    assert not second.look(1.0 + AWAY)


def test_the_places_of_a_dead_worker_become_free(workers):
    first, second = workers
    first.overload(1.0)
    second.look(1.0)
    assert second.start(1.0)
    assert second.start(1.0)
    first.look(1.1)
    assert not first.start(1.1)
    first.look(1.0 + AWAY)
    assert first.start(1.0 + AWAY)


def test_a_new_worker_does_not_inherit_places(memory, workers):
    first, second = workers
    first.overload(1.0)
    second.look(1.0)
    assert second.start(1.0)
    assert second.start(1.0)
    Worker(memory, 1).look(1.1)
    first.look(1.1)
    assert first.start(1.1)


def test_attempts_that_never_end_lose_their_places(workers):
    worker = workers[0]
    worker.overload(1.0)
    assert worker.start(1.0)
    assert worker.start(1.0)
    assert not worker.start(1.0)
    worker.look(1.01 + PLACE_KEPT * PATIENCE)
    assert worker.start(1.5)


def test_the_limit_ends_when_no_request_waits(workers):
    first, second = workers
    first.overload(1.0)
    assert first.look(0.9 + LINGERS, waits=False)
    assert second.look(0.9 + LINGERS)
    assert not first.look(1.0 + LINGERS, waits=False)
    assert not second.look(1.0 + LINGERS)


def test_a_useless_limit_ends_and_no_worker_begins_it_again_soon(workers):
    first, second = workers
    now = 1.0
    first.overload(now)
    while first.look(now) and now < 5.0:
        for turn in range(6):  # a sixth is answered, however few the backends have
            holder = first.start(now)
            if turn:
                first.limiter.wasted(holder, (b"GET", b"/", turn), PATIENCE, now)
            else:
                first.limiter.answered(holder, b"GET", b"/", 0.15, now)
        now += 0.15
    assert now < 3.75
    assert not second.overload(now)
    second.limiter.waste.forget()
    assert second.overload(now + PAUSE_MIN)


def test_clients_that_have_spent_their_patience_in_the_queue_are_no_evidence(workers):
    worker, now = workers[0], 1.0
    worker.overload(now)
    for _ in range(5):
        now += 0.15
        for turn in range(40):
            if turn % 4:
                worker.limiter.wasted(worker.start(now), (b"GET", b"/", turn), PATIENCE / 5, now)
            else:
                worker.limiter.answered(worker.start(now), b"GET", b"/", 0.01, now)
        worker.look(now)
    assert worker.limiter.limit > 4
    assert worker.limiter.waste.is_calm


def test_responses_count_although_their_place_has_expired(workers):
    worker = workers[0]
    worker.overload(1.0)
    holder = worker.start(1.0)
    assert worker.look(2.0)
    worker.limiter.answered(holder, b"GET", b"/", 1.1, 2.1)
    assert worker.look(2.1)
    assert not worker.look(4.5)


def test_switching_the_limit_off_frees_its_places(workers):
    first, second = workers
    second.overload(1.0)
    first.look(1.0)
    assert first.start(1.0)
    assert first.start(1.0)
    first.limiter.configure(Pool(name="web"), first.tables, first.state.backends, 1.0)
    first.state.apply_limits()
    second.look(1.0)
    assert second.start(1.0)
    assert not first.overload(1.0)


def test_weights_share_the_limit(workers):
    state = workers[0].state
    state.backends[0].weight = 3
    workers[0].overload(1.0)
    state.limiter.limit = 4.0
    state.rebuild()
    held = [workers[0].start(1.0) for _ in range(9)]
    assert (list(state.limiter.places.table.own), held[-1]) == ([6, 2], None)


def test_a_request_that_others_overtake_for_seconds_is_a_long_poll(workers):
    limiter = workers[0].limiter
    limiter.answered(None, b"GET", b"/poll/17?since=3", 25.0, 30.0)
    assert limiter.passes(b"GET", b"/poll/18", 31.0)
    assert not limiter.passes(b"GET", b"/", 31.0)
    assert not limiter.passes(b"GET", b"/poll/18", 30.0 + KEPT)


def test_long_polls_whose_clients_leave_are_no_overload(workers):
    worker = workers[0]
    for client in range(1, 100):
        worker.limiter.wasted(None, (b"GET", b"/poll", client), 20.0, 30.0 * client)
        assert not worker.look(30.0 * client)


def test_pages_are_no_long_polls_if_all_responses_become_slow(workers):
    limiter = workers[0].limiter
    for step in range(300):
        limiter.answered(None, b"GET", b"/", step / 10, 1.0)
    assert not limiter.passes(b"GET", b"/", 1.0)


def test_the_number_of_long_pages_is_limited():
    pages = LongPages()
    targets = [b"/" + bytes(ord("g") + int(digit) for digit in str(number)) for number in range(PAGES_MAX + 1)]
    for target in targets:
        pages.add(b"GET", target, 1.0)
    assert [target for target in targets if not pages.has(b"GET", target, 1.0)] == targets[:1]


@pytest.mark.parametrize(("served", "missing"), [(1340.0, 16), (4020.0, 0), (5000.0, 0), (0.0, None)])
def test_the_missing_backends_follow_from_the_rates(served, missing):
    assert Overload(16, served, 4020.0, 8, one_client=False).missing_backends == missing


def test_a_slow_upload_has_no_place_until_it_is_complete(workers):
    worker = workers[0]
    worker.overload(1.0)
    places, upload = worker.limiter.places, worker.start(1.0)
    places.upload_began(upload, 1.0)
    assert worker.start(1.0)
    worker.look(1.0 + UPLOAD_KEPT / 2)
    assert not worker.start(1.0 + UPLOAD_KEPT / 2)
    now = 1.01 + UPLOAD_KEPT
    worker.look(now)
    other = worker.start(now)
    assert other
    places.upload_ended(upload, now)
    assert sum(places.table.own) == 3
    worker.limiter.ended(other)
    assert not worker.start(now)
    worker.limiter.ended(upload)
    assert worker.start(now)


def test_only_uploads_that_are_old_and_unfinished_lose_their_places():
    places = Places(LoadTable([0, 0, 0]))
    for slot, (holder, began) in enumerate({"finished": 1.0, "old": 1.0, "young": 3.0}.items()):
        places.take(holder, slot, began)
        places.upload_began(holder, began)
    places.upload_ended("finished", 1.5)
    places.suspend_uploads(2.0)
    assert list(places.table.own) == [1, 0, 1]


def test_an_upload_that_was_given_up_or_passed_the_limit_takes_no_place():
    places = Places(LoadTable([0]))
    places.take("given up", 0, 1.0)
    for holder in ("given up", "passed"):
        places.upload_began(holder, 1.0)
    places.suspend_uploads(2.0)
    assert not places.give_back("given up")
    for holder in ("given up", "passed"):
        places.upload_ended(holder, 3.0)
    assert list(places.table.own) == [0]


def answer_at_once(limiter, target, count):
    for _ in range(count):
        limiter.answered(None, b"GET", target, 0.01, 30.0)


def test_a_page_that_was_slow_once_is_forgotten_after_many_short_responses(workers):
    limiter = workers[0].limiter
    limiter.answered(None, b"GET", b"/report", 25.0, 30.0)
    answer_at_once(limiter, b"/other", SAMPLED * SHORT_MAX)
    answer_at_once(limiter, b"/report", SAMPLED * SHORT_MAX - 1)
    assert limiter.passes(b"GET", b"/report", 31.0)
    answer_at_once(limiter, b"/report", 1)
    assert not limiter.passes(b"GET", b"/report", 31.0)


def test_a_long_poll_that_often_has_news_is_not_forgotten(workers):
    limiter = workers[0].limiter
    for _ in range(3):
        limiter.answered(None, b"GET", b"/poll", 25.0, 30.0)
        answer_at_once(limiter, b"/poll", SAMPLED * (SHORT_MAX - 1))
        assert limiter.passes(b"GET", b"/poll", 31.0)


def test_a_stream_is_not_forgotten_although_its_responses_begin_at_once(workers):
    limiter = workers[0].limiter
    limiter.answered(None, b"GET", b"/poll", 25.0, 30.0)  # otherwise no response is examined
    limiter.streams(b"GET", b"/lines", 30.0)
    answer_at_once(limiter, b"/lines", 2 * SAMPLED * SHORT_MAX)
    assert limiter.passes(b"GET", b"/lines", 31.0)


def test_the_last_requests_of_a_backlog_are_no_long_polls(workers):
    worker = workers[0]
    worker.overload(29.0)
    for _ in range(50):
        worker.limiter.answered(None, b"GET", b"/", 4.0, 30.0)
    worker.look(30.0)
    answer_at_once(worker.limiter, b"/other", 50)
    worker.look(30.1)
    worker.limiter.wasted(None, (b"GET", b"/", 1), 10.0, 31.0)
    assert not worker.limiter.passes(b"GET", b"/", 31.0)
    worker.limiter.answered(None, b"GET", b"/poll", 10.0, 50.0)
    assert worker.limiter.passes(b"GET", b"/poll", 50.0)


def test_the_leader_keeps_the_limit_when_the_other_worker_is_removed(workers):
    first, _ = workers
    assert first.overload(1.0)
    first.tables.use([0])
    first.limiter.configure(ADAPTIVE, first.tables, first.state.eligible, 1.1)
    assert first.look(1.1)
    assert first.limiter.leads


def test_a_follower_keeps_its_places_in_use_at_a_reload(workers):
    first, second = workers
    first.overload(1.0)
    assert second.look(1.0)
    assert second.start(1.0)
    assert second.start(1.0)
    second.limiter.configure(ADAPTIVE, second.tables, second.state.eligible, 1.0)
    assert not second.start(1.0)


def test_a_pool_without_a_limit_counts_no_places(memory, workers):
    first, _ = workers
    first.limiter.arrived()
    first.limiter.ended(first.start(1.0))
    assert first.limiter.places is None
    assert memory.tobytes().count(0) == len(memory)
