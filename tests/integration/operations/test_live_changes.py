"""An operator drains backends, changes weights and adds backends. All workers use this, also after kills, reloads and
restarts.
"""

import http.client
import json
import os
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from balancer.daemon.saved_state.saved_decisions import from_bytes
from tests.support.clients.load_client import scrape
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.scripted import Message, Origin, Talk, eventually, ok
from tests.support.daemons.shared_daemon import SharedDaemon, shared_daemon
from tests.support.daemons.upgrades import upgrade


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedDaemon]:
    with shared_daemon(tmp_path_factory.mktemp("live")) as shared:
        yield shared


@pytest.fixture
def ports() -> Iterator[dict[str, int]]:
    """The ports of backends that answer with their own names."""

    def named(origin: Origin, name: str) -> None:
        def script(talk: Talk, _: Message) -> bool:
            return bool(talk.send(ok(name.encode())))

        origin.fallback = script

    with ExitStack() as stack:
        origins = {name: stack.enter_context(Origin()) for name in ("a", "b", "c")}
        for name, origin in origins.items():
            named(origin, name)
        yield {name: origin.port for name, origin in origins.items()}


def configuration(ports: dict[str, int], *names: str, **weights: int) -> dict[str, Any]:
    backends = [{"name": n, "address": f"127.0.0.1:{ports[n]}", "weight": weights.get(n, 1)} for n in names]
    return {
        "workers": 2,
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "pool": "web"}],
        "pools": {"web": {"strategy": "weighted", "backends": backends}},
    }


def call(daemon: Daemon, method: str, path: str, body: object = None) -> tuple[int, Any]:
    """Send a request to the admin API. Returns its status and the decoded answer."""
    with closing(http.client.HTTPConnection(*daemon.admin_address, timeout=30)) as connection:
        data = b"" if body is None else json.dumps(body).encode()
        connection.request(method, path, data, daemon.admin_headers)
        answer = connection.getresponse()
        text = answer.read()
        return answer.status, json.loads(text) if text else None


def served(daemon: Daemon, count: int = 24) -> Counter[str]:
    """How often each backend answered. Each request has its own connection, so both workers get some."""
    names: Counter[str] = Counter()
    for _ in range(count):
        with closing(http.client.HTTPConnection(*daemon.address("web"), timeout=10)) as connection:
            connection.request("GET", "/")
            names[connection.getresponse().read().decode()] += 1
    return names


def set_live(daemon: Daemon, name: str, **change: object) -> None:
    status, answer = call(daemon, "PATCH", f"/api/v1/pools/web/backends/{name}", change)
    assert status == 200, answer


@pytest.mark.ci
def test_a_drain_applies_to_all_workers_and_survives_kills_reloads_and_restarts(
    ports: dict[str, int], tmp_path: Path
) -> None:
    with Daemon(configuration(ports, "a", "b"), tmp_path) as daemon:
        set_live(daemon, "a", state="drain")
        assert served(daemon) == {"b": 24}
        for pid in daemon.workers().values():
            os.kill(pid, signal.SIGKILL)
        assert eventually(lambda: scrape(daemon.admin, "balancer_worker_restarts_total") == 2)
        assert eventually(lambda: scrape(daemon.admin, "balancer_worker_up") == 2)
        assert served(daemon) == {"b": 24}
        daemon.write(configuration(ports, "a", "b", "c"))
        assert call(daemon, "POST", "/api/v1/reload")[0] == 200
        assert set(served(daemon)) == {"b", "c"}
    with Daemon(configuration(ports, "a", "b"), tmp_path) as daemon:
        assert served(daemon) == {"b": 24}
        set_live(daemon, "a", state="active")
        assert set(served(daemon)) == {"a", "b"}
    with Daemon(configuration(ports, "a", "b"), tmp_path) as daemon:
        assert set(served(daemon)) == {"a", "b"}


def renamed(configured: dict[str, Any], prefix: str, was: str | None = "") -> dict[str, Any]:
    """Put `prefix` before the names of all pools and backends. `was` is their former prefix, if the file tells it."""
    for name, pool in configured["pools"].items():
        if was is not None:
            pool["was"] = was + name
        for backend in pool["backends"]:
            if was is not None:
                backend["was"] = was + backend["name"]
            backend["name"] = prefix + backend["name"]
    pools = {prefix + name: pool for name, pool in configured["pools"].items()}
    return {**configured, "pools": pools, "routes": [{"name": "all", "pool": f"{prefix}web"}]}


@pytest.mark.ci
def test_live_changes_follow_new_names_in_a_reload_and_a_restart(ports: dict[str, int], tmp_path: Path) -> None:
    with Daemon(configuration(ports, "a", "b"), tmp_path) as daemon:
        set_live(daemon, "a", state="drain")
        set_live(daemon, "b", weight=3)
        spec = {"name": "c", "address": f"127.0.0.1:{ports['c']}"}
        assert call(daemon, "POST", "/api/v1/pools/web/backends", spec)[0] in (200, 201)
        daemon.write(renamed(configuration(ports, "a", "b"), "x-", was=None))
        assert '`was: "web"` to pool x-web' in str(call(daemon, "POST", "/api/v1/reload")[1]["problems"])
        daemon.write(renamed(configuration(ports, "a", "b"), "x-"))
        assert call(daemon, "POST", "/api/v1/reload")[1]["changes"] == [
            "route all: now leads to pool x-web",
            "pool x-web: renamed from web, x-a: renamed from a, x-b: renamed from b",
        ]
        assert set(served(daemon)) == {"b", "c"}
        assert call(daemon, "GET", "/api/v1/pools")[1]["pools"][0]["backends"][1]["weight"] == 3
        assert eventually(lambda: scrape(daemon.admin, "balancer_upstream_connects_total", pool="web") == 0)
    with Daemon(renamed(configuration(ports, "a", "b"), "y-", was="x-"), tmp_path) as daemon:
        assert set(served(daemon)) == {"b", "c"}


@pytest.mark.ci
def test_in_an_upgrade_a_drain_follows_a_rename_but_not_into_another_pool(
    ports: dict[str, int], tmp_path: Path
) -> None:
    before = configuration(ports, "a", "b")
    before["pools"]["old"] = configuration(ports, "b", "c")["pools"]["web"]
    with Daemon(before, tmp_path) as daemon:
        set_live(daemon, "a", state="drain")
        assert call(daemon, "PATCH", "/api/v1/pools/old/backends/b", {"state": "drain"})[0] == 200
        daemon.write(renamed(configuration(ports, "a", "b"), "x-"))
        assert upgrade(daemon)[0] == 200
        assert served(daemon) == {"b": 24}


def test_a_request_under_the_old_name_counts_for_the_limit_and_the_queue_stays(shared: SharedDaemon) -> None:
    with Origin() as origin, ExitStack() as stack:
        over = threading.Event()
        stack.callback(over.set)
        origin.on("/slow", lambda talk, _: over.wait(60) and bool(talk.send(ok())))
        origin.on("/", lambda talk, _: bool(talk.send(ok(b"after" if over.is_set() else b"beside"))))
        configured = configuration({"a": origin.port}, "a")
        configured["pools"]["web"]["queue_timeout"] = "60s"
        configured["pools"]["web"]["backends"][0]["max_connections"] = 1
        daemon = shared.begin(configured)
        slow, early, late = (
            stack.enter_context(closing(http.client.HTTPConnection(*daemon.address("web"), timeout=30))) for _ in "123"
        )
        slow.request("GET", "/slow")
        assert eventually(lambda: origin.seen("/slow"))
        early.request("GET", "/")
        assert eventually(lambda: scrape(daemon.admin, "balancer_queued_total", pool="web") == 1)
        daemon.write(renamed(configured, "x-", was=None))
        assert call(daemon, "POST", "/api/v1/reload")[1]["ok"]
        late.request("GET", "/")
        assert eventually(lambda: scrape(daemon.admin, "balancer_queued_total", pool="x-web") == 1)
        over.set()
        assert [each.getresponse().read() for each in (early, late)] == [b"after", b"after"]


def test_a_changed_weight_in_the_file_replaces_a_live_weight(ports: dict[str, int], shared: SharedDaemon) -> None:
    daemon = shared.begin(configuration(ports, "a", "b"))
    set_live(daemon, "a", weight=3)
    assert call(daemon, "POST", "/api/v1/reload")[1]["ok"]
    assert call(daemon, "GET", "/api/v1/pools")[1]["pools"][0]["backends"][0]["weight"] == 3
    daemon.write(configuration(ports, "a", "b", a=5))
    answer = call(daemon, "POST", "/api/v1/reload")[1]
    assert answer["ok"], answer
    shown = call(daemon, "GET", "/api/v1/pools")[1]["pools"][0]["backends"][0]
    assert (shown["weight"], shown["file_weight"]) == (5, 5)


def test_an_added_backend_stays_in_use_after_a_reload_until_it_is_deleted(
    ports: dict[str, int], shared: SharedDaemon
) -> None:
    daemon = shared.begin(configuration(ports, "a"))
    spec = {"name": "b", "address": f"127.0.0.1:{ports['b']}"}
    assert call(daemon, "POST", "/api/v1/pools/web/backends", spec)[0] in (200, 201)
    assert set(served(daemon)) == {"a", "b"}
    assert call(daemon, "POST", "/api/v1/reload")[1]["ok"]
    assert set(served(daemon)) == {"a", "b"}
    assert call(daemon, "GET", "/api/v1/config")[1]["differs"]
    assert call(daemon, "DELETE", "/api/v1/pools/web/backends/a")[0] == 409, "it is the file's"
    assert call(daemon, "DELETE", "/api/v1/pools/web/backends/b")[0] in (200, 204)
    assert served(daemon) == {"a": 24}
    assert not call(daemon, "GET", "/api/v1/config")[1]["differs"]


@pytest.mark.ci
def test_an_operator_can_discard_all_live_changes_at_once(ports: dict[str, int], shared: SharedDaemon) -> None:
    daemon = shared.begin(configuration(ports, "a", "b"))
    set_live(daemon, "a", state="drain")
    spec = {"name": "c", "address": f"127.0.0.1:{ports['c']}"}
    assert call(daemon, "POST", "/api/v1/pools/web/backends", spec)[0] in (200, 201)
    assert set(served(daemon)) == {"b", "c"}
    told = call(daemon, "POST", "/api/v1/reload?discard_live=1&dry_run=1")[1]["changes"]
    assert any("backend a: drained: discarded" in words for words in told), told
    assert set(served(daemon)) == {"b", "c"}
    assert call(daemon, "POST", "/api/v1/reload?discard_live=1")[1]["changes"] == told
    assert set(served(daemon)) == {"a", "b"}
    assert not from_bytes((daemon.runtime_dir / "live-changes.json").read_bytes())


@pytest.mark.ci
def test_the_commands_make_the_same_changes_as_the_api(ports: dict[str, int], shared: SharedDaemon) -> None:
    def run(*arguments: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "balancer", *arguments, "--admin", daemon.admin]
        return subprocess.run(command, capture_output=True, text=True, timeout=60)

    daemon = shared.begin(configuration(ports, "a", "b"))
    assert run("drain", "web", "a").returncode == 0
    assert served(daemon) == {"b": 24}
    status = run("status").stdout
    assert "drained" in status
    assert "draining" not in status, "nothing is in flight there any more"
    assert run("undrain", "web", "a").returncode == 0
    assert run("weight", "web", "b", "0").returncode == 0
    assert served(daemon) == {"a": 24}
    daemon.write(configuration(ports, "a", "b", "c"))
    generation = scrape(daemon.admin, "balancer_config_generation")
    dry = run("reload", "--dry-run")
    assert (dry.returncode, scrape(daemon.admin, "balancer_config_generation")) == (0, generation)
    assert "+1 backend" in dry.stdout
    assert run("reload").returncode == 0
    assert set(served(daemon)) == {"a", "c"}
    daemon.config_path.write_text("listeners: {web: {bind: nowhere}}\n")
    refused = run("reload")
    assert refused.returncode == 1
    assert f"{daemon.config_path}:1:" in refused.stdout + refused.stderr
    assert set(served(daemon)) == {"a", "c"}
    assert run("drain", "web", "nobody").returncode == 1


@pytest.mark.ci
def test_a_damaged_file_of_changes_is_logged_and_the_daemon_starts(ports: dict[str, int], tmp_path: Path) -> None:
    with Daemon(configuration(ports, "a"), tmp_path) as daemon:
        set_live(daemon, "a", weight=2)
    (tmp_path / "run" / "live-changes.json").write_bytes(b"{broken")
    with Daemon(configuration(ports, "a"), tmp_path) as daemon:
        assert served(daemon) == {"a": 24}
        assert "live.unreadable" in daemon.stderr


def test_the_answers_mention_the_slow_start_of_an_added_backend(ports: dict[str, int], shared: SharedDaemon) -> None:
    settings = configuration(ports, "a")
    settings["pools"]["web"] |= {"slow_start": "1h", "health_check": "off"}
    daemon = shared.begin(settings)
    path, spec = "/api/v1/pools/web/backends", {"name": "b", "address": f"127.0.0.1:{ports['b']}"}
    assert call(daemon, "POST", path, spec)[1]["notes"] == ["it gets less than its share at first (slow start, 3600s)"]
    assert "only 10% of its share" in call(daemon, "PATCH", f"{path}/b", {"state": "active"})[1]["notes"][0]
    assert call(daemon, "DELETE", f"{path}/b")[0] in (200, 204)
