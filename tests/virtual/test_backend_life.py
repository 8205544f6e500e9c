"""The contract of all sources: a backend is added, drained, absent, back, hanging and removed in the same way.

The cluster, Kubernetes and Docker have no server here. Their entries go straight to the code that reads them.
"""

from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest

from balancer.cli import drain
from balancer.config import convert
from balancer.config.model import BackendsFrom, KubernetesService
from balancer.daemon.saved_state import old_formats
from balancer.daemon.sources.containers.container_routes import ContainerRoutes
from balancer.daemon.sources.kubernetes.slices import Slice, select
from balancer.daemon.workers import retiring_slots
from balancer.fleet.decisions import carrying
from balancer.fleet.registered.registrations import backend_of
from balancer.health.standing import SESSION_GRACE
from balancer.telemetry.metrics import BACKEND_IN_FLIGHT
from balancer.telemetry.registry import Sample
from tests.support.containers.kubernetes_api import slice_of
from tests.support.containers.labelled import container
from tests.support.virtual.backends import SILENT, Reply
from tests.support.virtual.daemon import VirtualDaemon

OTHER, OURS = "10.0.0.1", "10.0.0.2"
FILE = """
dns: {refresh: 1s}
pools:
  app: {strategy: weighted, sticky: cookie, health_check: {path: /, interval: 2s, timeout: 1s}, backends: [%s]}
"""
COUNTS_STAY = 10.0


class Source:
    """A pool that always has the server OTHER, and sometimes OURS."""

    text = FILE % f"{OTHER}:80"
    pool = "app"
    name = "ours"
    uid = "first"

    def __init__(self, virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
        self.virtual = virtual
        self.hosts = [OTHER]
        for host in (OTHER, OURS):
            virtual.backend(f"{host}:80").reply = Reply(body=host.encode())
        self.prepare(monkeypatch)
        virtual.start(self.text)

    def prepare(self, monkeypatch: pytest.MonkeyPatch) -> None:
        pass

    def publish(self) -> None:
        raise NotImplementedError

    def set(self, *, present: bool) -> None:
        self.hosts = [OTHER, OURS] if present else [OTHER]
        self.publish()
        self.virtual.advance(1.5)

    def change(self, *, error: int = 0, **change: object) -> None:
        self.virtual.admin(f"/api/v1/pools/{self.pool}/backends/{self.name}", "PATCH", change, error=error)

    def share(self, *fields: str) -> float:
        return sum(self.virtual.ask("/", *fields).body == OURS.encode() for _ in range(4)) / 4

    def session(self) -> str:
        [answer] = [each for each in (self.virtual.ask(), self.virtual.ask()) if each.body == OURS.encode()]
        return "Cookie: " + answer.field("set-cookie").partition(";")[0]


class File(Source):
    name = f"{OURS}:80"

    def publish(self) -> None:
        self.virtual.reload(FILE % ", ".join(f"{host}:80" for host in self.hosts))


class Api(Source):
    def publish(self) -> None:
        if OURS in self.hosts:
            self.virtual.admin("/api/v1/pools/app/backends", "POST", {"name": "ours", "address": f"{OURS}:80"})
        else:
            self.virtual.admin("/api/v1/pools/app/backends/ours", "DELETE")


class HostName(Source):
    text = FILE % "app.test:80"
    name = f"{OURS}:80"

    def prepare(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.publish()

    def publish(self) -> None:
        self.virtual.names["app.test"] = self.hosts


class Srv(HostName):
    text = FILE % "srv:_http._tcp.app.test"
    name = f"{OURS}.test:80"

    def publish(self) -> None:
        self.virtual.names["srv:_http._tcp.app.test"] = [f"1 1 80 {host}.test." for host in self.hosts]
        self.virtual.names.update({f"{host}.test.": [host] for host in self.hosts})


class Registered(Source):
    def prepare(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(convert, "_backends_from", lambda *_: BackendsFrom(prefix="/"))

    def publish(self) -> None:
        backends = [backend_of("ours", f"{host}:80".encode()) for host in self.hosts[1:]]
        self.virtual.components.sources.found.replace("app", backends)


class Kubernetes(Registered):
    def publish(self) -> None:
        conditions = {"ready": OURS in self.hosts}
        pod = {"addresses": [OURS], "conditions": conditions, "targetRef": {"name": "ours", "uid": self.uid}}
        slices = [msgspec.convert(slice_of(pod, ports=[{"port": 80}]), Slice)]
        self.virtual.components.sources.found.replace("app", select(slices, KubernetesService(service="shop")).backends)


class Docker(Source):
    text = "containers: {}\nroutes: []"
    pool = "app@docker"

    def prepare(self, monkeypatch: pytest.MonkeyPatch) -> None:
        for method in ("prepare", "run"):
            monkeypatch.setattr(ContainerRoutes, method, AsyncMock(return_value={}))
        monkeypatch.setattr(ContainerRoutes, "_is_open", lambda *_: True)
        monkeypatch.setattr(ContainerRoutes, "_containers", lambda _: tuple(map(self._container, self.hosts)))

    def _container(self, host: str) -> Any:
        settings = ("sticky.cookie=true", "healthcheck.path=/", "healthcheck.interval=2s", "healthcheck.timeout=1s")
        labels = [f"traefik.http.services.app.loadbalancer.{setting}" for setting in settings]
        labels.append("traefik.http.routers.app.rule=PathPrefix(`/`)")
        name, uid = ("ours", self.uid) if host == OURS else ("other", "other")
        return container(name, *labels, id=uid, networks={"bridge": host})

    def publish(self) -> None:
        self.virtual.run(self.virtual.components.reloader.update_containers())


@pytest.mark.parametrize("kind", [File, Api, HostName, Srv, Registered, Kubernetes, Docker])
def test_the_life_of_a_backend(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch, kind: type[Source]) -> None:
    monkeypatch.setattr(retiring_slots, "COUNTS_STAY", COUNTS_STAY)
    source = kind(virtual, monkeypatch)
    source.set(present=True)
    assert source.share() == 0.5

    source.change(state="drain")
    assert source.share() == 0
    source.set(present=False)
    source.set(present=True)
    assert source.share() == (0.5 if kind in (File, Api) else 0), "only an operator ends a drain"
    source.change(state="active")

    cookie = source.session()
    source.set(present=False)
    meanwhile = virtual.begin("/", cookie)
    source.set(present=True)
    assert bool(meanwhile.wait().all("set-cookie")) == (kind is File)
    assert source.share(cookie) == 1

    ours = virtual.backend(f"{OURS}:80")
    ours.reply = ours.check_reply = SILENT
    waiting = virtual.begin("/", cookie)
    source.set(present=False)
    assert not waiting.done
    virtual.until(lambda: waiting.done, 10.0)
    assert waiting.wait().body == OTHER.encode()

    virtual.advance(SESSION_GRACE)
    assert virtual.ask("/", cookie).all("set-cookie")
    assert len(virtual.components.health._schedule._entries) == 1
    assert not virtual.samples("balancer_backend_up", backend=source.name)
    if kind not in (File, HostName):  # an address counts under its name
        assert virtual.metric("balancer_backend_requests_total", backend=source.name)
    virtual.advance(COUNTS_STAY)
    assert not virtual.samples("balancer_backend_requests_total", backend=source.name)


@pytest.mark.parametrize(
    ("meanwhile", "share"), [("reload", 0), ("restart", 0), ("undrain", 0.75), ("new pod", 0.5), ("too long", 0.5)]
)
def test_what_ends_the_settings_of_an_absent_pod(
    virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch, meanwhile: str, share: float
) -> None:
    monkeypatch.setattr(carrying, "ABSENCE_MAX", 5.0)
    source = Kubernetes(virtual, monkeypatch)
    source.set(present=True)
    source.change(state="drain", weight=3)
    source.set(present=False)
    match meanwhile:
        case "reload":
            virtual.reload(source.text.replace("2s", "3s"))
        case "restart":
            virtual.components.decisions.changes = virtual.components.decisions._read(())
        case "undrain":
            source.change(state="active")
        case "new pod":
            source.uid = "second"
        case "too long":
            virtual.advance(5.0)
    source.set(present=True)
    assert source.share() == share


def test_a_drain_that_was_saved_without_a_uid_holds(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    source = Kubernetes(virtual, monkeypatch)
    change = {"pool": "app", "entry": {"name": "ours", "host": OURS, "port": 80}, "drained": True}
    saved = msgspec.json.encode({"version": 1, "changes": [change], "added": []})
    virtual.components.decisions.changes = old_formats.decisions(saved)
    source.set(present=True)
    assert source.share() == 0


def test_one_address_of_a_name_drains(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    def pools(_: object = None) -> Any:
        return msgspec.convert(virtual.admin("/api/v1/pools"), drain._Pools)

    monkeypatch.setattr(drain, "_pools_of", pools)
    source = HostName(virtual, monkeypatch)
    source.set(present=True)
    cookie = source.session()
    assert virtual.metric("balancer_upstream_connections") == 2
    selected = drain.in_all_pools(pools().pools, OURS)
    assert selected == [("app", source.name)]
    virtual.backend(source.name).reply = Reply(after=2.0)
    running = virtual.begin("/", cookie)
    source.change(weight=2, error=409)
    source.change(state="drain")
    remaining = drain.RemainingWork(None, selected)  # type: ignore[arg-type]
    assert (remaining.count(), running.wait().status, remaining.count()) == (1, 200, 0)
    virtual.backend(source.name).crash()
    virtual.advance(6.0)
    assert virtual.admin("/api/v1/status")["problems"] == []
    [saved] = virtual.components.decisions._read(()).decisions
    assert saved.subject == ("drain", "app", "app.test:80", (OURS, 80, ""))


def test_work_at_an_address_counts_after_it_has_left_its_name(virtual, monkeypatch):
    source = HostName(virtual, monkeypatch)
    source.set(present=True)
    cookie = source.session()
    virtual.backend(source.name).reply = Reply(after=4.0)
    running = virtual.begin("/", cookie)
    source.set(present=False)
    source.change(state="drain")
    assert virtual.metric("balancer_backend_in_flight") == 1
    assert running.wait().status == 200
    assert virtual.metric("balancer_backend_in_flight") == 0


@pytest.mark.parametrize("address", [f"{OURS}:80", f"{OTHER}:80"])
def test_the_drain_of_an_address_waits_for_old_workers(virtual, monkeypatch, address):
    source = HostName(virtual, monkeypatch)
    source.set(present=True)
    source.name = address
    source.change(state="drain")
    virtual.components.plane.metrics.add_old(0, [Sample(BACKEND_IN_FLIGHT, ("app", "app.test:80"), [3.0])])
    [backend] = virtual.admin("/api/v1/pools")["pools"][0]["backends"]
    assert (backend["in_flight"], backend["drained_addresses"]) == (3, {address: 3})
