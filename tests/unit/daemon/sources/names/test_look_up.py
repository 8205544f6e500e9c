"""Lookups by the system's resolver, with names that need no DNS server."""

import asyncio
import socket
import threading
from collections.abc import Awaitable, Callable

import pytest

from balancer.daemon.sources.names import look_up
from balancer.daemon.sources.names.look_up import Resolver, look_up_addresses
from balancer.transport.scheduling.threads import LookUpThreads


def test_the_systems_resolver_knows_localhost() -> None:
    answer = look_up_addresses("localhost")
    assert {"127.0.0.1", "::1"} & set(answer.found)
    assert len(set(answer.found)) == len(answer.found)
    assert not answer.failed


@pytest.mark.parametrize(
    ("error", "failed"),
    [
        (socket.gaierror(socket.EAI_NONAME, "Name or service not known"), False),
        (socket.gaierror(socket.EAI_NODATA, "No address associated with hostname"), False),
        (socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution"), True),
        (socket.gaierror(socket.EAI_FAIL, "Non-recoverable failure in name resolution"), True),
        (socket.gaierror(socket.EAI_SYSTEM, "System error"), True),
        (OSError(24, "Too many open files"), True),
    ],
)
def test_only_the_answer_of_a_dns_server_can_prove_that_a_name_has_no_address(
    monkeypatch: pytest.MonkeyPatch, error: OSError, failed: bool
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise error

    monkeypatch.setattr(look_up.socket, "getaddrinfo", fail)
    answer = look_up_addresses("app")
    assert (answer.found, answer.failed) == ((), failed)
    assert error.strerror is not None
    assert error.strerror in answer.error


def test_an_invalid_name_counts_as_a_failed_lookup() -> None:
    assert look_up_addresses("a" * 64 + ".example").failed


def run(most: int, work: Callable[[LookUpThreads], Awaitable[None]]) -> None:
    async def all_of_it() -> None:
        await work(LookUpThreads(most))

    asyncio.run(all_of_it())


def test_the_number_of_threads_is_limited_and_threads_are_used_again() -> None:
    names: set[str] = set()

    def note() -> int:
        names.add(threading.current_thread().name)
        return 1

    async def work(threads: LookUpThreads) -> None:
        assert sum(await asyncio.gather(*(threads.run(note) for _ in range(200)))) == 200

    run(3, work)
    assert 1 <= len(names) <= 3


def test_work_without_a_waiting_caller_is_not_started() -> None:
    done: list[str] = []
    go = threading.Event()

    async def work(threads: LookUpThreads) -> None:
        first = asyncio.ensure_future(threads.run(go.wait))
        second = asyncio.ensure_future(threads.run(lambda: done.append("second")))
        third = asyncio.ensure_future(threads.run(lambda: done.append("third")))
        await asyncio.sleep(0)
        second.cancel()
        await asyncio.sleep(0)
        go.set()
        await asyncio.gather(first, third)

    run(1, work)
    assert done == ["third"]


def test_an_event_loop_that_ended_does_not_wait_for_a_lookup() -> None:
    go = threading.Event()

    async def work(threads: LookUpThreads) -> None:
        asyncio.ensure_future(threads.run(go.wait)).cancel()

    run(1, work)
    go.set()


def test_a_slow_name_does_not_delay_other_names(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a slow name, the batch ends. The other names wait for the next batch, which may use another thread."""
    monkeypatch.setattr(look_up, "SLOW", -1.0)

    async def work() -> None:
        answers = await Resolver()({"localhost": (), "other.localhost": ()})
        assert list(answers) == ["localhost"]

    asyncio.run(work())
