"""A lost lock interrupts blocking code in its block, and nothing else."""

import asyncio
import subprocess
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import pytest
import uvloop

from balancer.client import LockLostError, blocking, put
from balancer.client.blocking import interruption
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.queries import PATIENCE
from tests.support.etcd.etcd_thread import ThreadedEtcd


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with ThreadedEtcd() as server:
        yield server.url


@pytest.fixture
def client(url: str) -> Iterator[blocking.Coordination]:
    with blocking.Coordination(url, timeout=PATIENCE) as client:
        yield client
        assert wait_until(lambda: client.get_prefix("").count == 0, PATIENCE)
        assert wait_until(lambda: not interruption._monitored, PATIENCE)


def lose(client: blocking.Coordination, grant: blocking.Grant) -> None:
    client.delete(grant.key)
    assert grant.lost.wait(PATIENCE)


def work(seconds: float = PATIENCE) -> None:
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        with suppress(Exception):
            time.sleep(0.001)


@contextmanager
def interrupted(name: str = "l", by: type[BaseException] = interruption.LockLostInterrupt) -> Iterator[None]:
    with pytest.raises(LockLostError, match=f"^{name}/.* was lost") as raised:
        yield
    assert isinstance(raised.value.__cause__, by)


class Wrapper:
    def __init__(self, lock: blocking.Lock) -> None:
        self._lock = lock

    def __enter__(self) -> blocking.Grant:
        return self._lock.__enter__()

    def __exit__(self, *error: Any) -> None:
        self._lock.__exit__(*error)


KINDS: dict[str, Callable[[blocking.Coordination], Any]] = {
    "lock": lambda client: client.lock("l"),
    "reader": lambda client: client.lock("l", shared=True),
    "semaphore": lambda client: client.semaphore("l", 2),
    "election": lambda client: client.election("l"),
    "campaign": lambda client: client.election("l", interrupt=False).campaign(interrupt=True),
    "wrapper": lambda client: Wrapper(client.lock("l")),
}


@pytest.mark.parametrize("kind", KINDS)
def test_a_loss_ends_a_loop_that_catches_exceptions(client: blocking.Coordination, kind: str) -> None:
    with interrupted(), KINDS[kind](client) as grant:
        client.delete(grant.key)
        work()


def test_a_loss_interrupts_a_decorated_function_inside_another(client: blocking.Coordination) -> None:
    @client.lock("other")
    def inner() -> None:
        client.delete_prefix("l/")
        work()

    with interrupted():
        client.lock("l")(inner)()


@pytest.mark.parametrize("loop", ["while True: pass", "while True: continue", "for _ in iter(int, 1): pass"])
def test_a_loop_without_calls_is_interrupted(url: str, loop: str) -> None:
    program = f"""
from balancer.client import LockLostError, blocking
client = blocking.Coordination({url!r})
try:
    with client.lock("l") as grant:
        client.delete(grant.key)
        {loop}
except LockLostError:
    pass
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=PATIENCE)


def test_no_step_follows_a_long_c_call_but_finally_runs(client: blocking.Coordination) -> None:
    def call(grant: blocking.Grant) -> bool:
        try:
            return asleep.acquire()
        finally:
            steps.append("first")
            work(0.15)
            steps.append("second")

    steps: list[str] = []
    asleep = threading.Lock()
    asleep.acquire()
    with ThreadPoolExecutor(1) as threads, interrupted(), client.lock("l") as grant:
        threads.submit(lambda: (lose(client, grant), asleep.release()))
        call(grant)
        steps.append("too late")
    assert steps == ["first", "second"]


def test_a_transaction_that_ends_with_a_long_c_call_is_not_committed(client: blocking.Coordination) -> None:
    @contextmanager
    def transaction() -> Iterator[None]:
        threads.submit(lambda: (lose(client, grant), asleep.release()))
        yield
        pytest.fail("it was committed")

    asleep = threading.Lock()
    asleep.acquire()
    with ThreadPoolExecutor(1) as threads, interrupted(), client.lock("l") as grant:
        with transaction():
            asleep.acquire()


def test_a_loop_inside_try_is_interrupted_before_its_finally_clause(client: blocking.Coordination) -> None:
    with interrupted(), client.lock("l") as grant:
        try:
            client.delete(grant.key)
            work()
        finally:
            error = sys.exception()
    assert isinstance(error, interruption.LockLostInterrupt)


def test_it_comes_once(client: blocking.Coordination) -> None:
    with pytest.raises(LockLostError), client.lock("l") as grant:
        with pytest.raises(interruption.LockLostInterrupt):
            client.delete(grant.key)
            work()
        work(0.2)
        has_finished = True
    assert has_finished


def test_handlers_of_the_loss_finish_and_other_handlers_do_not(client: blocking.Coordination) -> None:
    with interrupted(), client.lock("l") as grant:
        try:
            client.delete(grant.key)
            grant.write(put("k", "v"))
        except LockLostError:
            work(0.2)
            has_finished = True
        work()
    assert has_finished
    with interrupted(), client.lock("l") as grant:
        try:
            int("x")
        except ValueError:
            client.delete(grant.key)
            work()


def test_a_block_inside_clean_up_code_is_interrupted(client: blocking.Coordination) -> None:
    with suppress(LockLostError):
        try:
            raise LockLostError("an earlier one")
        finally:
            with interrupted(), client.lock("l") as grant:
                client.delete(grant.key)
                work()


def test_an_inner_context_manager_ends_completely(client: blocking.Coordination) -> None:
    @contextmanager
    def manager() -> Iterator[None]:
        yield
        lose(client, grant)
        work(0.15)
        steps.append("closed")

    steps: list[str] = []
    with interrupted(), client.lock("l") as grant:
        with manager():
            pass
        steps.append("too late")
    assert steps == ["closed"]


def test_nested_blocks_unwind_to_the_lost_one(client: blocking.Coordination) -> None:
    with client.lock("outer") as outer:
        with interrupted(), client.lock("l") as lost:
            with suppress(LockLostError), client.lock("inner") as inner:
                client.delete(lost.key)
                work()
        work(0.1)
        assert [outer.held, inner.held] == [True, False]


def test_if_both_blocks_are_lost_the_outer_one_ends(client: blocking.Coordination) -> None:
    with interrupted("a"), client.lock("a"):
        with suppress(LockLostError), client.lock("b"):
            client.delete_prefix("")
            work()
        work()


def test_a_wait_of_the_client_is_interrupted_and_cleaned_up(client: blocking.Coordination) -> None:
    other = client.lock("other").acquire()
    with interrupted(), client.lock("l") as grant:
        client.delete(grant.key)
        with client.lock("other"):
            pass
    other.release()
    with interrupted(), client.lock("l") as grant, client.watch("k") as watch:
        client.delete(grant.key)
        next(watch)


def test_a_suspended_generator_raises_at_its_end(client: blocking.Coordination) -> None:
    def dependency(name: str) -> Iterator[blocking.Grant]:
        with client.lock(name) as grant:
            yield grant

    request = dependency("l")
    lose(client, next(request))
    for _ in dependency("other"):  # the same code, for another request
        work(0.2)
    with pytest.raises(LockLostError):
        next(request)


def test_a_generator_is_interrupted_in_the_thread_that_resumes_it(client: blocking.Coordination) -> None:
    def stream() -> Iterator[blocking.Grant]:
        with client.lock("l") as grant:
            yield grant
            work()

    pieces = stream()
    lose(client, next(pieces))
    with ThreadPoolExecutor(1) as threads, interrupted():
        threads.submit(next, pieces).result()


def test_other_threads_and_tasks_go_on(client: blocking.Coordination) -> None:
    async def holder() -> None:
        with interrupted(), client.lock("l") as grant:
            client.delete(grant.key)
            await neighbour_ended.wait()
            work()

    async def neighbour() -> None:
        work(0.3)
        await asyncio.to_thread(work, 0.1)
        neighbour_ended.set()

    async def serve() -> None:
        await asyncio.gather(holder(), neighbour())

    neighbour_ended = asyncio.Event()
    asyncio.run(serve())


@pytest.mark.parametrize(
    ("run", "by"), [(asyncio.run, interruption.LockLostInterrupt), (uvloop.run, asyncio.CancelledError)]
)
def test_an_event_loop_inside_the_block_ends(client: blocking.Coordination, run: Any, by: Any) -> None:
    async def serve() -> None:
        asyncio.get_running_loop().call_soon(work, 0.3)
        while True:
            await asyncio.sleep(0.01)

    with interrupted(by=by), client.lock("l") as grant:
        client.delete(grant.key)
        run(serve())


def test_an_exit_stack_is_interrupted_only_inside_its_own_statement(client: blocking.Coordination) -> None:
    def enter(stack: ExitStack) -> blocking.Grant:
        return stack.enter_context(client.lock("l"))

    with interrupted(), ExitStack() as stack:
        client.delete(enter(stack).key)
        work()
    with ExitStack() as stack:
        grant = enter(stack)
        moved = stack.pop_all()
        lose(client, grant)
        work(0.1)
    unentered = ExitStack()
    with ExitStack() as unrelated:  # noqa: F841
        lose(client, enter(unentered))
        work(0.1)
    for each in (moved, unentered):
        with pytest.raises(LockLostError):
            each.close()


def test_it_comes_again_if_python_has_dropped_it(
    client: blocking.Coordination, monkeypatch: pytest.MonkeyPatch
) -> None:
    dropped: list[type] = []
    monkeypatch.setattr(sys, "unraisablehook", lambda unraisable: dropped.append(unraisable.exc_type))
    with interrupted(), client.lock("l") as grant:
        garbage = set()
        reference = weakref.ref(garbage, lambda _: (client.delete(grant.key), work()))  # noqa: F841
        del garbage
        work()
    assert dropped == [interruption.LockLostInterrupt]


def test_a_program_may_decide_itself(client: blocking.Coordination) -> None:
    with pytest.raises(LockLostError) as raised, client.lock("l", interrupt=False) as grant:
        lose(client, grant)
        work(0.1)
    assert raised.value.__cause__ is None


def test_a_released_grant_interrupts_nothing(client: blocking.Coordination) -> None:
    with client.election("l") as leadership:
        leadership.resign()
        work(0.2)


def test_after_close_a_block_goes_on_until_just_before_its_ttl_ends(url: str, client: blocking.Coordination) -> None:
    closing = blocking.Coordination(url, timeout=PATIENCE)
    with interrupted(), closing.lock("l", ttl=3, margin=1.5) as grant:
        began = time.monotonic()
        closing.close()
        try:
            work()
        finally:
            worked = time.monotonic() - began
            holder = client.lock("l").holder()
    assert worked > 1.4
    assert holder.token == grant.token


def test_run_interrupts_its_function_and_campaigns_again(client: blocking.Coordination) -> None:
    def lead(leadership: blocking.Leadership) -> int:
        tokens.append(leadership.token)
        if len(tokens) == 1:
            client.delete(leadership.key)
            work()
            pytest.fail("it was not interrupted")
        return len(tokens)

    tokens: list[int] = []
    assert client.election("l").run(lead) == 2
