"""Pools follow their Services by the rules of the API, and keep their backends whatever the API server does."""

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest
from structlog.testing import capture_logs

from balancer.admin.changes import ReloadResult
from balancer.config.model import BackendsFrom, Config, KubernetesService, Pool
from balancer.daemon.privileges.runtime_dir import KNOWN_PODS
from balancer.daemon.sources.found_backends import FoundBackends
from balancer.daemon.sources.kubernetes import api as api_module
from balancer.daemon.sources.kubernetes import service_backends, slice_watch
from balancer.daemon.sources.kubernetes.api import ApiError, Scope, SliceApi
from balancer.daemon.sources.kubernetes.service_backends import ServiceBackends
from balancer.telemetry import events
from balancer.telemetry.aggregate import Aggregate
from tests.support.containers.kubernetes_api import ScriptedApi, kubeconfig, pod, scripted_api, slice_of
from tests.support.network.certificates import authority, issued
from tests.support.running.polling import until
from tests.unit.daemon.sources.context import in_charge

A, B = pod("a", "10.0.0.1"), pod("b", "10.0.0.2")
PATIENCE = 60.0


@pytest.fixture(autouse=True)
def _short_pauses_and_long_deadlines(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slice_watch, "BACKOFF_MAX", 0.01)
    monkeypatch.setattr(slice_watch, "WATCH_MIN", 0)
    monkeypatch.setattr(service_backends, "FIRST_LIST", PATIENCE)
    monkeypatch.setattr("balancer.client.http.CONNECT_SECONDS", PATIENCE)
    for name in ("TIMEOUT", "LATE"):
        monkeypatch.setattr(api_module, name, PATIENCE)


def pool(api: ScriptedApi, name: str = "shop", **keys: Any) -> Pool:
    source = KubernetesService(**{"service": name, "kubeconfig": str(api.kubeconfig), **keys})
    return Pool(name=name, backends_from=BackendsFrom(kubernetes=source))


class Balancer:
    def __init__(self, folder: Path) -> None:
        self.found = FoundBackends(Aggregate())
        self.kubernetes = ServiceBackends(self.found, folder, Random(1))
        self.file = self.config = Config(listeners=(), routes=(), pools=())

    async def load(self, *pools: Pool) -> None:
        file = Config(listeners=(), routes=(), pools=pools)
        self.found.propose(file, await self.kubernetes.prepare(file))
        self.file = file
        await self.update(())
        self.found.configure(self.config, ())
        self.kubernetes.configure(self.config, ())

    async def update(self, _: Collection[str]) -> ReloadResult:
        self.config = self.found.extend(self.file)
        return ReloadResult(True, 1, [], [])

    def pods(self, name: str = "shop") -> str:
        return "".join(backend.name for one in self.config.pools if one.name == name for backend in one.backends)

    def problems(self) -> str:
        return "\n".join(problem.text for problem in self.kubernetes.problems())


@asynccontextmanager
async def started(api: ScriptedApi, *pools: Pool) -> AsyncIterator[Balancer]:
    balancer = Balancer(api.kubeconfig.parent)
    await balancer.load(*pools or [pool(api)])
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(balancer.found.run(balancer.update))]
        tasks.append(group.create_task(balancer.kubernetes.run(in_charge(balancer.update))))
        yield balancer
        for task in tasks:
            task.cancel()


@asynccontextmanager
async def watching(folder: Path) -> AsyncIterator[tuple[ScriptedApi, Balancer]]:
    async with scripted_api(folder) as api:
        api.slices = [slice_of(A)]
        async with started(api) as balancer:
            await until(lambda: api.watches)
            yield api, balancer


async def test_events_change_the_pool(tmp_path: Path) -> None:
    async with watching(tmp_path) as (api, balancer):
        api.send("ADDED", slice_of(B, name="second"))
        await until(lambda: balancer.pods() == "ab")
        api.send("MODIFIED", slice_of(A, name="shop", service="another"))
        await until(lambda: balancer.pods() == "b")
        api.send("DELETED", slice_of(B, name="second"))
        await until(lambda: not balancer.pods())
        assert balancer.problems().startswith("the Service prod/shop does not exist")
        api.send("ADDED", slice_of())
        await until(lambda: not balancer.problems())


async def test_a_pool_keeps_its_port_when_the_service_gets_another(tmp_path: Path) -> None:
    async with watching(tmp_path) as (api, balancer):
        api.slices = [slice_of(B, ports=[{"name": "metrics", "port": 90}, {"name": "http", "port": 8080}])]
        api.send("MODIFIED", api.slices[0])
        await until(lambda: balancer.pods() != "a")
        assert [(one.name, one.port) for one in balancer.config.pools[0].backends] == [("b", 8080)]
        assert "has several ports; set `port`" in balancer.problems()
        balancer.kubernetes._last.save()
        async with started(api) as restarted:
            assert restarted.config == balancer.config


async def test_the_next_watch_has_the_bookmark_and_the_new_token(tmp_path: Path) -> None:
    async with watching(tmp_path) as (api, balancer):
        api.token_file.write_text("second")
        api.send("BOOKMARK", {"metadata": {"resourceVersion": "77", "creationTimestamp": None}, "endpoints": None})
        api.end_watches()
        await until(lambda: api.watches)
        asked = [
            (one["resourceVersion"], one["authorization"], one["allowWatchBookmarks"]) for one in api.asked("watch")
        ]
        assert asked == [("10", "Bearer first", "true"), ("77", "Bearer second", "true")]
        assert (balancer.pods(), balancer.problems()) == ("a", "")


async def test_410_causes_a_new_list_and_no_problem(tmp_path: Path) -> None:
    async with watching(tmp_path) as (api, balancer):
        api.slices = [slice_of(B, name="second")]
        api.send("ERROR", {"kind": "Status", "code": 410})
        await until(lambda: balancer.pods() != "a")
        assert (balancer.pods(), balancer.problems()) == ("b", "")


async def test_a_list_finds_what_watches_never_report(tmp_path: Path) -> None:
    async with watching(tmp_path) as (api, balancer):
        api.slices = [slice_of(B)]
        for _ in range(slice_watch.WATCHES_PER_LIST):
            await until(lambda: api.watches)
            api.end_watches()
        await until(lambda: balancer.pods() == "b")


@pytest.mark.parametrize(
    ("kind", "status", "body", "text"),
    [
        ("list", 401, b"{}", "has expired"),
        ("list", 403, b'{"message": "not\\nyou"}', "403 (not you); the account needs a Role"),
        ("list", 502, b"<html>", "502"),
        ("list", 200, b"{}", "not that of a Kubernetes API server"),
        ("continue", 410, b"{}", "410"),
        ("watch", 403, b"{}", "needs a Role"),
        ("watch", 200, b'{"type": "ERROR", "object": {"code": 504}}', "504"),
        ("watch", 200, b'{"type": "DELETED", "obj', "not that of a Kubernetes API server"),
    ],
)
async def test_a_failure_keeps_the_pods_and_is_reported_once(
    tmp_path: Path, kind: str, status: int, body: bytes, text: str
) -> None:
    async with watching(tmp_path) as (api, balancer):
        with capture_logs() as logs:
            api.slices.insert(0, slice_of(name="first-page"))
            api.answers[kind] = status, body
            api.send("ERROR", {"code": 500})
            await until(lambda: len(api.asked(kind)) > 4)
            assert (balancer.pods(), balancer.kubernetes.readiness()) == ("a", None)
            assert text in balancer.problems()
            api.answers.clear()
            await until(lambda: api.watches)
            api.end_watches()
            await until(lambda: not balancer.problems())
    logged = [line["event"] for line in logs if line["event"].startswith("kubernetes.")]
    assert logged == [events.KUBERNETES_LOST, events.KUBERNETES_RECOVERED]


async def test_silent_watches_stay_a_problem_while_lists_work(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name in ((api_module, "LATE"), (slice_watch, "WATCH_SECONDS"), (slice_watch, "TRIAL_SECONDS")):
        monkeypatch.setattr(module, name, 0.01)
    async with scripted_api(tmp_path) as api, started(api) as balancer:
        await until(lambda: "silent" in balancer.problems())
        api.slices = [slice_of(B)]
        await until(lambda: balancer.pods() == "b")
        assert "silent" in balancer.problems()


async def test_a_watch_that_ends_at_once_has_failed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slice_watch, "WATCH_MIN", PATIENCE)
    async with watching(tmp_path) as (api, balancer):
        api.end_watches()
        await until(lambda: "at once" in balancer.problems())


async def test_a_refusal_has_the_pause_that_the_server_asks_for(tmp_path: Path) -> None:
    async with scripted_api(tmp_path) as api:
        api.answers["list"] = 429, b'{"details": {"retryAfterSeconds": 7}}'
        client = SliceApi(Scope(str(api.kubeconfig), None, None, frozenset({"shop"})))
        with pytest.raises(ApiError) as caught:
            await anext(client.pages())
        client.close()
    assert caught.value.retry_after == 7


@pytest.mark.parametrize("bound", ["api.PAGES_MAX", "slice_watch.SLICES_MAX"])
async def test_a_list_has_bounds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, bound: str) -> None:
    monkeypatch.setattr(f"balancer.daemon.sources.kubernetes.{bound}", 2)
    async with watching(tmp_path) as (api, balancer):
        api.slices = [slice_of(B, name=name) for name in "xyz"]
        api.send("ERROR", {"code": 410})
        await until(lambda: "more than 2" in balancer.problems())
        assert balancer.pods() == "a"


@pytest.mark.parametrize(("count", "selector"), [(2, " in (s0,s1)"), (200, "")])
async def test_the_pools_of_a_namespace_share_a_watch(tmp_path: Path, count: int, selector: str) -> None:
    async with scripted_api(tmp_path) as api:
        api.slices = [slice_of(A, service="s0"), slice_of(A, service="other"), slice_of(B, service="s1")]
        async with started(api, *(pool(api, f"s{number}") for number in range(count))) as balancer:
            assert (balancer.pods("s0"), balancer.pods("s1")) == ("a", "b")
            await until(lambda: api.watches)
    assert [one["labelSelector"] for one in api.asked("watch")] == [f"kubernetes.io/service-name{selector}"]


async def test_reloads_add_change_and_remove_sources(tmp_path: Path) -> None:
    async with watching(tmp_path) as (api, balancer):
        api.slices.append(slice_of(B, service="blog"))
        await balancer.kubernetes.prepare(Config(listeners=(), routes=(), pools=(pool(api, service="blog"),)))
        await balancer.load(pool(api), pool(api, "blog"))
        assert (balancer.pods(), balancer.pods("blog")) == ("a", "b")
        await balancer.load(pool(api, service="blog"), pool(api, "blog", service="shop"))
        await until(lambda: (balancer.pods(), balancer.pods("blog")) == ("b", "a"))
        await balancer.load()
        await until(lambda: not api.watches)
    assert not (tmp_path / KNOWN_PODS).exists()


async def test_a_restart_keeps_the_pods_of_the_same_service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with scripted_api(tmp_path) as api:
        async with started(api) as balancer:
            await until(lambda: api.watches)
            api.send("ADDED", slice_of(B))
            await until(balancer.pods)
        api.hangs = True
        monkeypatch.setattr(service_backends, "FIRST_LIST", 0.01)
        async with started(api, pool(api, "renamed", service="shop", max_connections=3)) as balancer:
            assert [(one.name, one.max_connections) for one in balancer.config.pools[0].backends] == [("b", 3)]
            assert balancer.kubernetes.readiness() is None
        async with started(api, pool(api, namespace="test")) as balancer:
            assert balancer.pods() == ""


async def test_a_new_daemon_is_ready_when_it_uses_its_first_list(tmp_path: Path) -> None:
    async with scripted_api(tmp_path) as api:
        api.slices, api.answers["list"] = [slice_of(A)], (503, b"")
        async with started(api, pool(api), pool(api, "empty", namespace="test")) as balancer:
            await until(lambda: len(api.requests) > 8)
            assert balancer.problems() == "the pods are not known yet: the API server answers 503"
            assert balancer.kubernetes.readiness()
            api.answers.clear()
            await until(lambda: balancer.kubernetes.readiness() is None)
            assert balancer.pods() == "a"


async def test_faults_of_the_saved_file_are_only_logged(tmp_path: Path) -> None:
    (tmp_path / KNOWN_PODS).write_text('{"version": 2}')
    (tmp_path / KNOWN_PODS).with_suffix(".new").mkdir()
    with capture_logs() as logs:
        async with watching(tmp_path) as (_, balancer):
            assert balancer.pods() == "a"
    assert [line["event"] for line in logs] == [events.KUBERNETES_UNREADABLE, events.KUBERNETES_NOT_SAVED]


async def test_certificates_of_both_sides_and_the_path_of_a_gateway(tmp_path: Path) -> None:
    pair = issued("the-client")
    user = {"client-certificate": str(pair.cert_path), "client-key": str(pair.key_path)}
    async with scripted_api(tmp_path) as api:
        right = kubeconfig(f"https://127.0.0.1:{api.port}/k8s/c-1", user)
        api.kubeconfig.write_text(right.replace(str(authority().cert_path), str(authority("another").cert_path)))
        async with started(api) as balancer:
            await until(lambda: "certificate is refused" in balancer.problems())
            assert api.requests == []
            api.kubeconfig.write_text(right)
            await until(lambda: api.watches)
    assert api.requests[0]["path"] == "/k8s/c-1/apis/discovery.k8s.io/v1/namespaces/prod/endpointslices"
    assert "the-client" in api.requests[0]["peer"]


async def test_a_source_that_fails_alone_does_not_keep_a_new_daemon_unready(tmp_path: Path) -> None:
    async with scripted_api(tmp_path) as api:
        api.slices = [slice_of(A)]
        async with started(api, pool(api), pool(api, "bad", context="missing")) as balancer:
            await until(lambda: balancer.kubernetes.readiness() is None)
            assert "missing" in balancer.problems()
