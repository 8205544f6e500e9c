"""Checks the passwords of clients in a thread, and remembers the results.

Browsers send the password with each request, so nearly all results come from memory. The cache key is a keyed hash of
three values: the user name, the password, and the stored hash from the password file. So the password itself is not
kept, and the results stay valid if the file is replaced.

The key must contain the name, because all unknown names are checked against the same hash. Otherwise all unknown names
would share one cached result, and the fast answer would reveal that a name does not exist.

Clients can cause as many checks as they like. So the number of waiting checks is limited, and clients take turns: a
client that tries many passwords delays only itself.
"""

import asyncio
import hashlib
import os
import sys
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple

from balancer.proxy.gates.password_hashes import is_right
from balancer.routing.networks import client_identity

# One thread is enough: there is usually one worker for each core, and the event loop needs the core, too.
THREADS: Final = 1
# Waiting checks from one address. A whole office may share it, and after a restart no result is cached. With bcrypt at
# cost 10, the last one waits about 30 s.
CHECKS_PER_CLIENT: Final = 500
CHECKS_MAX: Final = 10 * CHECKS_PER_CLIENT  # so that a few addresses cannot fill the queue
RIGHT_MAX: Final = 20_000  # the limit for cached results of correct passwords; each takes about 150 bytes
WRONG_MAX: Final = 1000  # the limit for cached results of wrong passwords; programs often keep sending an old password
# A thread that runs Python code yields to the event loop after this many seconds. Python's default is 5 ms.
SWITCH_SECONDS: Final = 0.0005

type Check = asyncio.Future[bool]


class _Waiting(NamedTuple):
    """A check that has not begun."""

    digest: bytes
    password: bytes
    stored: bytes
    result: Check


class PasswordChecks:
    __slots__ = ("_busy", "_key", "_loop", "_results", "_threads", "_under_way", "_waiting")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._key = b""
        self._results: dict[bool, dict[bytes, None]] = {True: {}, False: {}}  # the oldest result is first
        self._under_way: dict[bytes, Check] = {}  # waiting or running
        self._waiting: dict[str, deque[_Waiting]] = {}  # by client; the first client is the next one
        self._busy = 0
        self._threads: ThreadPoolExecutor | None = None

    def known(self, name: bytes, password: bytes, stored: bytes) -> bool | None:
        """Return whether `stored` is a hash of `password`, or None if no result is cached for this name."""
        digest = self._digest(name, password, stored)
        if digest in self._results[True]:
            return True
        return False if digest in self._results[False] else None

    def begin(self, name: bytes, password: bytes, stored: bytes, client: str) -> Check | None:
        """Check whether `stored` is a hash of `password`. Return None if too many checks wait.

        Several requests can wait for the same result, so a caller must not cancel the check.
        """
        digest = self._digest(name, password, stored)
        check = self._under_way.get(digest)
        if check is not None:
            return check
        identity = client_identity(client)
        if len(self._under_way) >= CHECKS_MAX or len(self._waiting.get(identity, ())) >= CHECKS_PER_CLIENT:
            return None
        check = self._under_way[digest] = self._loop.create_future()
        self._waiting.setdefault(identity, deque()).append(_Waiting(digest, password, stored, check))
        self._go_on()
        return check

    def _digest(self, name: bytes, password: bytes, stored: bytes) -> bytes:
        if not self._key:
            self._key = os.urandom(32)
        return hashlib.blake2b(b"\0".join((stored, name, password)), key=self._key, digest_size=16).digest()

    def _go_on(self) -> None:
        while self._waiting and self._busy < THREADS:
            identity = next(iter(self._waiting))
            queue = self._waiting.pop(identity)
            one = queue.popleft()
            if queue:
                self._waiting[identity] = queue  # move this client to the end of the order
            self._busy += 1
            self._loop.create_task(self._run(one))

    async def _run(self, one: _Waiting) -> None:
        if self._threads is None:
            sys.setswitchinterval(SWITCH_SECONDS)
            self._threads = ThreadPoolExecutor(THREADS, "passwords")
        try:
            right = await self._loop.run_in_executor(self._threads, is_right, one.password, one.stored)
        except Exception as error:  # noqa: BLE001 - the waiting gate raises this error again
            one.result.set_exception(error)
        else:
            self._remember(one.digest, right=right)
            one.result.set_result(right)
        del self._under_way[one.digest]
        self._busy -= 1
        self._go_on()

    def _remember(self, digest: bytes, *, right: bool) -> None:
        results = self._results[right]
        if len(results) >= (RIGHT_MAX if right else WRONG_MAX):
            del results[next(iter(results))]
        results[digest] = None
