"""A cluster lives with only one file and one token on each machine. With `-s`, the tests print how long steps take."""

import asyncio
import contextlib
import os
import shutil
import statistics
from collections import defaultdict
from collections.abc import Iterable, Sequence
from pathlib import Path
from random import Random, SystemRandom
from time import monotonic

import pytest

from balancer.client import Coordination
from balancer.client.errors import CoordinationError
from balancer.client.kv import prefix_range
from balancer.cluster.store.requests import RangeRequest
from balancer.cluster.store.responses import KeyValue, RangeResponse
from balancer.cluster.store.revision_log import FIRST
from tests.integration.coordination.real_clients import PREFIX, History, Writer
from tests.integration.coordination.real_history import Finding, check
from tests.integration.coordination.real_machines import (
    PATIENCE,
    SITE_NAME,
    Capture,
    Machine,
    eventually,
    members_at,
    prepared_machines,
    visitor_tls,
)
from tests.integration.coordination.real_network import PEER_PORT
from tests.simulation.cluster.history import Operation
from tests.support.clients.steady_load import SteadyLoad
from tests.support.network.certificates import issued
from tests.support.running.polling import until

pytestmark = [
    pytest.mark.real_part("ip"),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can give each machine a network of its own"),
]

PAGE = b"the front page of the shop"
SITE = f"""\
listeners:
  web:
    bind: 0.0.0.0:443
    tls: {{certificates: [{{cert: "cluster:site.pem", key: "cluster:site.key"}}]}}
routes:
  - {{name: front, respond: {{status: 200, body: {PAGE.decode()}}}}}
"""
LOCK = "held-all-the-time"
VALUE = b"a value that only members may see"


async def until_members(machines: Sequence[Machine], voters: int) -> None:
    """Wait until each of these machines knows exactly them as members."""
    for machine in machines:

        async def knows_all(machine: Machine = machine) -> bool:
            members = await members_at(machine)
            votes = sum(not member.isLearner for member in members.values())
            return members.keys() == {each.ip for each in machines} and votes == voters

        await eventually(knows_all)


async def until_served(machine: Machine) -> float:
    """Return the seconds from the machine's start until it serves the site."""

    async def serves() -> bool:
        return await machine.page() == PAGE

    await eventually(serves)
    return monotonic() - machine.started_at


async def leader_of(machines: Sequence[Machine]) -> Machine:
    async with Coordination([machines[0].url], timeout=PATIENCE) as client:
        members = await client.members(linearizable=True)
        (status,) = await client.status_at([machines[0].url])
    assert status.status is not None
    (name,) = (member.name for member in members if status.status.leader == member.ID)
    return next(machine for machine in machines if machine.ip == name)


async def push_site(machine: Machine, machines: Sequence[Machine]) -> bytes:
    """Returns the private key of the site. No file of the site stays on the machine."""
    pair = issued(SITE_NAME, *(each.ip for each in machines))
    files = {"site.pem": pair.cert, "site.key": pair.key, "site.yaml": SITE.encode()}
    for name, content in files.items():
        (machine.etc / name).write_bytes(content)
    await machine.must("secret", "put", "site.pem", "./site.pem", "site.key", "./site.key")
    await machine.must("config", "push", "site.yaml")
    for name in files:
        (machine.etc / name).unlink()
    return pair.key


class Story:
    """The operator's steps. A machine has visitors from its first page until it loses power."""

    def __init__(self, machines: Sequence[Machine], history: History) -> None:
        self.machines = machines
        self.loads: list[SteadyLoad] = []
        self._history = history
        self._visited: dict[Machine, SteadyLoad] = {}

    async def visit(self, machine: Machine) -> float:
        seconds = await until_served(machine)
        load = SteadyLoad((machine.ip, 443), clients=2, body=PAGE, pause=0.05, tls=visitor_tls())
        self._visited[machine] = load.__enter__()
        self.loads.append(load)
        return seconds

    async def power_off(self, machines: Iterable[Machine]) -> None:
        machines = list(machines)
        for machine in machines:
            if load := self._visited.pop(machine, None):
                await asyncio.to_thread(load.stop)
        for machine in machines:
            machine.power_off()

    async def go_on(self) -> None:
        """Wait for further writes, and for further pages at each running machine."""
        counts = self._history.counts
        writes = counts["put"] + 10
        await until(lambda: counts["put"] >= writes, PATIENCE, pause=0.05)
        for load in self._visited.values():
            await asyncio.to_thread(load.go_on, 5)

    async def join(self, machine: Machine, voters: int) -> None:
        machine.start()
        print(f"a new machine serves the site after {await self.visit(machine):.1f} s")
        await until_members([*self._visited], voters)
        await self.go_on()

    async def replace(self, machine: Machine, what: str) -> None:
        witness = next(each for each in self.machines if each is not machine)
        old = (await members_at(witness))[machine.ip]
        assert not old.isLearner
        await self.power_off([machine])
        machine.wipe()
        machine.start()

        async def votes() -> bool:
            new = (await members_at(witness)).get(machine.ip, old)
            return new.ID != old.ID and not new.isLearner

        visiting = asyncio.ensure_future(self.visit(machine))
        await eventually(votes)
        print(f"{what} votes after {monotonic() - machine.started_at:.1f} s, and serves after {await visiting:.1f} s")
        await until_members(self.machines, 5)
        await self.go_on()

    async def rotate_token(self) -> list[bytes]:
        """Returns the old and the new token."""
        first = self.machines[0]
        await first.must("cluster", "token", "cluster.token", "--rotate")
        tokens = (first.etc / "cluster.token").read_bytes().split()
        await self._copy_token()

        async def may_finish() -> bool:
            _, output = await first.run("status")
            return "is no longer needed" in output

        await eventually(may_finish)
        await first.must("cluster", "token", "cluster.token", "--finish")
        await self._copy_token()
        return tokens

    async def _copy_token(self) -> None:
        first, *others = self.machines
        for machine in others:
            shutil.copy(first.etc / "cluster.token", machine.etc)
            await self.go_on()

    async def reboot_all(self) -> None:
        before = await members_at(self.machines[0])
        await self.power_off(self.machines)
        alone, *others = self.machines
        alone.start()
        print(f"without a majority, a rebooted machine serves after {await self.visit(alone):.1f} s")
        for machine in others:
            machine.start()
        await asyncio.gather(*map(self.visit, others))
        await until_members(self.machines, 5)
        after = await members_at(alone)
        assert {member.ID for member in after.values()} == {member.ID for member in before.values()}
        await self.go_on()


async def record_changes(client: Coordination, changes: dict[int, dict[bytes, KeyValue]]) -> None:
    """Collect the changes of the writers' keys by revision, until cancelled."""
    while True:
        with contextlib.suppress(CoordinationError):
            async with client.watch(PREFIX, prefix=True, start_revision=max(changes, default=FIRST)) as watch:
                async for event in watch:
                    changes[event.kv.mod_revision][event.kv.key] = event.kv
        await asyncio.sleep(0.1)


async def check_history(
    history: History, changes: dict[int, dict[bytes, KeyValue]], machines: Sequence[Machine]
) -> Finding:
    async with Coordination([machines[0].url], timeout=PATIENCE) as client:
        put = Operation(0, "put", PREFIX + b"last", monotonic(), value=history.value(0), done=True)
        put.revision = last = (await client.put(put.key, put.value or b"")).header.revision
        put.returned = monotonic()
        history.operations.append(put)
    await until(lambda: last in changes, PATIENCE)
    began = monotonic()
    finals: dict[str, RangeResponse] = {}
    for machine in machines:
        async with Coordination([machine.url], timeout=PATIENCE) as client:
            finals[machine.name] = await client.range(RangeRequest(*prefix_range(PREFIX)))
    revisions = [tuple(changes.get(revision, {}).values()) for revision in range(FIRST, last + 1)]
    return await asyncio.to_thread(check, history, revisions, finals, (began, monotonic()))


async def live(folder: Path) -> None:
    async with prepared_machines(folder, 5, listed=3) as (network, machines), contextlib.AsyncExitStack() as stack:
        capture = stack.enter_context(contextlib.closing(Capture(network)))
        history = History()
        story = Story(machines, history)
        stack.push_async_callback(story.power_off, machines)
        founders = SystemRandom().sample(machines[:3], 3)
        print("the order of the start:", *(machine.name for machine in founders))
        for machine in founders:
            machine.start()
            await until(machine.has_started, PATIENCE, pause=0.1)
        await until_members(founders, 3)
        await founders[0].must("cluster", "status", "--wait", f"{PATIENCE:.0f}")

        urls = [machine.url for machine in machines]
        single = [await stack.enter_async_context(Coordination([url], timeout=2.0, exactly_once=False)) for url in urls]
        roaming = await stack.enter_async_context(Coordination(urls, timeout=PATIENCE))
        holder = await stack.enter_async_context(Coordination(urls, timeout=PATIENCE))
        changes: dict[int, dict[bytes, KeyValue]] = defaultdict(dict)
        async with holder.lock(LOCK, ttl=PATIENCE, interrupt=False) as grant, asyncio.TaskGroup() as group:
            rival = group.create_task(roaming.lock(LOCK, ttl=PATIENCE).acquire())
            recording = group.create_task(record_changes(roaming, changes))
            writers = [Writer(1, single, history, Random()), *(Writer(n, [roaming], history, Random()) for n in (2, 3))]
            writing = [group.create_task(writer.run(0.1)) for writer in writers]
            await holder.put("visible/to/members", VALUE)

            key = await push_site(founders[0], machines)
            await asyncio.gather(*map(story.visit, founders))
            await story.go_on()
            await story.join(machines[3], voters=3)
            await story.join(machines[4], voters=5)
            leader = await leader_of(machines)
            await story.replace(next(each for each in founders if each is not leader), "a wiped follower")
            await story.replace(await leader_of(machines), "the leader's replacement")
            tokens = await story.rotate_token()
            await story.reboot_all()
            await story.replace(machines[4], "a machine that never had the old token")

            history.stopping = True
            await asyncio.gather(*writing)
            print(await check_history(history, changes, machines), dict(history.counts))
            assert (await holder.txn([grant.guard], then=[])).succeeded
            assert grant.held
            assert not rival.done()
            rival.cancel()
            recording.cancel()

        await machines[0].must("cluster", "status", "--wait", f"{PATIENCE:.0f}")
        await machines[0].must("status", "--cluster")
        _, probe = await asyncio.open_connection(machines[0].ip, PEER_PORT)
        with contextlib.closing(probe):
            probe.write(b"the capture sees plain text")
            await until(lambda: b"the capture sees plain text" in capture.data[-1_000_000:], PATIENCE, pause=0.1)
    print(f"{sum(load.answered for load in story.loads)} pages, {len(capture.data):,} bytes between members")
    assert [failure for load in story.loads for failure in load.failures] == []
    private = [PREFIX, b"/balancer/", b"visible/to", VALUE, LOCK.encode(), PAGE, key.splitlines()[1], *tokens]
    assert [text for text in private if text in capture.data] == []


@pytest.mark.full(small="test_machines_that_are_not_listed_join_and_serve_the_site")
@pytest.mark.both_engines
@pytest.mark.timeout(900)
def test_no_request_write_or_lock_is_lost_in_the_life_of_a_cluster(tmp_path: Path) -> None:
    asyncio.run(live(tmp_path))


async def time_writes(machine: Machine, leader: Machine, count: int) -> str:
    """Make one write after the other. The leader's CPU time includes its heartbeats in the meantime."""
    seconds = []
    async with Coordination([machine.url], timeout=PATIENCE) as client:
        await client.put("measured", VALUE)  # it also opens the connection and the session
        cpu_before = leader.member_cpu_seconds()
        for _ in range(count):
            began = monotonic()
            await client.put("measured", VALUE)
            seconds.append(monotonic() - began)
        cpu = (leader.member_cpu_seconds() - cpu_before) / count
    median, mean = statistics.median(seconds), statistics.mean(seconds)
    return f"{median * 1000:.2f} ms (median), {mean * 1000:.2f} ms (mean), {cpu * 1000:.2f} ms of the leader's CPU"


async def print_write_times(machines: Sequence[Machine], count: int) -> None:
    leader, members = await leader_of(machines), await members_at(machines[0])
    others = {"a learner" if members[each.ip].isLearner else "a voter": each for each in machines if each is not leader}
    for role, machine in ({"the leader": leader} | others).items():
        print(f"with {len(machines)} balancers, a write at {role} takes {await time_writes(machine, leader, count)}")


async def grow(folder: Path, listed: int, count: int, writes: int) -> None:
    async with prepared_machines(folder, count, listed) as (_, machines):
        for machine in machines[:listed]:
            machine.start()
        await until_members(machines[:listed], listed)
        await push_site(machines[0], machines)
        for size, machine in enumerate(machines[listed:], listed + 1):
            machine.start()
            print(f"machine {size} serves the site after {await until_served(machine):.1f} s")
            if size in (5, count):
                await until_members(machines[:size], voters=min(5, (size - 1) | 1))
                await print_write_times(machines[:size], writes)


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("listed", "count"), [(1, 2), pytest.param(3, 20, marks=pytest.mark.full)])
def test_machines_that_are_not_listed_join_and_serve_the_site(tmp_path: Path, listed: int, count: int) -> None:
    asyncio.run(grow(tmp_path, listed, count, writes=25 * count))
