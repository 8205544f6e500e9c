"""Several balancers share one certificate, on a virtual clock. Only one of them orders it, the key is stored only in
encrypted form, and no balancer waits for ever.
"""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from balancer.daemon.acme.automatic_certificates import PLACEHOLDER
from balancer.daemon.acme.messages import Answer, Order, Question
from balancer.fleet.renewal import Renewal
from tests.support.network.certificates import Pair, issued
from tests.unit.daemon.acme.scene import ANSWER, Scene
from tests.unit.fleet.virtual_store import Store, VirtualLink, run, until, watching


@pytest.fixture(autouse=True)
def _virtual_wall_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    began = time.time()
    for module in ("automatic_certificates", "certificate_orders", "shared_orders"):
        monkeypatch.setattr(f"balancer.daemon.acme.{module}.wall", lambda: began + asyncio.get_running_loop().time())


class Balancer(Scene):
    """One of several balancers. When the authority checks its order, `others` must know the answer, too."""

    link: VirtualLink

    def __init__(
        self, store: Store, folder: Path, name: str, *answers: Pair, shares: bool = True, tokens: str = ""
    ) -> None:
        keys = store.keys(name, token=watching(*tokens.split()) if tokens else None)
        self.link = cast("VirtualLink", keys.link)
        self.others: list[Balancer] = []
        parts = SimpleNamespace(keys=keys)
        (folder / "secret").write_text("s" * 64)
        more = f", shared_secret_file: {folder}/secret" if shares else ""
        super().__init__(folder / name, *answers, more=more, parts=cast(Any, parts))

    async def ask(self, question: Question, publish: Any = None) -> Answer:
        if isinstance(question, Order):

            async def spread(challenge: Any) -> None:
                await publish(challenge)
                assert all(one.workers.known == {"token": ANSWER} for one in self.others)

            return await super().ask(question, spread)
        return await super().ask(question)


@asynccontextmanager
async def running(*balancers: Balancer) -> AsyncIterator[None]:
    tasks = []
    for one in balancers:
        await one.reapply()
        tasks.append(asyncio.create_task(one.certificates.run()))
    try:
        yield
    finally:
        for one in balancers:
            one.link.wire.mend()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def test_one_balancer_orders_a_certificate_for_all_balancers(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        pair = issued("a.com")
        balancers = [Balancer(store, tmp_path, name, pair) for name in ("n1", "n2", "n3")]
        for one in balancers:
            one.others = [other for other in balancers if other is not one]
        async with running(*balancers):
            await until(lambda: all(one.shown == ["a.com.pem"] for one in balancers), 60)
            assert sum(len(one.asked) for one in balancers) == 1
            contents = {content for one in balancers for content in one.certificates.files(one.config).values()}
            assert len(contents) == 1
            await asyncio.sleep(60)
            assert sum(len(one.asked) for one in balancers) == 1
            assert all(one.workers.known == {} for one in balancers)
            client, _ = store.client()
            stored = (await client.get_prefix("/balancer/")).kvs
            assert [kv.key for kv in stored] == [b"/balancer/certificates/acme-v02.api.letsencrypt.org-directory/a.com"]
            assert b"PRIVATE KEY" not in stored[0].value

    run(scenario)


def test_balancers_without_a_shared_secret_order_separate_certificates(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        first = Balancer(store, tmp_path, "n1", issued("a.com"), shares=False)
        second = Balancer(store, tmp_path, "n2", shares=False)
        second.file = first.file.__class__(listeners=(), routes=(), pools=())
        first.others = [second]
        async with running(second, first):
            await until(lambda: first.shown == ["a.com.pem"], 60)
            assert not (await store.client()[0].get_prefix("/balancer/certificates/")).kvs

    run(scenario)


def test_the_cluster_token_shares_a_certificate_also_after_its_rotation(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        first = Balancer(store, tmp_path, "n1", issued("a.com"), shares=False, tokens="old")
        async with running(first):
            await until(lambda: first.shown == ["a.com.pem"], 60)
            await asyncio.sleep(5)
            renew = Renewal(store.keys("n1", token=watching("new", "old"))).renew
            assert (await renew(), await renew()) == (1, 0)
            second = Balancer(store, tmp_path, "n2", shares=False, tokens="new")
            async with running(second):
                await until(lambda: second.shown == ["a.com.pem"], 60)
                assert (len(first.asked), second.asked) == (1, [])

    run(scenario)


def test_an_isolated_balancer_orders_alone_after_a_while_and_shares_later(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        alone = Balancer(store, tmp_path, "n1", issued("a.com"))
        alone.link.wire.cut()
        async with running(alone):
            await asyncio.sleep(240)
            assert (alone.shown, alone.asked) == ([PLACEHOLDER], [])
            await asyncio.sleep(160)
            assert alone.shown == ["a.com.pem"]
            alone.link.wire.mend()
            client, _ = store.client()
            async with asyncio.timeout(60):
                while not (await client.get_prefix("/balancer/certificates/")).kvs:
                    await asyncio.sleep(0.1)

    run(scenario)


def test_balancers_that_start_together_order_as_soon_as_they_can(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        one = Balancer(store, tmp_path, "n1", issued("a.com"))
        one.link.wire.cut()
        async with running(one):
            await asyncio.sleep(5)
            assert one.asked == []
            one.link.wire.mend()
            await until(lambda: one.shown == ["a.com.pem"], 10)

    run(scenario)


def test_balancers_use_the_certificate_that_expires_last(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        short, long = issued("a.com", days=30), issued("a.com", days=60)
        first, second = Balancer(store, tmp_path, "n1", short), Balancer(store, tmp_path, "n2", long)
        second.link.wire.cut()
        async with running(first, second):
            await asyncio.sleep(400)
            assert first.shown == second.shown == ["a.com.pem"]
            second.link.wire.mend()
            wanted = [*second.certificates.files(second.config).values()]
            await until(lambda: [*first.certificates.files(first.config).values()] == wanted, 120)

    run(scenario)
