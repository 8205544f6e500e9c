"""`etcdctl lock` and `etcdctl elect` never have two holders, while one leader after the other is killed.

A process holds from the line in which it prints its key until it gets SIGINT. Both commands use Go's package
`concurrency`, as most programs for etcd do.
"""

import asyncio
import signal
from contextlib import suppress
from pathlib import Path
from time import monotonic

import pytest

from tests.support.etcd.etcdctl import Etcdctl
from tests.support.etcd.three_members import kill_leader, three_members
from tests.support.running.tiers import scaled

# The TTL of `elect` is 60 s too. A busy machine must not let the lease of a holder expire.
COMMANDS = (("lock", "--ttl=60", "lock"), ("elect", "election", "candidate"))
PATIENCE = 200.0  # the key of a process that failed while it waited stays for a TTL


class Contest:
    """Processes that run the same command again and again. Each holds for `hold` seconds."""

    def __init__(self, words: tuple[str, ...], hold: float) -> None:
        self.words = words
        self.turns = 0
        self.failures = 0
        self._hold = hold
        self._holder = ""
        self._taken = asyncio.Event()

    async def contend(self, etcdctl: Etcdctl) -> None:
        """Take turns until the task is canceled."""
        while True:
            async with etcdctl.running(*self.words) as process:
                assert process.stdout is not None
                key = (await process.stdout.readline()).decode().strip()
                if key:
                    await self._use(key)
                    with suppress(ProcessLookupError):
                        process.send_signal(signal.SIGINT)
                await process.communicate()
            if process.returncode:  # the Go client does not repeat a write whose member died
                self.failures += 1
                if key:
                    await etcdctl.run("lease", "revoke", key.rpartition("/")[2])

    async def _use(self, key: str) -> None:
        assert not self._holder, f"{key} and {self._holder} hold at the same time"
        self._holder = key
        self.turns += 1
        self._taken.set()
        await asyncio.sleep(self._hold)
        self._holder = ""

    async def next_turns(self, count: int) -> None:
        """Wait for so many new holders."""
        async with asyncio.timeout(PATIENCE):
            for _ in range(count):
                self._taken.clear()
                await self._taken.wait()


async def check(kind: str, folder: Path, *, seconds: float, hold: float) -> None:
    contests = [Contest(words, hold) for words in COMMANDS]
    kills, end = 0, monotonic() + seconds

    async def turns(count: int) -> None:
        await asyncio.gather(*(contest.next_turns(count) for contest in contests))

    with three_members(kind, folder) as members:
        async with asyncio.TaskGroup() as group:
            programs = [Etcdctl(version, members.urls) for version in ("3.4", "3.5", "3.5")]
            tasks = [group.create_task(contest.contend(program)) for contest in contests for program in programs]
            while not kills or monotonic() < end:
                await turns(2)
                await asyncio.sleep(hold * (kills % 10) / 9)  # some kills meet a handover
                killed = await asyncio.to_thread(kill_leader, members)
                kills += 1
                await turns(3)
                await asyncio.to_thread(members.restart, killed)
            for task in tasks:
                task.cancel()
    print(f"{kills} kills;", *(f"{one.words[0]}: {one.turns} turns, {one.failures} failures;" for one in contests))


@pytest.mark.full(small="test_locks_and_elections_continue_after_the_leader_is_killed")
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(("kind", "seconds"), [("ours", scaled(60)), ("etcd", 30)])
async def test_locks_and_elections_have_one_holder_while_leaders_are_killed(
    tmp_path: Path, kind: str, seconds: float
) -> None:
    await check(kind, tmp_path, seconds=seconds, hold=0.7)


@pytest.mark.ci
async def test_locks_and_elections_continue_after_the_leader_is_killed(tmp_path: Path) -> None:
    await check("ours", tmp_path, seconds=0, hold=0.2)
