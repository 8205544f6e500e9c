"""Upgrades under load: the installed version replaces the running one, and no client notices."""

import http.client
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from balancer.transport.sockets.listening import accept_all
from tests.support.clients.http2_load import Http2Load
from tests.support.clients.long_load import Clients, Entry, LongLoad
from tests.support.clients.steady_load import SteadyLoad
from tests.support.daemons.daemon import Daemon, children_of, is_alive, wait_until
from tests.support.daemons.installation import Installation
from tests.support.daemons.pausing import pause, resume
from tests.support.daemons.queries import PATIENCE, get, in_flight, metric
from tests.support.daemons.releases import BASELINE
from tests.support.daemons.reloads import by_request
from tests.support.daemons.systemd import Systemd
from tests.support.daemons.upgrades import UPGRADE_SECONDS, upgrade
from tests.support.network.certificates import issued
from tests.support.origins.websocket_origin import running_websocket_origins

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"), pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def ws_origin() -> Iterator[int]:
    with running_websocket_origins(1) as (port,):
        yield port


def configuration(origins: list[int], ws_origin: int = 1, **more: Any) -> dict[str, Any]:
    pair = issued("test.example")
    tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
    return {
        "workers": 2,
        "listeners": {
            "plain": {"bind": "127.0.0.1:0"},
            "secure": {"bind": "127.0.0.1:0", "tls": tls},
            "brief": {"bind": "127.0.0.1:0", "limits": {"max_requests_per_connection": 1}},
        },
        "routes": [
            {"name": "ws", "match": {"path_prefix": "/ws"}, "pool": "ws"},
            {"name": "everything", "pool": "web"},
        ],
        "pools": {
            "web": {"backends": [f"127.0.0.1:{port}" for port in origins], "outlier_detection": "off"},
            "ws": {"backends": [f"127.0.0.1:{ws_origin}"]},
        },
        **more,
    }


def run_under_load(daemon: Daemon, clients: Clients, upgrades: int, answers: int) -> LongLoad:
    """Upgrade several times while clients of all kinds send requests."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    entries = [Entry(daemon.address("plain")), Entry(daemon.address("secure"), context)]
    with ExitStack() as stack:
        new = stack.enter_context(SteadyLoad(daemon.address("brief"), clients=4, target="/?size=100"))
        http2 = stack.enter_context(Http2Load(daemon.address("secure"), clients=2, target="/?size=100", tls=True))
        long = stack.enter_context(LongLoad(entries, clients))
        for _ in range(upgrades):
            long.go_on()
            before = daemon.pid
            assert upgrade(daemon)[0] == 200, daemon.stderr
            assert daemon.pid != before
            new.go_on(answers // upgrades)
            http2.go_on(10)
            long.go_on()
    assert new.failures == []
    assert http2.failures == []
    assert long.failures == []
    assert "Traceback" not in daemon.stderr
    return long


@pytest.mark.real_starts
def test_clients_of_every_kind_do_not_notice_an_upgrade(tmp_path: Path, origins: list[int], ws_origin: int) -> None:
    clients = Clients(sockets=4, uploads=1, downloads=2, keepalive=4)
    with Daemon(configuration(origins, ws_origin), tmp_path) as daemon:
        run_under_load(daemon, clients, upgrades=1, answers=200)
        assert wait_until(lambda: len(daemon.supervisors()) == 1, PATIENCE), "the old one ends with its last exchange"
        assert daemon.stop() == 0


@pytest.mark.full(small="test_the_installed_version_takes_over")
@pytest.mark.timeout(1800)
def test_ten_upgrades_under_load_fail_no_request(tmp_path: Path, origins: list[int], ws_origin: int) -> None:
    # At this rate, a download outlasts the test's timeout.
    clients = Clients(sockets=20, downloads=10, keepalive=8, rate=64 << 10, download_bytes=128 << 20)
    with Daemon(configuration(origins, ws_origin, tunnel_grace="20m"), tmp_path) as daemon:
        run_under_load(daemon, clients, upgrades=10, answers=20_000)


@pytest.mark.ci
def test_an_upgrade_keeps_health_and_weights_and_drains_and_counters(tmp_path: Path, origins: list[int]) -> None:
    dead = {"name": "dead", "address": "127.0.0.1:1"}
    living = {"name": "living", "address": f"127.0.0.1:{origins[0]}"}
    drained = {"name": "drained", "address": f"127.0.0.1:{origins[1]}"}
    new = configuration(origins)
    new["pools"]["web"] = {"backends": [dead, living, drained], "health_check": {"type": "tcp", "interval": "1h"}}
    with Daemon(new, tmp_path) as daemon:
        assert wait_until(lambda: state(daemon, "dead") == "unhealthy", PATIENCE)
        patch(daemon, "drained", {"state": "drain"})
        patch(daemon, "living", {"weight": 7})
        for _ in range(5):
            assert get(daemon.address("plain"), "/?size=1")[0] == 200
        evidence = backend(daemon, "dead")["evidence"]
        before = metric(daemon, "balancer_requests_total")
        assert before == 5
        assert upgrade(daemon)[0] == 200
        assert (state(daemon, "dead"), state(daemon, "drained")) == ("unhealthy", "drained")
        assert backend(daemon, "dead")["evidence"] == evidence
        assert backend(daemon, "living")["weight"] == 7
        assert get(daemon.address("plain"), "/?size=1")[0] == 200
        assert metric(daemon, "balancer_requests_total") == before + 1


@pytest.mark.ci
def test_a_drain_after_an_upgrade_includes_tunnels_of_the_old_processes(
    tmp_path: Path, origins: list[int], ws_origin: int
) -> None:
    """Otherwise, `drain --wait` would report that a server has no clients although it has some. This is also tested
    after a second upgrade.
    """
    name = f"127.0.0.1:{ws_origin}"
    with Daemon(configuration(origins, ws_origin), tmp_path) as daemon:
        with socket.create_connection(daemon.address("plain"), timeout=PATIENCE) as client:
            client.sendall(
                b"GET /ws HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
                b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
            )
            assert client.recv(4096).startswith(b"HTTP/1.1 101")
            for _ in range(2):
                assert upgrade(daemon)[0] == 200
                assert by_request(daemon).ok, "the successor answers the next command"
                assert wait_until(lambda: backend(daemon, name)["in_flight"] == 1, PATIENCE)
            assert wait_until(lambda: metric(daemon, "balancer_backend_in_flight") == 1, PATIENCE)
        assert wait_until(lambda: backend(daemon, name)["in_flight"] == 0, PATIENCE)


def backend(daemon: Daemon, name: str) -> dict[str, Any]:
    pools = json.loads(get(daemon.admin_address, "/api/v1/pools")[1])["pools"]
    found: dict[str, Any] = next(one for pool in pools for one in pool["backends"] if one["name"] == name)
    return found


def state(daemon: Daemon, name: str) -> str:
    return str(backend(daemon, name)["state"])


def patch(daemon: Daemon, name: str, change: dict[str, Any]) -> None:
    with closing(http.client.HTTPConnection(*daemon.admin_address, timeout=PATIENCE)) as connection:
        path = f"/api/v1/pools/web/backends/{name}"
        connection.request("PATCH", path, json.dumps(change), daemon.admin_headers)
        assert connection.getresponse().status == 200


@pytest.mark.ci
def test_only_the_new_supervisor_checks_backends_after_an_upgrade(tmp_path: Path, origins: list[int]) -> None:
    new = configuration(origins)
    with socket.create_server(("127.0.0.1", 0), backlog=4096) as checked:
        address = f"127.0.0.1:{checked.getsockname()[1]}"
        check = {"type": "tcp", "send": "ping", "timeout": "50ms", "interval": "50ms", "fast_interval": "50ms"}
        new["pools"]["checked"] = {"backends": [address], "health_check": check}
        new["routes"].insert(0, {"name": "checked", "match": {"path": "/checked"}, "pool": "checked"})
        with Daemon(new, tmp_path) as daemon, socket.create_connection(daemon.address("plain")) as client:
            client.sendall(b"GET /?size=1&wait=60 HTTP/1.1\r\nHost: x\r\n\r\n")
            assert wait_until(lambda: in_flight(daemon) == 1, PATIENCE)
            assert upgrade(daemon)[0] == 200
            assert len(daemon.supervisors()) == 2, "the first one has a request to finish"
            assert wait_until(lambda: len(daemon.events("daemon.started")) == 2, PATIENCE)
            pause(daemon.pid)
            checked.setblocking(False)
            assert accept_all(checked)
            assert not wait_until(lambda: accept_all(checked), 1.0)


# ---- other versions


@pytest.fixture
def installation(tmp_path: Path) -> Installation:
    return Installation(tmp_path / "site")


@pytest.mark.ci
def test_the_installed_version_takes_over(tmp_path: Path, origins: list[int], installation: Installation) -> None:
    installation.put("1.0")
    with Daemon(configuration(origins), tmp_path, environ=installation.environ, current_folder=tmp_path) as daemon:
        installation.put("1.1")
        assert upgrade(daemon) == (200, {"before": "1.0", "version": "1.1"})
        assert get(daemon.address("plain"), "/?size=1")[0] == 200
        assert wait_until(lambda: daemon.events("daemon.started")[-1]["version"] == "1.1", PATIENCE)


@pytest.mark.full
def test_the_baseline_can_upgrade_to_this_version(
    tmp_path: Path, origins: list[int], ws_origin: int, installation: Installation
) -> None:
    installation.put_commit(BASELINE)
    new = configuration(origins, ws_origin, tunnel_grace="5m")
    with Daemon(new, tmp_path, environ=installation.environ, current_folder=tmp_path) as daemon:
        installation.put("2.0")
        run_under_load(daemon, Clients(sockets=20, downloads=10, keepalive=8), upgrades=1, answers=2_000)
        assert daemon.events("daemon.started")[-1]["version"] == "2.0"


@pytest.mark.ci
@pytest.mark.parametrize(
    ("broken", "says"),
    [
        ("raise ImportError('no module named soap')", "no module named soap"),
        pytest.param("import os; os._exit(9)", "status 9", marks=pytest.mark.full),
    ],
    ids=["import", "end"],
)
def test_a_version_that_does_not_start_changes_nothing(
    tmp_path: Path, origins: list[int], installation: Installation, broken: str, says: str
) -> None:
    installation.put("1.0")
    with Daemon(configuration(origins), tmp_path, environ=installation.environ, current_folder=tmp_path) as daemon:
        workers = daemon.workers()
        with SteadyLoad(daemon.address("plain"), clients=4, target="/?size=100") as load:
            load.go_on(20)
            installation.put("1.1", broken=broken)
            status, answer = upgrade(daemon)
            assert status == 409
            assert says in answer["error"]["message"]
            load.go_on(20)
        assert load.failures == []
        assert daemon.workers() == workers
        installation.put("1.2")
        assert upgrade(daemon) == (200, {"before": "1.0", "version": "1.2"})


@pytest.mark.ci
def test_a_configuration_that_cannot_be_used_changes_nothing(tmp_path: Path, origins: list[int]) -> None:
    with Daemon(configuration(origins), tmp_path) as daemon:
        good = daemon.config_path.read_text()
        daemon.config_path.write_text(good.replace("pool: web", "pool: wep"))
        status, answer = upgrade(daemon)
        assert status == 409
        assert "wep" in answer["error"]["message"]
        assert get(daemon.address("plain"), "/?size=1")[0] == 200
        daemon.config_path.write_text(good)
        assert upgrade(daemon)[0] == 200, "the next upgrade may follow at once"


@pytest.mark.ci
def test_a_new_daemon_that_cannot_bind_its_addresses_changes_nothing(tmp_path: Path, origins: list[int]) -> None:
    new = configuration(origins)
    with Daemon(new, tmp_path) as daemon, socket.create_server(("127.0.0.1", 0)) as taken:
        before = {path.name for path in daemon.runtime_dir.iterdir()}
        new["listeners"]["more"] = {"bind": f"127.0.0.1:{taken.getsockname()[1]}"}
        daemon.write(new)
        status, answer = upgrade(daemon)
        assert status == 409
        assert "address already in use" in answer["error"]["message"]
        assert wait_until(lambda: len(daemon.supervisors()) == 1, PATIENCE)
        assert {path.name for path in daemon.runtime_dir.iterdir()} == before | {"history.json"}


@pytest.mark.ci
def test_watch_reload_and_upgrade_find_the_new_file_after_the_current_folder_was_replaced(
    tmp_path: Path, origins: list[int]
) -> None:
    site = tmp_path / "site"
    site.mkdir()
    file = site / "relative.yaml"
    file.symlink_to(tmp_path / "balancer.yaml")
    program = ["sh", "-c", 'exec "$0" -m balancer run relative.yaml', sys.executable]
    with Daemon(configuration(origins, watch=True), tmp_path, program=program, current_folder=site) as daemon:
        file.unlink()
        site.rmdir()
        site.mkdir()
        daemon.write(configuration(origins, workers=3))
        file.symlink_to(daemon.config_path)
        assert wait_until(lambda: len(daemon.events("worker.became_ready")) == 3, UPGRADE_SECONDS)
        assert by_request(daemon).ok
        assert upgrade(daemon)[0] == 200, daemon.stderr
        assert get(daemon.address("plain"), "/?size=1")[0] == 200


# ---- signals


@pytest.mark.ci
def test_a_signal_starts_an_upgrade_and_later_signals_go_to_the_new_supervisor(
    tmp_path: Path, origins: list[int]
) -> None:
    with Daemon(configuration(origins), tmp_path) as daemon:
        before = daemon.pid
        daemon.process.send_signal(signal.SIGUSR2)
        assert wait_until(lambda: len(daemon.events("daemon.started")) == 2, UPGRADE_SECONDS)
        assert wait_until(lambda: not is_alive(before), PATIENCE)
        daemon.process.send_signal(signal.SIGHUP)
        assert wait_until(lambda: daemon.events("config.reload_unneeded"), PATIENCE)
        assert daemon.stop(signal.SIGQUIT) == 0
        assert not daemon.workers()


@pytest.mark.ci
def test_a_signal_for_a_version_that_does_not_start_changes_nothing(
    tmp_path: Path, origins: list[int], installation: Installation
) -> None:
    installation.put("1.0")
    with Daemon(configuration(origins), tmp_path, environ=installation.environ, current_folder=tmp_path) as daemon:
        workers = daemon.workers()
        installation.put("1.1", broken="raise ImportError('no module named soap')")
        daemon.process.send_signal(signal.SIGUSR2)
        assert wait_until(lambda: daemon.events("daemon.upgrade_began"), PATIENCE)
        daemon.process.send_signal(signal.SIGUSR2)
        daemon.process.send_signal(signal.SIGHUP)
        assert wait_until(lambda: daemon.events("daemon.upgrade_failed"), UPGRADE_SECONDS)
        assert wait_until(lambda: daemon.events("config.reload_unneeded"), PATIENCE), "it waited for the upgrade to end"
        assert get(daemon.address("plain"), "/?size=1")[0] == 200
        assert daemon.workers() == workers
        assert daemon.stop() == 0


SIGHUP_IN_THE_LAST_STEP = """
import signal
def serving(self, *, original=Predecessor.serving, **options):
    signal.raise_signal(signal.SIGHUP)
    return original(self, **options)
Predecessor.serving = serving
"""


@pytest.mark.ci
def test_a_sighup_at_the_very_end_of_an_upgrade_is_not_lost(
    tmp_path: Path, origins: list[int], installation: Installation
) -> None:
    installation.put("1.0", broken=SIGHUP_IN_THE_LAST_STEP)
    with Daemon(configuration(origins), tmp_path, environ=installation.environ, current_folder=tmp_path) as daemon:
        assert upgrade(daemon)[0] == 200
        assert wait_until(lambda: daemon.events("config.reload_unneeded"), PATIENCE)


# ---- a restart by systemd


@pytest.mark.ci
def test_a_restart_refuses_no_connection_and_cuts_no_request(tmp_path: Path, origins: list[int]) -> None:
    new = configuration(origins)
    with Systemd(tmp_path) as systemd, ExitStack() as stack:
        daemon = stack.enter_context(systemd.start(new, tmp_path))
        assert wait_until(lambda: "READY=1" in systemd.states, PATIENCE)
        new["listeners"]["brief"]["bind"] = "{}:{}".format(*daemon.address("brief"))
        new["listeners"]["plain"]["bind"] = "{}:{}".format(*daemon.address("plain"))
        daemon.write(new)
        brief = stack.enter_context(SteadyLoad(daemon.address("brief"), clients=4, target="/?size=100"))
        kept = stack.enter_context(SteadyLoad(daemon.address("plain"), clients=4, target="/?size=100"))
        slow = stack.enter_context(SteadyLoad(daemon.address("plain"), clients=2, target="/?size=100&wait=1"))
        for _ in range(2):
            kept.go_on(20)
            assert daemon.stop(signal.SIGPWR) == 0, "its main process ends before its last request"
            daemon = stack.enter_context(systemd.start(new, tmp_path))
            brief.go_on(20)
            slow.go_on(2)
        assert [*brief.failures, *kept.failures, *slow.failures] == []
        assert wait_until(lambda: "STOPPING=1" in systemd.states, PATIENCE)
        assert systemd.states.count("FDSTORE=1") == 2, "one message for each restart: few fit into systemd's queue"
        closed = daemon.address("brief")
        del new["listeners"]["brief"]
        daemon.write(new)
        daemon.process.send_signal(signal.SIGHUP)
        assert wait_until(lambda: refuses(closed), PATIENCE), "no process holds the sockets of a closed address"


def refuses(address: tuple[str, int]) -> bool:
    try:
        socket.create_connection(address, timeout=PATIENCE).close()
    except ConnectionRefusedError:
        return True
    return False


@pytest.mark.ci
def test_a_restart_after_an_upgrade_cuts_no_request_of_the_old_processes(tmp_path: Path, origins: list[int]) -> None:
    with Systemd(tmp_path) as systemd, systemd.start(configuration(origins), tmp_path) as daemon:
        earlier = daemon.pid
        with socket.create_connection(daemon.address("plain"), timeout=PATIENCE) as client:
            client.sendall(b"GET /?size=1&wait=60 HTTP/1.1\r\nHost: x\r\n\r\n")
            assert wait_until(lambda: in_flight(daemon) == 1, PATIENCE)
            assert upgrade(daemon)[0] == 200
            assert daemon.stop(signal.SIGPWR) == 0
            assert not wait_until(lambda: not is_alive(earlier), 1.0)
        assert wait_until(lambda: not is_alive(earlier), PATIENCE)


@pytest.mark.ci
def test_an_old_supervisor_that_lags_behind_a_restart_finishes_its_requests(tmp_path: Path, origins: list[int]) -> None:
    with Systemd(tmp_path) as systemd, systemd.start(configuration(origins), tmp_path) as daemon:
        earlier = daemon.pid
        with socket.create_connection(daemon.address("plain"), timeout=PATIENCE) as client:
            client.sendall(b"GET /?size=1&wait=60 HTTP/1.1\r\nHost: x\r\n\r\n")
            assert wait_until(lambda: in_flight(daemon) == 1, PATIENCE)
            assert upgrade(daemon)[0] == 200
            assert wait_until(lambda: len(daemon.events("daemon.started")) == 2, PATIENCE)
            pause(earlier)
            daemon.process.send_signal(signal.SIGPWR)
            code = daemon.process.wait(PATIENCE)
            resume(earlier)
            assert code == 0
            assert not wait_until(lambda: not is_alive(earlier), 1.0)
        assert wait_until(lambda: len(daemon.events("daemon.stopped")) == 2, PATIENCE)
        assert daemon.events("keeper.failed") == []


@pytest.mark.ci
@pytest.mark.parametrize("number", [signal.SIGPWR, signal.SIGTERM], ids=["restart", "stop"])
@pytest.mark.real_starts  # a fork could be ready before the pause
def test_a_keeper_that_lags_behind_an_upgrade_does_not_kill_the_new_version(
    tmp_path: Path, origins: list[int], number: signal.Signals
) -> None:
    with Systemd(tmp_path) as systemd, systemd.start(configuration(origins), tmp_path) as daemon:
        keeper = daemon.process.pid
        with ThreadPoolExecutor(1) as threads:
            upgrading = threads.submit(upgrade, daemon)
            assert wait_until(lambda: len(daemon.supervisors()) == 2, PATIENCE)
            pause(keeper)
            assert upgrading.result()[0] == 200
        assert wait_until(lambda: len(daemon.events("daemon.started")) == 2, PATIENCE)
        daemon.process.send_signal(number)
        resume(keeper)
        assert daemon.process.wait(PATIENCE) == 0
        assert wait_until(lambda: len(daemon.events("daemon.stopped")) == 2, PATIENCE)


@pytest.mark.ci
def test_a_stop_frees_the_ports(tmp_path: Path, origins: list[int]) -> None:
    with Systemd(tmp_path) as systemd, systemd.start(configuration(origins), tmp_path) as daemon:
        address = daemon.address("plain")
        assert daemon.stop() == 0
        assert systemd.stored == []
        with pytest.raises(ConnectionRefusedError):
            get(address, "/")


# ---- in a container


@pytest.mark.ci
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can make a namespace of processes")
def test_a_daemon_can_upgrade_as_the_first_process_of_a_container(tmp_path: Path, origins: list[int]) -> None:
    launcher = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
    with Daemon(configuration(origins), tmp_path, launcher=launcher) as daemon:
        (first,) = children_of(daemon.process.pid)
        (before,) = children_of(first)
        assert (daemon.runtime_dir / "lock").read_text() == "1\n"
        with SteadyLoad(daemon.address("plain"), clients=4, target="/?size=100") as load:
            load.go_on(20)
            assert upgrade(daemon)[0] == 200
            load.go_on(20)
        assert load.failures == []
        assert wait_until(lambda: not Path("/proc", str(before)).exists(), PATIENCE), "it is reaped"
        os.kill(first, signal.SIGTERM)
        assert daemon.process.wait(PATIENCE) == 0


PODMAN = ("podman", "--runtime", "runc", "--cgroup-manager", "cgroupfs")


@pytest.mark.full(small="test_a_daemon_can_upgrade_as_the_first_process_of_a_container")
@pytest.mark.real_part("podman")
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can use this machine's files as an image")
def test_a_daemon_can_upgrade_in_a_real_container(tmp_path: Path, origins: list[int]) -> None:
    name = f"balancer-test-{os.getpid()}"
    limits = ("--ulimit", "nofile=1024:1024", "--ulimit", "nproc=1000:1000")
    launcher = [*PODMAN, "run", "--rm", "--name", name, "--network", "host", *limits, "--rootfs", "/:O"]
    with Daemon(configuration(origins), tmp_path, launcher=launcher) as daemon:
        with SteadyLoad(daemon.address("plain"), clients=8, target="/?size=100") as load:
            load.go_on(1000)
            assert upgrade(daemon)[0] == 200
            load.go_on(1000)
        assert load.failures == []
        subprocess.run([*PODMAN, "stop", "--time", "20", name], check=True, capture_output=True)
        assert daemon.process.wait(PATIENCE) == 0
