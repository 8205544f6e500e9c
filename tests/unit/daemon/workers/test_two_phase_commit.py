"""Either all workers apply a change, or none does."""

import asyncio
from collections.abc import Callable, Sequence

import pytest

from balancer.config.model import Config
from balancer.daemon.messages.worker import Abort, Commit, Done, Message, Prepare, Prepared
from balancer.daemon.processes.worker_process import RefusedError, WorkerError
from balancer.daemon.workers import two_phase_commit

PLAN = Prepare(7, Config(listeners=(), routes=(), pools=()), ())


class FakeWorker:
    """Answers Prepare according to `prepares`, and Commit according to `commits`. Records all messages."""

    def __init__(
        self,
        slot: int,
        *,
        prepares: Exception | None = None,
        commits: Exception | None = None,
        silent: bool = False,
        dies: bool = False,
    ) -> None:
        self.slot = slot
        self.alive = True
        self.killed = False
        self.got: list[str] = []
        self._prepares = prepares
        self._commits = commits
        self._silent = silent
        self._dies = dies

    async def build(self, plan: Prepare, *, idle: float) -> Message:
        return await self.request(plan, timeout=idle)

    async def request(self, message: Message, *, timeout: float) -> Message:
        self.got.append(type(message).__name__)
        failure = self._prepares if isinstance(message, Prepare) else self._commits
        if isinstance(message, Prepare) and self._silent:
            await asyncio.sleep(timeout)
            raise WorkerError(f"worker {self.slot}: no answer to Prepare within {timeout:g} s")
        await asyncio.sleep(0)
        if self._dies:
            self.alive = False
        if failure is not None:
            raise failure
        return Prepared(message.generation) if isinstance(message, Prepare) else Done()

    def send(self, message: Message) -> None:
        self.got.append(type(message).__name__)
        assert isinstance(message, Abort)
        assert message.generation == 7

    def kill(self) -> None:
        self.killed = True


def prepare(workers: Sequence[FakeWorker], timeout: float = 5.0) -> list[str]:
    return asyncio.run(two_phase_commit.prepare(workers, PLAN, idle=timeout))[0]


def test_no_worker_gets_an_abort_if_all_can_prepare() -> None:
    workers = [FakeWorker(slot) for slot in range(3)]
    assert prepare(workers) == []
    assert [worker.got for worker in workers] == [["Prepare"]] * 3


def test_a_preparation_without_workers_succeeds() -> None:
    assert prepare([]) == []


FAILURES: list[tuple[str, Callable[[], FakeWorker], list[str]]] = [
    (
        "a refusal",
        lambda: FakeWorker(1, prepares=RefusedError("c.pem: rubbish", "k.pem: rubbish")),
        ["c.pem: rubbish", "k.pem: rubbish"],
    ),
    (
        "a death that closes the channel",
        lambda: FakeWorker(1, prepares=WorkerError("worker 1: the channel closed")),
        ["worker 1: the channel closed; try again"],
    ),
    ("a death after its answer", lambda: FakeWorker(1, dies=True), ["worker 1 ended; try again"]),
    ("silence", lambda: FakeWorker(1, silent=True), ["worker 1: no answer to Prepare within 0.05 s; try again"]),
]


@pytest.mark.parametrize(("make", "problems"), [row[1:] for row in FAILURES], ids=[row[0] for row in FAILURES])
def test_the_failure_of_one_worker_aborts_the_change_on_all_workers(
    make: Callable[[], FakeWorker], problems: list[str]
) -> None:
    workers = [FakeWorker(0), make(), FakeWorker(2)]
    assert prepare(workers, timeout=0.05) == problems
    assert [worker.got for worker in workers if worker.alive] == [["Prepare", "Abort"]] * (
        sum(worker.alive for worker in workers)
    )
    assert not any(worker.killed for worker in workers)


def test_equal_refusals_are_reported_once_without_waiting_for_silent_workers() -> None:
    workers = [FakeWorker(slot, prepares=RefusedError("bad")) for slot in range(3)]
    assert prepare([*workers, FakeWorker(3, silent=True)], timeout=60.0) == ["bad"]


def test_an_internal_error_is_not_treated_as_a_failure_of_a_worker() -> None:
    with pytest.raises(ZeroDivisionError):
        prepare([FakeWorker(0, prepares=ZeroDivisionError())])


def test_a_worker_that_does_not_commit_is_killed_and_the_others_commit() -> None:
    workers = [FakeWorker(0), FakeWorker(1, commits=WorkerError("worker 1: gone")), FakeWorker(2)]
    asyncio.run(two_phase_commit.commit(workers, PLAN))
    assert [worker.got for worker in workers] == [["Commit"]] * 3
    assert [worker.killed for worker in workers] == [False, True, False]
    assert Commit(7).generation == PLAN.generation


def test_a_reload_is_repeated_only_if_a_worker_failed_and_no_worker_refused() -> None:
    def passing(*workers: FakeWorker) -> bool:
        return asyncio.run(two_phase_commit.prepare(workers, PLAN, idle=0.05))[1]

    assert not passing(FakeWorker(0))
    assert passing(FakeWorker(0), FakeWorker(1, silent=True))
    assert not passing(FakeWorker(0, prepares=RefusedError("bad")), FakeWorker(1, silent=True))
