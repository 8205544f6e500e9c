"""Cluster-wide drains and weights of backends, with three real balancers. A change at one balancer applies to all."""

import http.client
import json
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support.clients.steady_load import SteadyLoad
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.three_balancers import PATIENCE, TOKEN, Three, members_of
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.pausing import pause, resume
from tests.support.daemons.scripted import Message, Origin, Talk, ok
from tests.support.daemons.upgrades import UPGRADE_SECONDS

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")

FIELDS = {"Content-Type": "application/json", "Authorization": f"Bearer {TOKEN}"}


class Origins:
    """Backends that answer with their own name. `seen` returns how many requests a backend got."""

    def __init__(self, stack: ExitStack) -> None:
        self.origins = {name: stack.enter_context(Origin()) for name in ("a", "b")}
        for name, origin in self.origins.items():
            origin.fallback = partial(_answer, name.encode())

    def seen(self, name: str) -> int:
        return len(self.origins[name].requests)

    def pools(self, _: str) -> dict[str, Any]:
        """Return the routes and pools for the configuration of each balancer."""
        backends = [{"name": name, "address": f"127.0.0.1:{one.port}"} for name, one in self.origins.items()]
        return {
            "routes": [{"name": "all", "pool": "web"}],
            "pools": {"web": {"strategy": "weighted", "backends": backends}},
        }


def _answer(name: bytes, talk: Talk, _: Message) -> bool:
    return bool(talk.send(ok(name)))


@pytest.fixture(scope="module")
def origins() -> Iterator[Origins]:
    with ExitStack() as stack:
        yield Origins(stack)


@pytest.fixture(scope="module")
def admin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    """The section with the token that commands and `FIELDS` send."""
    token = tmp_path_factory.mktemp("admin") / "token"
    token.touch(0o600)
    token.write_text(TOKEN)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("BALANCER_ADMIN_TOKEN_FILE", str(token))
        yield {"admin": {"bind": "127.0.0.1:0", "token_file": str(token)}}


@pytest.fixture(scope="module")
def running(origins: Origins, admin: dict[str, Any], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Three]:
    with Three(tmp_path_factory.mktemp("three"), extra=lambda name: origins.pools(name) | admin) as made:
        assert made.serving(), made.said()
        yield made


@pytest.fixture
def three(running: Three) -> Iterator[Three]:
    """Three balancers without changes of backends. Changes that a test makes are removed at its end."""
    yield running
    assert running.serving(), running.said()
    for name in ("a", "b"):
        change(running.daemons["n1"], name, weight="file", state="active", cluster=True)
    assert everywhere(running), running.said()


def command(daemon: Daemon, *arguments: str) -> subprocess.CompletedProcess[str]:
    line = [sys.executable, "-m", "balancer", *arguments, "--admin", daemon.admin]
    return subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE, check=False)


def done(daemon: Daemon, *arguments: str) -> str:
    """Run a command that must succeed, and return its output."""
    result = command(daemon, *arguments)
    assert result.returncode == 0, result.stdout + result.stderr + daemon.stderr[-2000:]
    return result.stdout + result.stderr


def shown(daemon: Daemon, path: str) -> Any:
    with closing(http.client.HTTPConnection(*daemon.admin_address, timeout=30)) as connection:
        connection.request("GET", path, headers=FIELDS)
        return json.loads(connection.getresponse().read())


def change(daemon: Daemon, name: str, **body: object) -> None:
    with closing(http.client.HTTPConnection(*daemon.admin_address, timeout=30)) as connection:
        connection.request("PATCH", f"/api/v1/pools/web/backends/{name}", json.dumps(body), FIELDS)
        answer = connection.getresponse()
        assert answer.status == 200, answer.read()


def upgrade(daemon: Daemon) -> None:
    with closing(http.client.HTTPConnection(*daemon.admin_address, timeout=UPGRADE_SECONDS)) as connection:
        connection.request("POST", "/api/v1/upgrade", b"", FIELDS)
        answer = connection.getresponse()
        assert answer.status == 200, answer.read()


def of_backend(daemon: Daemon, name: str = "a") -> dict[str, Any]:
    (pool,) = shown(daemon, "/api/v1/pools")["pools"]
    found: dict[str, Any] = next(one for one in pool["backends"] if one["name"] == name)
    return found


def served(daemon: Daemon, count: int = 20) -> Counter[str]:
    """Send `count` requests, and return how many each backend answered."""
    names: Counter[str] = Counter()
    with closing(http.client.HTTPConnection(*daemon.address("web"), timeout=PATIENCE)) as connection:
        for _ in range(count):
            connection.request("GET", "/")
            answer = connection.getresponse()
            names[answer.read().decode()] += 1
            assert answer.status == 200
    return names


def everywhere(three: Three, *, weight: int = 1, drained: bool = False) -> bool:
    """Whether all balancers soon use this weight and this drain for the backend `a`."""

    def holds(daemon: Daemon) -> bool:
        found = of_backend(daemon)
        return (found["weight"], found["drained"]) == (weight, drained)

    return wait_until(lambda: all(holds(daemon) for daemon in three.daemons.values()), PATIENCE)


def follows_an_operator(three: Three, origins: Origins) -> None:
    """Drain a backend at one balancer, set its weight at another, and undrain it at the third. No request fails."""
    first, second, third = three.daemons.values()
    with ExitStack() as stack:
        loads = [stack.enter_context(SteadyLoad(daemon.address("web"), clients=3)) for daemon in three.daemons.values()]
        for load in loads:
            load.go_on(20)
        assert "in the whole cluster" in done(first, "drain", "web", "a", "--cluster")
        assert everywhere(three, drained=True), three.said()
        assert wait_until(lambda: all(of_backend(each)["in_flight"] == 0 for each in three.daemons.values()), PATIENCE)
        before = origins.seen("a")
        for load in loads:
            load.go_on(100)
        assert origins.seen("a") == before, "a new request went to a drained backend"
        done(second, "weight", "web", "a", "3", "--cluster")
        assert everywhere(three, weight=3, drained=True), three.said()
        done(third, "undrain", "web", "a", "--cluster")
        assert everywhere(three, weight=3), three.said()
        for load in loads:
            load.go_on(20)
            load.stop()
        assert [load.failures for load in loads] == [[], [], []]
    for daemon in three.daemons.values():
        assert served(daemon, 40) == {"a": 30, "b": 10}


def test_a_change_at_one_balancer_applies_to_all_and_no_request_fails(three: Three, origins: Origins) -> None:
    follows_an_operator(three, origins)
    assert "weight of the file again" in done(three.daemons["n2"], "weight", "web", "a", "file", "--cluster")
    assert everywhere(three), three.said()
    for daemon in three.daemons.values():
        assert served(daemon) == {"a": 10, "b": 10}


@pytest.mark.ci
def test_a_drain_waits_for_the_requests_of_a_balancer_in_an_upgrade(three: Three, origins: Origins) -> None:
    first, second, _ = three.daemons.values()
    release = threading.Event()
    held = threading.Event()

    def hold(talk: Talk, message: Message) -> bool:
        held.set()
        assert release.wait(PATIENCE)
        return _answer(b"a", talk, message)

    origin = origins.origins["a"]
    usual, origin.fallback = origin.fallback, hold
    try:
        with ThreadPoolExecutor(4) as clients:
            answers = [clients.submit(served, second, 1) for _ in range(4)]
            assert held.wait(PATIENCE)
            upgrade(second)
            early = command(first, "drain", "web", "a", "--cluster", "--wait", "--timeout", "3")
            assert (early.returncode, "balancer n2" in early.stderr) == (1, True), early.stderr
            release.set()
            assert "nothing is in flight any more" in done(first, "drain", "web", "a", "--cluster", "--wait")
            assert sum((each.result() for each in answers), Counter()).total() == 4
    finally:
        release.set()
        origin.fallback = usual


def test_without_a_quorum_shared_changes_are_refused_and_requests_are_served(three: Three) -> None:
    done(three.daemons["n1"], "drain", "web", "a", "--cluster")
    assert everywhere(three, drained=True), three.said()
    stopped = [pid for name in ("n1", "n2") for pid in members_of(three.daemons[name])]
    assert len(stopped) == 2
    alone = three.daemons["n3"]
    with SteadyLoad(alone.address("web"), clients=3, body=b"b") as load:
        for pid in stopped:
            pause(pid)
        try:
            began = time.monotonic()
            refused = command(alone, "undrain", "web", "a", "--cluster")
            assert time.monotonic() - began < 20
            assert (refused.returncode, refused.stdout) == (1, "")
            assert "the cluster does not answer, so nothing was changed" in refused.stderr
            assert f"balancer undrain web a --admin {alone.admin} --local" in refused.stderr
            assert of_backend(alone)["drained"]
            load.go_on(50)
            done(alone, "weight", "web", "b", "2", "-m", "no majority")
            history = command(alone, "history", "-n", "2")
            _, of_cluster, local = (line.split() for line in history.stdout.splitlines())
            assert (of_cluster[0].isdigit(), of_cluster[3:]) == (True, ["drain", "web", "a"])
            assert (local[0], local[3:]) == ("local", ["weight", "web", "b", "2", "no", "majority"])
            assert "some of its decisions may be missing" in history.stderr
            assert of_backend(alone, "b")["weight_by"] == "balancer"
            done(alone, "weight", "web", "b", "file")
        finally:
            for pid in stopped:
                resume(pid)
        load.stop()
        assert load.failures == []
    assert three.serving(), three.said()
    done(alone, "undrain", "web", "a", "--cluster")
    assert everywhere(three), three.said()


def test_shared_changes_work_with_an_etcd_too(origins: Origins, admin: dict[str, Any], tmp_path: Path) -> None:
    (tmp_path / "etcd").mkdir()
    with (
        Etcd(tmp_path / "etcd") as etcd,
        Three(tmp_path, extra=lambda name: origins.pools(name) | admin, etcd=etcd.urls) as three,
    ):
        assert three.serving(), three.said()
        follows_an_operator(three, origins)
        etcd.kill()
        refused = command(three.daemons["n1"], "drain", "web", "a", "--cluster")
        assert refused.returncode == 1
        assert "nothing was changed" in refused.stderr
        for daemon in three.daemons.values():
            assert served(daemon, 40) == {"a": 30, "b": 10}
        etcd.restart()
        assert three.serving(), three.said()
        change(three.daemons["n2"], "a", weight="file", cluster=True)
        assert everywhere(three), three.said()
