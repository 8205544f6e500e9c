"""Changes of backends wait for nothing, and a reload takes no working backends away by mistake."""

import asyncio
from typing import Any

import pytest

from balancer.daemon.messages.worker import Drain
from balancer.daemon.succession import Succession
from balancer.daemon.workers.two_phase_commit import LAG_MAX
from balancer.telemetry.metrics import BACKEND_IN_FLIGHT
from balancer.telemetry.registry import Sample
from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import VirtualDaemon

SITE = """
workers: 2
routes: [{name: all, pool: %(pool)s}]
pools:
  %(pool)s: {queue_timeout: 30s, backends: [{address: "%(address)s", max_connections: 1}]}
  other: {backends: [other.test:80]}
"""
FIRST = SITE % {"pool": "app", "address": "app.test:80"}


@pytest.fixture
def site(virtual: VirtualDaemon) -> VirtualDaemon:
    virtual.names.update({"app.test": ["10.0.0.1"], "other.test": ["10.0.1.1"]})
    virtual.start(FIRST)
    return virtual


def move(site: VirtualDaemon, host: str) -> None:
    site.names["app.test"] = [host]
    site.run(site.components.sources.names.look_up(["app.test"]))


def uses(site: VirtualDaemon, host: str, worker: int = 0) -> bool:
    pool = site.processes.workers[worker].server.snapshot.pools["app"]
    return host in {one.address.host for one in pool.state.eligible}


@pytest.mark.parametrize("dry_run", [False, True])
@pytest.mark.parametrize("step", ["load", "_ask", "prepare"])
def test_backends_change_while_a_reload_waits(
    site: VirtualDaemon, monkeypatch: pytest.MonkeyPatch, step: str, dry_run: bool
) -> None:
    parts = site.components
    owner = {"load": parts.reloader._gatherer.loader, "_ask": parts.sources.names, "prepare": parts.sources.kubernetes}[
        step
    ]
    prompt = getattr(owner, step)

    async def slow(*arguments: Any) -> Any:
        if step != "_ask" or "other.test" in arguments[0]:
            await asyncio.sleep(3.0)
        return await prompt(*arguments)

    monkeypatch.setattr(owner, step, slow)
    reload = site.loop.create_task(parts.operator.reload(dry_run=dry_run, discard_live=False))
    site.advance(0.1)
    move(site, "10.0.0.2")
    site.until(lambda: uses(site, "10.0.0.2"), 0.1)
    site.admin("/api/v1/pools/app/backends", "POST", {"address": "10.0.0.3:80"})
    assert not reload.done()
    site.until(reload.done)
    assert (reload.result().ok, reload.result().changes) == (True, [])
    assert uses(site, "10.0.0.2")


@pytest.mark.parametrize("with_reload", [False, True])
def test_a_frozen_worker_holds_no_other_back_and_catches_up(
    site: VirtualDaemon, monkeypatch: pytest.MonkeyPatch, with_reload: bool
) -> None:
    frozen, unread = site.processes.workers[1], list[Any]()
    with monkeypatch.context() as patch:
        patch.setattr(frozen._channel, "_received", unread.append)
        if with_reload:
            site.write(FIRST.replace("30s", "20s"))
            site._background(site.components.reloader.reload())
            site.advance(0.1)
        move(site, "10.0.0.2")
        site.until(lambda: uses(site, "10.0.0.2"), LAG_MAX + 0.1)
        move(site, "10.0.0.3")
        site.until(lambda: uses(site, "10.0.0.3"), LAG_MAX)
    for received in unread:
        site.loop.call_soon(frozen._received, received)
    site.until(lambda: uses(site, "10.0.0.3", worker=1), 0.1)
    site.advance(0.1)
    assert site.components.config.pools[0].queue_timeout == (20 if with_reload else 30)


def test_the_queue_of_a_replaced_daemon_reaches_new_backends(site: VirtualDaemon) -> None:
    site.backend("10.0.0.1:80").reply = Reply(after=5.0)
    running, queued = site.begin(worker=0), site.begin(worker=0)
    site.components.reloader.end_reloads()
    site.components.retire()
    site._background(site.components.workers._ask(site.components.workers.ready()[0], Drain("finish", 60, 60), 60))
    site.advance(0.1)
    move(site, "10.0.0.2")
    assert (queued.wait().status, running.done) == (200, False)


@pytest.mark.parametrize("address", ["10.0.0.1:80", "10.0.0.2:80", "other.test:80"])
def test_requests_keep_waiting_at_a_pool_that_a_reload_removes(site: VirtualDaemon, address: str) -> None:
    site.backend("10.0.0.1:80").reply = Reply(after=2.0)
    calls = [site.begin() for _ in range(5)]
    site.advance(0.1)
    site.reload(SITE % {"pool": "next", "address": address})
    assert [call.wait().status for call in calls] == [200] * 5


@pytest.mark.parametrize("pool", ["app", "renamed"])
@pytest.mark.parametrize("address", ["typo.test:80", "srv:_http._tcp.typo.test"])
def test_a_name_that_does_not_exist_does_not_empty_a_pool(site: VirtualDaemon, pool: str, address: str) -> None:
    site.write(SITE % {"pool": pool, "address": address})
    for dry_run in (True, False):
        result = site.run(site.components.reloader.reload(dry_run=dry_run))
        assert not result.ok
        assert result.problems[0].startswith(f"pool {pool} would lose its backends: {address.removesuffix(':80')}")
    assert site.ask().status == 200


def test_a_renamed_route_does_not_get_an_empty_pool(virtual: VirtualDaemon) -> None:
    file = "routes: [{name: %s, pool: %s}]\npools: {%s: {backends: ['%s:80']}}\n"
    virtual.start(file % ("old", "old", "old", "10.0.0.1"))
    virtual.write(file % ("new", "new", "new", "typo.test"))
    result = virtual.run(virtual.components.reloader.reload())
    assert result.problems[0].startswith("pool new would lose its backends")


def test_a_pool_can_be_emptied_in_two_steps(site: VirtualDaemon) -> None:
    site.reload(FIRST.replace("[other.test:80]", "[other.test:80, later.test:80]"))
    site.reload(FIRST.replace("other.test", "later.test"))
    assert not site.backends("other")


@pytest.mark.parametrize("is_drained", [False, True])
def test_requests_await_the_restart_of_a_pool_that_a_reload_removes(virtual: VirtualDaemon, is_drained: bool) -> None:
    checked = SITE.replace("queue_timeout: 30s", "health_check: {path: /, interval: 200ms, timeout: 100ms}")
    virtual.start((checked % {"pool": "app", "address": "10.0.0.1:80"}).replace("[{address", "[10.0.0.9:80, {address"))
    virtual.advance(1.0)
    if is_drained:
        virtual.admin("/api/v1/pools/app/backends/10.0.0.1:80", "PATCH", {"state": "drain"})
    for backend in virtual.backends("app"):
        backend.crash()
        backend.connects = "refuse"
    virtual.advance(1.0)
    call = virtual.begin(method="POST")
    virtual.reload(checked % {"pool": "next", "address": "10.0.0.2:80"})
    virtual.advance(0.7)
    assert not call.done
    virtual.backend("10.0.0.1:80").connects = "accept"
    assert (call.wait().status == 200) != is_drained


@pytest.mark.parametrize("strategy", ["round_robin", "least_connections", "adaptive"])
def test_requests_of_a_predecessor_count_for_max_connections(site: VirtualDaemon, strategy: str) -> None:
    site.reload(FIRST.replace("queue_timeout", f"strategy: {strategy}, queue_timeout"))
    succession = Succession(site.components)
    succession.counted(0, [Sample(BACKEND_IN_FLIGHT, ("app", "app.test:80"), [1.0])])
    call = site.begin()
    site.advance(1.0)
    assert not call.done
    succession.worker_gone(0)
    assert call.wait().status == 200
