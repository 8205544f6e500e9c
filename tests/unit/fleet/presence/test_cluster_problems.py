"""Balancers list what is wrong at the others, and tell each incident once. They share a virtual cluster."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from balancer.admin.problems import kinds
from balancer.admin.problems.kinds import Problem
from balancer.admin.status import Lately
from balancer.cluster.store.responses import KeyValue
from balancer.config import model
from balancer.config.model.pools import Rollout
from balancer.daemon.admin import own_report
from balancer.daemon.admin.problem_view import ProblemView
from balancer.daemon.notify import notifier
from balancer.daemon.notify.webhook import WebhookError
from balancer.fleet.keys import NODES, REPORTS, SERVERS
from balancer.fleet.presence import differing_pools as releases
from balancer.fleet.presence import incidents, reports
from balancer.fleet.presence.cluster_problems import ClusterProblems
from balancer.fleet.presence.membership import Membership
from balancer.fleet.presence.roster import Roster
from balancer.fleet.presence.told_incidents import ToldIncidents
from tests.unit.fleet.virtual_store import Store, run, until

DEAD = kinds.BY_STATE["unhealthy"].problem("it refuses connections", pool="app", backend="a")
CRASH = kinds.WORKER_FAILED.problem("worker 1 has crashed")
AFTER = 4.0
WHILE = 16.0  # enough for a report, `after`, and a message that would repeat another one


def config(host: str = "10.0.0.1", **pool: Any) -> model.Config:
    app = model.Pool(name="app", backends=(model.Backend(name="a", host=host, port=80),), **pool)
    return model.Config(pools=(app,), listeners=(None,), routes=())


class Balancer:
    """The real parts, with a stand-in for the daemon's `AdminView`. `own` are the problems that it finds."""

    def __init__(self, store: Store, name: str, *, notifies: bool) -> None:
        self.own: list[Problem] = []
        self.config = config()
        self.not_ready: str | None = None
        self.versions: dict[str, int] = {}
        self.on_trial = False
        self.served: dict[str, str] = {}
        self.fingerprint = SimpleNamespace(of=lambda _config: asyncio.sleep(0, ""))
        keys = store.keys(name, embedded=False)
        self.link, self.nodes, self.token = keys.link, keys.nodes, keys.token
        self.report = own_report.OwnReport(self, self, lambda: self.served)
        self.reports = reports.Reports(keys, self.report.current)
        self.membership = Membership(self.link, self.nodes)
        self.releases = releases.Releases(keys, self.reports)
        self.roster = Roster(self.link, self.nodes, self.reports, self.membership, self.releases)
        self.problems = ClusterProblems(self.nodes, self.reports, self.roster, self.releases, lambda: self.config)
        self.told = ToldIncidents(keys)
        self.problem_view = ProblemView(
            None, SimpleNamespace(latest_attempts=list, latest=list), self.problems.of_others
        )
        self.follower = SimpleNamespace(numbers=lambda: self.versions, is_on_trial=lambda: self.on_trial)
        self.notifier = notifier.Notifier(self.survey, self.problem_view.onsets, self)
        self.notifier.configure(model.Notify(url=f"https://chat.test/{name}", after=AFTER) if notifies else None)
        parts = (self.nodes, self.reports, self.releases, self.roster, self.told, self.notifier)
        self._tasks = [*(asyncio.create_task(each.run()) for each in parts)]
        self._tasks.append(asyncio.create_task(self.roster.stay_known()))

    async def survey(self) -> list[Problem]:
        return await self.problem_view.listed([*self.own, *self.membership.problems()], [])

    async def last_minute(self) -> Lately:
        return Lately()

    def overrides(self) -> list[object]:
        return []

    def why_not_ready(self) -> str | None:
        return self.not_ready

    async def listed(self) -> list[tuple[str, ...]]:
        return [(each.kind, *each.balancers) for each in await self.survey()]

    async def stop(self) -> None:
        if tasks := [task for task in self._tasks if task.cancel()]:
            await self.link.close()
            await asyncio.wait(tasks)


class Chat:
    def __init__(self) -> None:
        self.messages: list[dict[str, Any]] = []
        self.refuses: set[str] = set()

    async def post(self, settings: model.Notify, body: bytes) -> None:
        sender = settings.url.rpartition("/")[2]
        await asyncio.sleep(0.5)
        if sender in self.refuses:
            raise WebhookError("the webhook cannot be reached")
        self.messages.append(json.loads(body) | {"sender": sender})

    async def news(self, seconds: float = WHILE) -> list[str]:
        """Wait, and return what was told since the last call."""
        await asyncio.sleep(seconds)
        messages, self.messages = self.messages, []
        self.last = messages
        return sorted(f"{part} {one['kind']}" for each in messages for part in ("began", "ended") for one in each[part])


@pytest.fixture
def chat(monkeypatch: pytest.MonkeyPatch) -> Chat:
    made = Chat()
    monkeypatch.setattr(notifier, "post", made.post)
    for module in ("notify.notifier", "admin.own_report", "admin.problem_view"):
        monkeypatch.setattr(f"balancer.daemon.{module}.monotonic", lambda: asyncio.get_running_loop().time())
    monkeypatch.setitem(vars(NODES), "lease", 6.0)  # fewer renewals
    return made


@asynccontextmanager
async def three(store: Store, notifying: str = "n1 n2 n3") -> AsyncIterator[list[Balancer]]:
    made = [Balancer(store, name, notifies=name in notifying) for name in ("n1", "n2", "n3")]
    try:
        await until(lambda: all(sum(one.ready for one in each.reports.of_live().values()) == 3 for each in made))
        yield made
    finally:
        for each in made:
            await each.stop()


async def revision(store: Store) -> int:
    return (await store.client()[0].get_prefix(REPORTS.prefix)).header.revision


def test_a_balancer_lists_what_only_others_have(chat: Chat) -> None:
    async def scenario(store: Store) -> None:
        async with three(store, "") as (first, second, third):
            second.own = [DEAD]
            third.not_ready = "no worker"
            await asyncio.sleep(7)
            assert await first.listed() == [("balancer_failing", "n2"), ("balancer_not_ready", "n3")]
            assert (await first.survey())[0].text == "at n2, pool app: a: it refuses connections"
            await asyncio.sleep(7)
            before = await revision(store)
            second.own = [msgspec.structs.replace(DEAD, text="7 connections were refused")]
            await asyncio.sleep(7)
            assert await revision(store) == before
            first.own = [DEAD]
            await third.stop()
            await asyncio.sleep(2)
            assert await first.listed() == [(DEAD.kind,), ("balancer_missing", "n3")]
            await store.client()[0].delete("/balancer/known/n3")
            await asyncio.sleep(2)
            assert await first.listed() == [(DEAD.kind,)]
            first.link.wire.cut()
            await until(lambda: first.nodes.lease is None)
            assert await first.listed() == [(DEAD.kind,), ("cut_off",)]

    run(scenario)


def test_the_table_of_balancers_names_certificates_that_differ(chat: Chat) -> None:
    async def scenario(store: Store) -> None:
        async with three(store, "") as (first, second, third):
            old = {"a.test": "old", "www.a.test": "old", "b.test": "same"}
            first.served = third.served = old
            second.served = old | {"a.test": "new", "www.a.test": "new", "c.test": "only here"}
            await until(lambda: first.releases.certificates, 30)
            table = await first.roster.status(await first.report.current())
            assert table.differences == ("the certificates for a.test and 1 more differ: old at n1, n3; new at n2",)
            assert await first.listed() == []
            second.served = old
            await until(lambda: not first.releases.certificates, 30)

    run(scenario)


def test_different_servers_are_a_problem_unless_they_are_local_or_moving(chat: Chat) -> None:
    async def scenario(store: Store) -> None:
        async with three(store, "") as (first, second, _):
            assert not (await store.client()[0].get_prefix(SERVERS.prefix)).kvs
            second.config = config("10.0.0.2")
            await until(lambda: first.releases.problems and second.releases.problems)
            [problem] = await first.survey()
            assert (problem.pool, problem.balancers) == ("app", ("n2",))
            assert problem.text.endswith("10.0.0.1:80 at n1, n3; 10.0.0.2:80 at n2")
            assert (await second.roster.status(await second.report.current())).differences
            first.versions = {"site": 1}
            rollout = Rollout(version="v", new=("a",), percent=10, lenders=())
            for excuse in (
                {"config": config("127.0.0.1")},
                {"config": config("10.0.0.2", rollout=rollout)},
                {"versions": {"site": 2}},
                {"on_trial": True},
            ):
                vars(second).update({"config": config("10.0.0.2"), "versions": {}, "on_trial": False} | excuse)
                await asyncio.sleep(7)
                assert await first.listed() == [], excuse

    run(scenario)


def test_an_incident_that_all_see_is_told_once_also_if_its_sender_dies(chat: Chat) -> None:
    async def scenario(store: Store) -> None:
        async with three(store) as balancers:
            for each in balancers:
                each.own = [DEAD]
            assert await chat.news() == ["began backend_unhealthy"]
            sender = next(each for each in balancers if each.link.name == chat.last[0]["sender"])
            await sender.stop()
            assert await chat.news() == ["began balancer_missing"]
            for each in balancers:
                each.own = []
            assert await chat.news() == ["ended backend_unhealthy"]
            balancers.append(Balancer(store, sender.link.name, notifies=True))
            assert await chat.news(70) == ["ended balancer_missing"]

    run(scenario)


def test_an_incident_is_told_for_a_balancer_without_notify_or_with_a_failing_webhook(chat: Chat) -> None:
    async def scenario(store: Store) -> None:
        async with three(store, "n1 n2") as balancers:
            first, second, third = balancers
            chat.refuses = {"n1"}
            third.own = [DEAD, CRASH]
            assert await chat.news() == ["began backend_unhealthy", "began worker_failed"]
            assert "at n3, pool app: a: it refuses" in chat.last[0]["text"]
            first.own = [CRASH]
            assert await chat.news() == ["began worker_failed"]
            await second.stop()
            third.own = []
            balancers.append(Balancer(store, "n2", notifies=True))
            assert await chat.news(70) == ["ended backend_unhealthy", "ended worker_failed"]

    run(scenario)


def test_a_balancer_that_is_cut_off_reports_itself_and_ends_nothing_of_others(chat: Chat) -> None:
    async def scenario(store: Store) -> None:
        async with three(store) as (first, _, third):
            first.own = [CRASH]
            assert await chat.news() == ["began worker_failed"]
            third.link.wire.snap()
            third.own = [DEAD]
            assert await chat.news(30) == ["began backend_unhealthy", "began balancer_missing", "began cut_off"]
            third.link.wire.mend()
            assert await chat.news(30) == ["ended balancer_missing", "ended cut_off"]
            third.own = []
            assert await chat.news() == ["ended backend_unhealthy"]

    run(scenario)


def test_a_backend_on_loopback_is_an_incident_of_its_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    def ids(host: str) -> set[str]:
        found = set()
        for machine in ("one", "other"):
            monkeypatch.setattr(incidents, "_machine", lambda: machine)  # noqa: B023
            found.add(incidents.IncidentIds(machine).of("key", DEAD, config(host)))
        return found

    assert (len(ids("10.0.0.1")), len(ids("127.0.0.1"))) == (1, 2)


def test_a_report_with_a_thousand_long_problems_stays_readable(chat: Chat) -> None:
    async def scenario(store: Store) -> None:
        async with three(store, "") as (first, _, _):
            first.own = [kinds.ROLE_MISSING.problem("\N{FIRE}" * 999, pool=f"{n}" * 60) for n in range(1000)]
            await first.survey()
            assert REPORTS.decode(KeyValue(value=REPORTS.encode(await first.report.current()))).problems_total == 1000

    run(scenario)
