"""A lost lock interrupts blocking code in its block, and nothing else."""

import asyncio
import dis
import logging
import queue
import signal
import subprocess
import sys
import threading
import time
import traceback
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
import uvloop

from balancer.client import LockLostError, LockLostInterrupt, blocking, put
from balancer.client.interruption import interrupter, statement
from tests.integration.coordination.losses import expire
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
        assert wait_until(lambda: not interrupter._monitor.functions, PATIENCE)


def lose(client: blocking.Coordination, grant: blocking.Grant) -> None:
    """Unlike `grant.lost.wait`, this is no call of the client in this thread."""
    with ThreadPoolExecutor(1) as threads:
        deletion = threads.submit(lambda: client.delete(grant.key) and grant.lost.wait(PATIENCE))
    assert deletion.result()


def work(seconds: float = PATIENCE) -> None:
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        with suppress(Exception):
            time.sleep(0.001)


@contextmanager
def interrupted(name: str = "l") -> Iterator[None]:
    with pytest.raises(LockLostError, match=f"^{name}/.* was lost") as raised:
        yield
    assert type(raised.value.__cause__) is LockLostInterrupt


class Wrapper:
    def __init__(self, lock: blocking.Lock) -> None:
        self._lock = lock

    def __enter__(self) -> blocking.Grant:
        return self._lock.__enter__()

    def __exit__(self, *error: Any) -> None:
        self._lock.__exit__(*error)


class StackWrapper:
    def __init__(self, lock: Any) -> None:
        self._lock = lock
        self._stack = ExitStack()

    def __enter__(self) -> blocking.Grant:
        return self._stack.enter_context(self._lock)

    def __exit__(self, *error: Any) -> None:
        self._stack.__exit__(*error)


class MovingWrapper(StackWrapper):
    """The recipe in the manual of contextlib."""

    def __enter__(self) -> blocking.Grant:
        with ExitStack() as stack:
            grant = stack.enter_context(self._lock)
            self._stack = stack.pop_all()
        return grant


@contextmanager
def helper(lock: Any) -> Iterator[blocking.Grant]:
    with lock as grant:
        yield grant


@contextmanager
def stack_helper(lock: Any) -> Iterator[blocking.Grant]:
    with ExitStack() as stack:
        yield stack.enter_context(lock)


KINDS: dict[str, Callable[[blocking.Coordination], Any]] = {
    "lock": lambda client: client.lock("l"),
    "reader": lambda client: client.lock("l", shared=True),
    "semaphore": lambda client: client.semaphore("l", 2),
    "election": lambda client: client.election("l"),
    "campaign": lambda client: client.election("l", interrupt=False).campaign(interrupt=True),
    "wrapper": lambda client: Wrapper(client.lock("l")),
    "wrapper with a stack": lambda client: StackWrapper(client.lock("l")),
    "wrapper with pop_all": lambda client: MovingWrapper(client.lock("l")),
    "wrappers": lambda client: stack_helper(MovingWrapper(StackWrapper(helper(client.lock("l"))))),
    "helper": lambda client: helper(client.lock("l")),
    "helpers": lambda client: helper(stack_helper(Wrapper(helper(client.lock("l"))))),
}


@pytest.mark.parametrize("kind", KINDS)
def test_a_loss_ends_a_loop_that_catches_exceptions(client: blocking.Coordination, kind: str, caplog: Any) -> None:
    with interrupted(), KINDS[kind](client) as grant:
        client.delete(grant.key)
        work()
    assert "may not interrupt" not in caplog.text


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
            threads.submit(lambda: (expire(grant), asleep.release()))
            return asleep.acquire()
        finally:
            steps.append("first")
            work(0.15)
            steps.append("second")

    steps: list[str] = []
    asleep = threading.Lock()
    asleep.acquire()
    with ThreadPoolExecutor(1) as threads, interrupted(), client.lock("l") as grant:
        call(grant)
        steps.append("too late")
    assert steps == ["first", "second"]


def test_a_transaction_that_ends_with_a_long_c_call_is_not_committed(client: blocking.Coordination) -> None:
    @contextmanager
    def transaction() -> Iterator[None]:
        threads.submit(lambda: (expire(grant), asleep.release()))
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
    assert isinstance(error, LockLostInterrupt)


def test_it_comes_again_after_a_handler_has_finished(client: blocking.Coordination) -> None:
    steps = []
    with interrupted(), client.lock("l") as grant:
        try:
            expire(grant)
            work()
        except:  # noqa: E722
            time.sleep(0.35)
            steps.append("handled")
        steps.append("too late")
    assert steps == ["handled"]


@pytest.mark.parametrize("is_firm", [False, True])
def test_a_failed_clean_up_does_not_end_the_interruption(client: blocking.Coordination, is_firm: bool) -> None:
    with interrupted(), client.lock("l", ttl=600) as grant:
        with suppress(OSError):
            try:
                expire(grant) if is_firm else lose(client, grant)
                work()
            finally:
                raise OSError("the rollback has failed")
        work()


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
        expire(grant)
        work(0.35)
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


@pytest.mark.parametrize("pause", [0.01, PATIENCE])
@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_an_event_loop_inside_the_block_ends(client: blocking.Coordination, new_loop: Any, pause: float) -> None:
    async def serve() -> None:
        threading.Timer(0.01, expire, [grant]).start()
        while True:
            await asyncio.sleep(pause)

    with asyncio.Runner(loop_factory=new_loop) as runner, interrupted(), client.lock("l") as grant:
        runner.get_loop().run_until_complete(serve())


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_an_event_loop_ends_in_another_thread_too(client: blocking.Coordination, run: Any) -> None:
    async def tick() -> None:
        while True:
            await asyncio.sleep(0.01)

    async def serve(grant: blocking.Grant) -> None:
        threading.Timer(0.05, expire, [grant]).start()
        await asyncio.wait([asyncio.create_task(tick()), asyncio.Future()], timeout=PATIENCE)

    def hold() -> None:
        with pytest.raises(LockLostError) as raised, client.lock("l") as grant:
            run(serve(grant))
        assert "in _end_event_loop" in "".join(traceback.format_exception(raised.value))

    with ThreadPoolExecutor(1) as threads:
        threads.submit(hold).result()


@pytest.mark.parametrize("form", ["task", "gather", "task group"])
@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_the_tasks_of_an_event_loop_in_the_block_clean_up(client: blocking.Coordination, run: Any, form: str) -> None:
    async def tick() -> None:
        try:
            expire(grant)
            while True:
                pass
        finally:
            await asyncio.sleep(0.5)
            steps.append("cleaned up")

    async def serve() -> None:
        if form == "task group":
            async with asyncio.TaskGroup() as group:
                group.create_task(tick())
        else:
            await (asyncio.gather(tick()) if form == "gather" else tick())

    steps: list[str] = []
    with pytest.raises(LockLostError), client.lock("l") as grant:
        run(serve())
    assert steps == ["cleaned up"]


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
    with interrupted(), client.lock("l", ttl=600) as grant:
        garbage = set()
        reference = weakref.ref(garbage, lambda _: (client.delete(grant.key), work()))  # noqa: F841
        del garbage
        work()
    assert dropped == [LockLostInterrupt]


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
    with interrupted(), closing.lock("l", ttl=3, margin=0.9) as grant:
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


# ---- the gentle phase


def test_a_job_ends_whole_after_a_sudden_loss(client: blocking.Coordination) -> None:
    def send() -> None:
        steps.append("sent")
        lose(client, grant)
        work(0.25)

    steps: list[str] = []
    for _ in range(2):  # a loop around the block is none of its loops
        with interrupted(), client.lock("l", ttl=600) as grant:
            while True:
                send()
                for _ in range(3):
                    steps.append("recorded")
    assert steps == 2 * ["sent", "recorded", "recorded", "recorded"]


def test_a_block_without_a_loop_ends_whole(client: blocking.Coordination) -> None:
    with pytest.raises(LockLostError) as raised, client.lock("l", ttl=600) as grant:
        lose(client, grant)
        total = sum([each for each in range(3) if each]) + sum(each for each in range(3))
        for _ in range(1):
            try:
                int("x")
            except ValueError:
                break
        total += 1
    assert (total, raised.value.__cause__) == (7, None)


@pytest.mark.parametrize("call", [lambda client, _: client.put("k", "v"), lambda _, grant: grant.lost.wait(1)])
def test_a_call_of_the_client_ends_the_gentle_phase(client: blocking.Coordination, call: Any) -> None:
    with interrupted(), client.lock("l", ttl=600) as grant:
        lose(client, grant)
        call(client, grant)
    assert client.get("k") is None


def test_the_gentle_phase_lasts_a_fifth_of_the_ttl(client: blocking.Coordination) -> None:
    with interrupted(), client.lock("l", ttl=3) as grant:
        began = time.monotonic()
        client.delete(grant.key)
        while True:
            work()
    assert time.monotonic() - began >= 0.6


@pytest.mark.parametrize("is_renewed", [True, False])
def test_a_loop_pauses_while_a_loss_is_near(client: blocking.Coordination, is_renewed: bool) -> None:
    def delay_renewal() -> None:
        lease._renewing.cancel()
        lease._extend(time.monotonic() - 500)
        grant._grant.on_give_up()  # this sets its timer anew
        is_near.set()

    def decide() -> None:
        time.sleep(0.3)
        steps.append("decided")
        lease._loop.call_soon_threadsafe(lease._extend, time.monotonic() - (0 if is_renewed else 540))

    steps = []
    is_near = threading.Event()
    with nullcontext() if is_renewed else interrupted(), client.lock("l", ttl=600) as grant:
        lease = grant._grant._lease
        lease._loop.call_soon_threadsafe(delay_renewal)
        is_near.wait()
        for number in range(2):
            steps.append("job")
            if number == 0:
                threading.Thread(target=decide).start()
    assert steps == ["job", "decided", "job"][: 3 if is_renewed else 2]


# ---- libraries and waits

LIBRARY = """
import time

def compute(before, steps):
    before()
    until = time.thread_time() + 0.25
    while time.thread_time() < until:
        pass
    steps.append("library")

def schedule(job):
    while True:
        job()
        time.sleep(0.001)

def locked(lock, function):
    with lock as grant:
        function(grant)

def serve(manager):
    with manager:
        pass

class Leader:
    def run(self, lock):
        with lock as grant:
            self.work(grant)
"""

PROGRAM = """
def spin(grant):
    expire(grant)
    while True:
        pass

def lead(lock):
    with lock as grant:
        spin(grant)
"""


def installed(directory: Path, name: str, source: str) -> Any:
    """Return a module like one that pip has put there."""
    (directory / f"{name}-1.dist-info").mkdir(parents=True)
    (directory / f"{name}-1.dist-info/RECORD").write_text(f"{name}.py,sha256=,1\n")
    module = ModuleType(name)
    module.__file__ = str(directory / f"{name}.py")
    module.expire = expire
    exec(compile(source, module.__file__, "exec"), vars(module))
    return module


@pytest.fixture(params=["site-packages", "target"])
def library(request: pytest.FixtureRequest, tmp_path: Path) -> Any:
    return installed(tmp_path / request.param, "library", LIBRARY)


def test_it_comes_when_a_library_returns(client: blocking.Coordination, library: Any) -> None:
    def hold() -> None:
        with interrupted(), client.lock("l", ttl=600) as grant:
            library.compute(threading.Timer(0.01, expire, [grant]).start, steps)
            work()

    steps: list[str] = []
    with ThreadPoolExecutor(1) as threads:
        threads.submit(hold).result()
    assert steps == ["library"]


def test_it_comes_in_a_job_that_a_library_calls(client: blocking.Coordination, library: Any) -> None:
    def hold() -> None:
        with interrupted(), client.lock("l", ttl=600) as grant:
            threading.Timer(0.05, expire, [grant]).start()
            library.schedule(lambda: len(""))

    with ThreadPoolExecutor(1) as threads:
        threads.submit(hold).result()


def test_an_installed_program_is_no_library(client: blocking.Coordination, library: Any, tmp_path: Path) -> None:
    program = installed(tmp_path / "site-packages", "program", PROGRAM)
    with interrupted():
        program.lead(client.lock("l"))
    with interrupted():
        library.locked(client.lock("l"), partial(program.spin))
    with interrupted():
        library.locked(helper(client.lock("l")), program.spin)
    subclass = type("Leader", (library.Leader,), {"__module__": "program", "work": staticmethod(program.spin)})
    with interrupted():
        subclass().run(client.lock("l"))


WAITS: dict[str, Callable[[], object]] = {
    "sleep": lambda: time.sleep(PATIENCE),
    "event": lambda: threading.Event().wait(PATIENCE),
    "child": lambda: subprocess.run(["sleep", str(PATIENCE)], capture_output=True, timeout=2 * PATIENCE),
    "queue": lambda: queue.SimpleQueue().get(timeout=PATIENCE),
}


@pytest.mark.parametrize("wait", WAITS)
def test_a_wait_of_the_main_thread_is_woken(client: blocking.Coordination, wait: str) -> None:
    with interrupted(), client.lock("l") as grant:
        threading.Timer(0.05, expire, [grant]).start()
        try:
            WAITS[wait]()
        except KeyboardInterrupt:
            pytest.fail("the program would exit")
        finally:
            woken = sys.exception()
    assert "in _on_signal" in "".join(traceback.format_tb(woken.__traceback__))


def test_the_prompt_of_a_debugger_is_not_woken(client: blocking.Coordination) -> None:
    def prompt(*_: object) -> None:
        sys.settrace(tracer)
        expire(grant)
        time.sleep(0.5)
        steps.append("continue")

    steps: list[str] = []
    tracer = sys.gettrace()
    with interrupted(), client.lock("l") as grant:
        sys.settrace(prompt)
        work()
    assert steps == ["continue"]


def test_the_programs_signal_handlers_stay_and_finish(client: blocking.Coordination) -> None:
    def handler(number: int, frame: object) -> None:
        expire(grant)
        work(0.25)
        steps.append(number)

    steps: list[int] = []
    signal.signal(signal.SIGURG, handler)
    try:
        before = list(map(signal.getsignal, signal.valid_signals()))
        with interrupted(), client.lock("l") as grant:
            threading.Timer(0.05, signal.pthread_kill, [threading.get_ident(), signal.SIGURG]).start()
            threading.Event().wait()
        assert list(map(signal.getsignal, signal.valid_signals())) == before
    finally:
        signal.signal(signal.SIGURG, signal.SIG_DFL)
    assert steps == [signal.SIGURG]


# ---- it never fails in silence


def test_a_block_that_cannot_be_protected_warns_once(client: blocking.Coordination, library: Any, caplog: Any) -> None:
    def dependency() -> Iterator[None]:
        with client.lock("l"):
            yield

    async def handler() -> None:
        with client.lock("l"):
            pass
        with client.lock("l"):
            await asyncio.sleep(0)

    interrupter._warn_once.cache_clear()
    for _ in range(2):
        list(dependency())
    stack = ExitStack()
    stack.enter_context(client.lock("l"))
    stack.close()
    library.serve(helper(client.lock("l")))
    asyncio.run(handler())
    reasons = [message.partition("because ")[2][:16] for message in caplog.messages]
    assert reasons == ["a generator hold", "no `with` statem", "its block is in ", "only the asyncio"]
    assert all(message.startswith(__file__) for message in caplog.messages)


@pytest.mark.parametrize("opcode", ["WITH_EXCEPT_START", "PUSH_EXC_INFO", "JUMP_BACKWARD", "YIELD_VALUE", "CALL"])
def test_unknown_bytecode_warns(
    client: blocking.Coordination, opcode: str, monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    class Renamed(dis.Bytecode):
        def __iter__(self) -> Iterator[dis.Instruction]:
            return (step._replace(opname="NEW") if step.opname == opcode else step for step in super().__iter__())

    caches = (statement.understands_python, statement.layout_of, interrupter._warn_once)
    with monkeypatch.context() as patches, ExitStack() as stack:
        patches.setattr(dis, "Bytecode", Renamed)
        for cache in caches:
            cache.cache_clear()
            stack.callback(cache.cache_clear)
        with client.lock("l"):
            assert "does not understand the bytecode" in caplog.text


def test_a_block_that_outlives_its_grant_is_logged(client: blocking.Coordination, caplog: Any) -> None:
    def hold() -> None:
        with interrupted(), client.lock("l", margin=0.3) as grant:
            threading.Timer(0.05, expire, [grant]).start()
            stuck.wait(PATIENCE)
            work()

    stuck = threading.Event()
    caplog.set_level(logging.ERROR, "balancer.client")
    with ThreadPoolExecutor(1) as threads:
        holder = threads.submit(hold)
        assert wait_until(lambda: caplog.messages, PATIENCE)
        stuck.set()
        holder.result()
    (message,) = caplog.messages
    assert message.startswith("the lock l is lost, but work under it goes on")
    assert "stuck.wait(PATIENCE)" in message


EXITS = """
import asyncio, sys, threading, time
from balancer.client import Coordination, LockLostError, blocking
from tests.integration.coordination.losses import expire

url, kind = sys.argv[1:]
terms = dict(ttl=3, margin=1, interrupt="exit")

def stuck():
    time.sleep(600)

def hold(work):
    with blocking.Coordination(url).lock(kind, **terms) as grant:
        threading.Timer(0.2, expire, [grant]).start()
        work()

async def hold_task(work):
    async with Coordination(url) as client, client.lock(kind, **terms) as grant:
        await work(client, grant)

async def block_loop(client, grant):
    stuck()

async def use_thread(client, grant):
    await asyncio.gather(asyncio.to_thread(stuck), client.delete(grant.key))

try:
    match kind:
        case "thread": threading.Thread(target=hold, args=[stuck]).start()
        case "started": hold(lambda: (threading.Thread(target=stuck).start(), stuck()))
        case "loop": asyncio.run(hold_task(block_loop))
        case "to_thread": asyncio.run(hold_task(use_thread))
        case "stops": hold(lambda: [len("") for _ in iter(int, 1)])
except LockLostError:
    time.sleep(1.5 if kind == "stops" else 600)
"""


@pytest.mark.ci
def test_exit_ends_the_process_only_if_work_goes_on(url: str, project: Path) -> None:
    def run(kind: str) -> tuple[int, bool]:
        command = [sys.executable, "-c", EXITS, url, kind]
        result = subprocess.run(command, cwd=project, capture_output=True, text=True, timeout=PATIENCE)
        return result.returncode, "the process exits" in result.stderr and "in stuck" in result.stderr

    for kind in ("thread", "started", "loop", "to_thread"):
        assert run(kind) == (1, True), kind
    assert run("stops") == (0, False)


def test_an_unknown_kind_of_interruption_is_refused(client: blocking.Coordination) -> None:
    with pytest.raises(ValueError, match="""True, False or "exit", not 'quit'"""):
        client.lock("l", interrupt="quit")
    with pytest.raises(ValueError, match="not 'no'"):
        client.election("l").campaign(interrupt="no")
