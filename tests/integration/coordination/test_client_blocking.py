"""The blocking client: its calls, threads, interruptions and losses."""

import asyncio
import gc
import inspect
import itertools
import os
import pickle
import signal
import socket
import subprocess
import sys
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import wraps
from pathlib import Path
from queue import Queue
from types import FrameType, SimpleNamespace

import pytest

from balancer.client import ClosedError, Coordination, EventType, LockLostError, NotAcquiredError, Tls, blocking, put
from balancer.client.blocking import loop_thread
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.queries import PATIENCE


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(8) as executor:
        yield executor


@pytest.fixture
def client(url: str, threads: ThreadPoolExecutor) -> Iterator[blocking.Coordination]:
    """It closes before `threads`, which ends their waits."""
    with blocking.Coordination(url, timeout=PATIENCE) as client:
        client.delete_prefix("")
        yield client


def wait_for_queue(client: blocking.Coordination, length: int) -> None:
    assert wait_until(lambda: client.get_prefix("l/").count == length, PATIENCE)


def test_both_clients_have_the_same_calls() -> None:
    def calls(kind: type) -> dict[str, dict[str, object]]:
        public = {name: inspect.signature(call) for name, call in inspect.getmembers(kind) if not name.startswith("_")}
        return {name: {each.name: each.default for each in call.parameters.values()} for name, call in public.items()}

    assert calls(blocking.Coordination) == calls(Coordination)
    assert calls(blocking.Election) == calls(type(Coordination().election("e")))


def test_a_watch_sees_a_key_end_with_its_lease(client: blocking.Coordination) -> None:
    with client.watch("k") as watch:
        with pytest.raises(TimeoutError):
            watch.next(timeout=0.01)
        with client.lease(60) as lease:
            client.put("k", "v", lease=lease)
        assert [next(watch).type, next(watch).type] == [EventType.PUT, EventType.DELETE]
    with pytest.raises(RuntimeError, match="only inside its `with` block"):
        next(watch)


def test_a_watch_with_a_backlog_reports_only_what_was_read_and_ends_with_close(client: blocking.Coordination) -> None:
    first = client.txn([], then=[put("k/a", "v"), put("k/b", "v")]).header.revision
    client.txn([], then=[put("k/c", "v"), put("k/d", "v")])
    with client.watch("k/", prefix=True, start_revision=first) as watch:
        read = [(next(watch).kv.key, watch.revision) for _ in range(3)]
        assert read == [(b"k/a", first - 1), (b"k/b", first), (b"k/c", first)]
        client.close()
        with pytest.raises(ClosedError):
            next(watch)


def test_a_lock_is_renewed_while_its_holder_blocks(client: blocking.Coordination) -> None:
    with client.lock("l", ttl=5) as grant:
        first_deadline = grant.lease._lease._deadline
        assert wait_until(lambda: grant.lease._lease._deadline > first_deadline, PATIENCE)
        assert client.txn([grant.guard], then=[put("k", "v")]).succeeded
    assert not grant.held


def test_threads_that_share_a_lock_take_turns(client: blocking.Coordination, threads: ThreadPoolExecutor) -> None:
    lock = client.lock("l")

    @lock
    def add(number: int) -> int:
        lock.grant.write(put("sum", str(int(client.get("sum").value) + number)))
        return lock.grant.token

    client.put("sum", "0")
    assert len(set(threads.map(add, range(16)))) == 16
    assert client.get("sum").value == b"120"
    assert lock.holder() is None


def test_another_thread_learns_the_holder_and_cannot_release_after_its_refusal(client: blocking.Coordination) -> None:
    lock = client.lock("l")
    grant = lock.acquire()
    threads = ThreadPoolExecutor(1)
    with pytest.raises(NotAcquiredError, match=f"in process {os.getpid()} on ") as refused:
        threads.submit(lock.acquire, timeout=0).result()
    holder = lock.holder()
    assert (holder.host, holder.pid, holder.token) == (socket.gethostname(), os.getpid(), grant.token)
    assert refused.value.holder == holder
    with pytest.raises(RuntimeError, match="not acquired by this thread"):
        threads.submit(lock.release).result()
    threads.shutdown()
    lock.release()


def test_another_thread_may_release_the_only_grant_unless_it_is_a_blocks(
    client: blocking.Coordination, threads: ThreadPoolExecutor
) -> None:
    lock = client.lock("l", ttl=600)
    lock.acquire()
    threads.submit(lock.release).result()
    assert not lock.locked()
    with lock, pytest.raises(RuntimeError, match="not acquired by this thread"):
        threads.submit(lock.release).result()


@pytest.mark.parametrize("thread_local", [True, False])
def test_an_ambiguous_release_raises_and_ends_nothing(
    client: blocking.Coordination, threads: ThreadPoolExecutor, thread_local: bool
) -> None:
    semaphore = client.semaphore("l", 2, ttl=600, thread_local=thread_local)
    grants = [semaphore.acquire(), semaphore.acquire()]
    for release in (semaphore.release, threads.submit(semaphore.release).result):
        with pytest.raises(RuntimeError, match=r"l has 2 grants.*grant\.release"):
            release()
    assert all(grant.held for grant in grants)
    grants[0].release()
    semaphore.release()
    assert semaphore.holder() is None


def test_a_late_release_after_a_loss_spares_the_next_holder(
    client: blocking.Coordination, threads: ThreadPoolExecutor
) -> None:
    lock = client.lock("l", ttl=600)
    client.delete(lock.acquire().key)
    successor = threads.submit(lock.acquire).result()
    with pytest.raises(LockLostError):
        lock.release()
    assert successor.held
    successor.release()


def test_a_block_may_end_in_another_thread(client: blocking.Coordination, threads: ThreadPoolExecutor) -> None:
    def dependency() -> Iterator[None]:
        with client.lock("l"):
            yield

    steps = dependency()
    threads.submit(next, steps).result()
    assert list(steps) == []
    assert client.lock("l").holder() is None


def test_a_thread_releases_its_own_grant(client: blocking.Coordination, threads: ThreadPoolExecutor) -> None:
    semaphore = client.semaphore("l", 2, ttl=600)
    other = threads.submit(semaphore.acquire).result()
    own = semaphore.acquire()
    semaphore.release()
    assert other.held
    assert not own.held
    other.release()


class Wrapper:
    def __init__(self, lock: blocking.Lock) -> None:
        self.lock = lock

    def __enter__(self) -> blocking.Grant:
        return self.lock.acquire()

    def __exit__(self, *_: object) -> None:
        self.lock.release()

    async def __aenter__(self) -> blocking.Grant:
        return self.lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self.lock.release()


def test_a_generator_may_interrupt_a_block_several_times(client: blocking.Coordination) -> None:
    @contextmanager
    def unlocked() -> Iterator[None]:
        lock.release()
        try:
            yield
        finally:
            lock.acquire()

    lock = client.lock("l", ttl=600)
    with lock:
        for _ in range(2):
            with unlocked():
                assert not lock.locked()
            assert lock.grant.held
    assert not lock.locked()


def test_a_thread_may_release_a_lock_whose_owner_is_one_of_its_coroutines(client: blocking.Coordination) -> None:
    lock = client.lock("l", ttl=600)
    assert asyncio.run(Wrapper(lock).__aenter__()) is lock.grant
    asyncio.run(Wrapper(lock).__aexit__())
    assert not lock.locked()
    grant = asyncio.run(Wrapper(lock).__aenter__())
    client.delete(grant.key)
    assert grant.lost.wait(PATIENCE)
    with pytest.raises(LockLostError):
        lock.release()


def test_an_election_refuses_a_function_that_returns_a_coroutine(client: blocking.Coordination) -> None:
    with pytest.raises(TypeError, match="would run without the lock"):
        client.election("l").run(lambda _: asyncio.sleep(0))


def test_the_end_of_a_block_never_releases_the_lock_of_another_thread(
    client: blocking.Coordination, threads: ThreadPoolExecutor
) -> None:
    lock = client.lock("l")
    with lock:
        lock.release()
        other = threads.submit(lock.__enter__).result()
    assert other.held
    other.release()


def test_a_block_may_release_its_lock_for_a_while(client: blocking.Coordination) -> None:
    lock = client.lock("l")
    with lock:
        lock.release()
        lock.acquire()
    assert not lock.locked()


def test_each_block_of_a_semaphore_releases_its_own_grant(client: blocking.Coordination) -> None:
    semaphore = client.semaphore("l", 2)

    def dependency() -> Iterator[blocking.Grant]:
        with semaphore as grant:
            yield grant

    first, second = dependency(), dependency()
    grants = [next(first), next(second)]
    assert semaphore.locked()
    assert semaphore.acquire(blocking=False) is False
    first.close()
    assert [grant.held for grant in grants] == [False, True]
    second.close()


def test_an_exit_stack_ends_its_own_grant_in_a_thread_that_holds_another(
    client: blocking.Coordination, threads: ThreadPoolExecutor
) -> None:
    semaphore = client.semaphore("l", 2, ttl=600)
    stack = ExitStack()
    with semaphore as own:
        other = threads.submit(stack.enter_context, semaphore).result()
        stack.close()
        assert [own.held, other.held] == [True, False]


def test_a_wrapper_may_call_enter_and_exit_in_different_threads(
    client: blocking.Coordination, threads: ThreadPoolExecutor
) -> None:
    lock = client.lock("l", ttl=600)
    threads.submit(lock.__enter__).result()
    lock.__exit__(None, None, None)
    assert not lock.locked()


@pytest.mark.parametrize("thread_local", [True, False])
@pytest.mark.parametrize("limit", [1, 2])
def test_a_grant_is_released_from_anywhere_and_leaves_nothing(
    client: blocking.Coordination, threads: ThreadPoolExecutor, limit: int, thread_local: bool
) -> None:
    lock = client.semaphore("l", limit, ttl=600, thread_local=thread_local)
    with lock as first:
        threads.submit(first.release).result()
        second = lock.acquire()
    first.release()
    assert second.held
    assert lock.grant.token == second.token
    assert repr(lock).endswith("ttl=600 held=1 waiting=0>")
    threads.submit(second.release).result()
    assert lock.holder() is None
    with pytest.raises(RuntimeError, match="not acquired"):
        lock.release()
    grants = weakref.WeakSet([first._grant, second._grant])
    del first, second
    gc.collect()
    assert not grants


def test_a_reader_does_not_overtake_a_writer(client: blocking.Coordination, threads: ThreadPoolExecutor) -> None:
    read = client.lock("l", shared=True)
    with read, read as last:
        writer = threads.submit(client.lock("l").acquire, timeout=-1)
        wait_for_queue(client, 3)
        assert read.acquire(False) is False
        assert not writer.done()
    assert writer.result(PATIENCE).token > last.token
    writer.result().release()


def test_a_pickled_lock_holds_nothing(url: str) -> None:
    with blocking.Coordination(url, tls=Tls()) as client, (lock := client.lock("pickled")) as grant:
        copy = pickle.loads(pickle.dumps(lock))
        assert copy.holder().token == grant.token
        with pytest.raises(RuntimeError, match="not acquired"):
            copy.release()
        with pytest.raises(TypeError, match="only a client or a blocking lock can be pickled"):
            pickle.dumps(grant)


def test_eventlet_is_refused_by_name(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "eventlet.patcher", SimpleNamespace(is_monkey_patched=lambda _: True))
    monkeypatch.setattr(loop_thread, "_loops", {})
    with pytest.raises(RuntimeError, match="eventlet is not supported"):
        blocking.Coordination(url).lock("l").acquire()


def test_a_nested_lock_says_that_it_waits_for_itself(
    client: blocking.Coordination, caplog: pytest.LogCaptureFixture
) -> None:
    with client.lock("l"), pytest.raises(NotAcquiredError, match="not re-entrant"):
        client.lock("l", timeout=0.05).acquire()
    assert "the lock l waits for itself" in caplog.text


def test_a_decorator_refuses_functions_that_would_run_without_the_lock() -> None:
    async def coroutine() -> None: ...

    def generator() -> Iterator[None]:
        yield

    for function in (coroutine, generator):
        with pytest.raises(TypeError):
            blocking.Coordination().lock("l")(function)


def test_a_decorator_refuses_such_functions_behind_another_decorator(client: blocking.Coordination) -> None:
    async def coroutine() -> bool:
        return lock.grant.held

    def generator() -> Iterator[bool]:
        yield lock.grant.held

    lock = client.lock("l")
    for wrapper in (contextmanager(generator), wraps(coroutine)(lambda: coroutine())):
        with pytest.raises(TypeError, match="would run without the lock"):
            lock(wrapper)()
    assert lock(wraps(coroutine)(lambda: asyncio.run(coroutine())))()
    assert lock(wraps(generator)(lambda: list(generator())))() == [True]
    assert list(lock(lambda: (letter for letter in "ab"))()) == ["a", "b"]


def test_a_loss_is_told_logged_and_raised(client: blocking.Coordination, caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(LockLostError), client.lock("l", interrupt=False) as grant:
        client.delete(grant.key)
        assert grant.lost.wait(PATIENCE)
        assert not grant.held
    assert "the lock l was lost: its key was deleted" in caplog.messages


def test_an_interrupted_waiter_leaves_the_queue(client: blocking.Coordination, threads: ThreadPoolExecutor) -> None:
    def interrupt() -> None:
        wait_for_queue(client, 2)
        os.kill(os.getpid(), signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with client.lock("l"):
            with pytest.raises(KeyboardInterrupt):
                threads.submit(interrupt)
                client.lock("l", ttl=600).acquire()
            wait_for_queue(client, 1)
    finally:
        signal.signal(signal.SIGUSR1, before)


class Alarm:
    """Raises at one of the points where Python runs signal handlers: a function begins, or C code returns."""

    def __init__(self, points: int) -> None:
        self.points_left = points

    def __call__(self, frame: FrameType, event: str, _: object) -> None:
        # The events of a generator include its finalizer, where Python drops exceptions.
        if event in ("call", "c_return") and not frame.f_code.co_flags & inspect.CO_GENERATOR:
            self.points_left -= 1
            if self.points_left == 0:
                raise TimeoutError


@pytest.mark.parametrize("form", ["block", "lock", "grant"])
def test_an_interrupted_release_frees_its_place_and_no_other(client: blocking.Coordination, form: str) -> None:
    def use(alarm: Alarm) -> bool:
        try:
            if form == "block":
                with semaphore as grant:
                    sys.setprofile(alarm)
            else:
                grant = semaphore.acquire()
                sys.setprofile(alarm)
                (grant if form == "grant" else semaphore).release()
        except TimeoutError:
            return True
        finally:
            sys.setprofile(None)
        return False

    semaphore = client.semaphore("l", 2, ttl=600)
    with ThreadPoolExecutor(1) as threads:
        other = threads.submit(semaphore.acquire).result()
    first_point = 1 if form == "block" else 2  # a bare release must have begun
    gc.disable()  # finalizers drop exceptions, and the release must not need a collection
    try:
        for points in itertools.count(first_point):
            alarm = Alarm(points)
            is_interrupted = use(alarm)
            assert is_interrupted == (alarm.points_left == 0)
            wait_for_queue(client, 1)
            assert other.held
            if not is_interrupted:
                break
    finally:
        gc.enable()
    assert points > 20
    other.release()


def test_a_dropped_exit_stack_keeps_its_lock(client: blocking.Coordination) -> None:
    lock = client.lock("l", ttl=600)
    grant = ExitStack().enter_context(lock)
    assert lock.locked()
    assert grant.held
    grant.release()


def test_closing_ends_holders_and_waiters(url: str, client: blocking.Coordination, threads: ThreadPoolExecutor) -> None:
    with blocking.Coordination(url) as other:
        lock = other.lock("l", ttl=600)
        grant = lock.acquire()
        waiter = threads.submit(lock.acquire)
        wait_for_queue(client, 2)
    assert isinstance(waiter.exception(PATIENCE), ClosedError)
    assert grant.lost.is_set()
    with pytest.raises(LockLostError, match="its client was closed"):
        lock.release()
    wait_for_queue(client, 0)


def test_a_signal_handler_that_closes_lets_the_work_end_first(url: str, client: blocking.Coordination) -> None:
    program = [sys.executable, Path(__file__).with_name("stopping_program.py"), url]
    done = subprocess.run(program, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, "")
    assert client.get_prefix("").kvs == ()


def test_a_forgotten_client_is_closed_unless_it_holds_something(url: str) -> None:
    idle, holding = blocking.Coordination(url), blocking.Coordination(url)
    idle.get("k")
    grant = holding.lock("l").acquire()._grant
    background, portal = idle._client._background, weakref.ref(holding._portal)
    del idle, holding
    gc.collect()
    assert wait_until(lambda: background.closed, PATIENCE)
    portal().finish(grant.release)


def test_a_deposed_leader_is_told_and_leads_again(client: blocking.Coordination, threads: ThreadPoolExecutor) -> None:
    terms: Queue[blocking.Leadership] = Queue()

    def lead(leadership: blocking.Leadership) -> None:
        terms.put(leadership)
        leadership.lost.wait()

    running = threads.submit(client.election("l").run, lead)
    first = terms.get(timeout=PATIENCE)
    client.delete(first.key)
    assert terms.get(timeout=PATIENCE).token > first.token
    client.close()
    assert isinstance(running.exception(PATIENCE), ClosedError)
