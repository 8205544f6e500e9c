"""DNS lookups by the system's resolver, which uses /etc/hosts, DNS servers and everything else in nsswitch.conf.

If no DNS server answers, the resolver blocks for half a minute. So lookups run in threads, and the daemon can stop
without waiting for these threads.
"""

import asyncio
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from threading import Semaphore, Thread
from typing import Any, NamedTuple

from balancer.clock import monotonic
from balancer.config.model import SERVICE
from balancer.daemon.sources.names import dns_queries
from balancer.daemon.sources.names.known_name import Answer
from balancer.daemon.sources.names.look_up_schedule import THREADS

SLOW = 0.5
"""A lookup that takes longer than this many seconds is a sign that a DNS server has a problem."""


# getaddrinfo(3) returns these error numbers if a DNS server says that a name does not exist or has no address. glibc
# returns the last two numbers only on request, and Python does not define them on all systems.
_NO_ADDRESS = frozenset(
    getattr(socket, name) for name in ("EAI_NONAME", "EAI_NODATA", "EAI_ADDRFAMILY") if hasattr(socket, name)
)


def look_up_addresses(host: str) -> Answer:
    """Return all IP addresses of a name in the order that the system prefers. This function blocks."""
    try:
        entries = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        return Answer(error=error.strerror or str(error), failed=error.errno not in _NO_ADDRESS)
    except (OSError, UnicodeError) as error:  # a label with more than 63 characters causes a UnicodeError
        return Answer(error=str(error), failed=True)
    return Answer(tuple(dict.fromkeys(str(address[0]) for *_, address in entries)))


type Questions = Mapping[str, Sequence[str]]
"""The names to look up, each with the DNS servers to ask. An empty list of servers means the system's resolver."""


class Resolver:
    """Looks up names in threads: host names, and `srv:NAME` for SRV records."""

    def __init__(self) -> None:
        self._threads = LookUpThreads(THREADS)

    async def __call__(self, questions: Questions) -> dict[str, Answer]:
        """Look up the names one after the other in one thread. If a lookup takes SLOW seconds, skip the rest."""
        return await self._threads.run(partial(_look_up_several, questions))


def _look_up_several(questions: Questions) -> dict[str, Answer]:
    answers: dict[str, Answer] = {}
    for name, servers in questions.items():
        began = monotonic()
        answers[name] = _look_up(name, servers)
        if monotonic() - began > SLOW:
            break
    return answers


def _look_up(name: str, servers: Sequence[str]) -> Answer:
    """Look up a name at the DNS servers in `servers`.

    If there are none, or if they do not know the name, ask the system's resolver.
    """
    if name.startswith(SERVICE):
        return dns_queries.look_up_service(name.removeprefix(SERVICE), servers)
    if servers:
        answer = dns_queries.look_up_host(name, servers)
        if answer.found or answer.failed:
            return answer
    return look_up_addresses(name)


class _Job(NamedTuple):
    """Work for a thread, and the future that gets the result."""

    work: Callable[[], Any]
    result: asyncio.Future[Any]


class LookUpThreads:
    """A pool of up to `most` threads, which start on demand.

    Even a blocked thread does not delay the end of the process.
    """

    def __init__(self, most: int) -> None:
        self._most = most
        self._count = 0
        self._jobs: SimpleQueue[_Job] = SimpleQueue()
        self._idle = Semaphore(0)

    async def run[T](self, work: Callable[[], T]) -> T:
        """Run `work()` in a thread and return its result. If the call is cancelled before a thread is free, `work` does
        not run.
        """
        result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._jobs.put(_Job(work, result))
        if not self._idle.acquire(blocking=False) and self._count < self._most:
            self._count += 1
            Thread(target=self._serve, name=f"look-up {self._count}", daemon=True).start()
        return await result

    def _serve(self) -> None:
        while True:
            try:
                job = self._jobs.get_nowait()
            except Empty:
                self._idle.release()
                job = self._jobs.get()
            if not job.result.cancelled():
                done: list[Any] = []
                try:
                    done.append(job.work())
                # After an unexpected error, the thread ends with a traceback. Set a result even then, or the caller
                # would wait for ever.
                finally:
                    with suppress(RuntimeError):  # the event loop is closed because the daemon ends
                        job.result.get_loop().call_soon_threadsafe(_settle, job.result, done)


def _settle(result: asyncio.Future[Any], done: list[Any]) -> None:
    if result.cancelled():
        return
    if done:
        result.set_result(done[0])
    else:
        result.set_exception(RuntimeError("a look-up ended with an error of the program; standard error has it"))
