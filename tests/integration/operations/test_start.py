"""How a daemon starts, which errors it prints if it cannot start, and which signals do not stop it."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from balancer import __version__
from balancer.admin.compiled_parts import COMPILED_PARTS
from tests.support.daemons.daemon import Daemon, DaemonFailedError, wait_until
from tests.support.daemons.queries import HELLO, PATIENCE, configuration, get, metric
from tests.support.network.ports import free_ports, is_listening
from tests.support.origins.echo_origin import running_origins

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")


def test_a_ready_daemon_prints_its_addresses_and_serves_there(tmp_path: Path) -> None:
    path = tmp_path / "s.sock"
    listeners = {"web": {"bind": ["127.0.0.1:0", f"unix:{path}"]}, "other": {"bind": "127.0.0.1:0"}}
    with Daemon(configuration(listeners=listeners), tmp_path) as daemon:
        assert daemon.stdout.splitlines() == [
            f"listening web {daemon.listening['web'][0]}",
            f"listening web unix:{path}",
            f"listening other {daemon.listening['other'][0]}",
            f"admin {daemon.admin}",
        ]
        for listener in ("web", "other"):
            assert get(daemon.address(listener), "/hello") == (200, HELLO)
        with socket.socket(socket.AF_UNIX) as client:
            client.settimeout(PATIENCE)
            client.connect(str(path))
            client.sendall(b"GET /hello HTTP/1.0\r\n\r\n")
            assert client.makefile("rb").read().endswith(HELLO)
        assert get(daemon.admin_address, "/readyz") == (200, b"ready\n")
        assert (daemon.runtime_dir / "admin.url").read_text() == f"{daemon.admin}\n"
        assert sorted(daemon.workers()) == [0, 1]
        (started,) = daemon.events("daemon.started")
        assert (started["version"], started["compiled_parts"]) == (__version__, COMPILED_PARTS)
        assert metric(daemon, "balancer_worker_up") == 2
        assert daemon.stop() == 0
        assert not path.exists()
        assert sorted(os.listdir(daemon.runtime_dir)) == ["generated-token", "lock"]


@pytest.mark.parametrize(
    ("change", "code", "says"),
    [
        (
            {"listeners": {"web": {"bind": "192.0.2.1:80"}}},
            2,
            "cannot bind 192.0.2.1:80: this machine does not have this",
        ),
        pytest.param(
            {"admin": {"bind": "unix:/nonexistent/folder/s"}},
            2,
            "there is no folder /nonexistent/folder",
            marks=pytest.mark.ci,
        ),
        pytest.param({"user": "no-such-user"}, 1, "user: there is no user 'no-such-user'", marks=pytest.mark.ci),
    ],
)
def test_a_daemon_that_cannot_start_prints_the_reason_and_leaves_nothing(
    tmp_path: Path, change: dict[str, Any], code: int, says: str
) -> None:
    daemon = Daemon({**configuration(), **change}, tmp_path, ready_within=0)
    with daemon:
        assert daemon.process.wait(PATIENCE) == code
        assert says in daemon.stderr
        assert "Traceback" not in daemon.stderr
        assert "listening" not in daemon.stdout
        assert not (daemon.runtime_dir / "running").exists()


@pytest.mark.ci
def test_a_second_daemon_cannot_use_the_same_runtime_folder_or_port(tmp_path: Path) -> None:
    with Daemon(configuration(), tmp_path) as first:
        with pytest.raises(DaemonFailedError, match=r"(?s)ended with 2.*another balancer uses it") as caught:
            Daemon(configuration(), tmp_path)
        assert f"process {first.process.pid}" in str(caught.value)
        host, port = first.address("web")
        other = tmp_path / "other"
        other.mkdir()
        listeners = {"web": {"bind": f"{host}:{port}"}}
        with pytest.raises(DaemonFailedError, match=r"(?s)ended with 2.*address already in use"):
            Daemon(configuration(listeners=listeners), other)
        assert get(first.address("web"), "/hello") == (200, HELLO)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")
def test_a_daemon_of_root_changes_its_user_after_it_has_bound_its_addresses() -> None:
    with TemporaryDirectory() as name:
        folder = Path(name)
        folder.chmod(0o755)
        with Daemon(configuration(user="nobody"), folder, ready_within=0) as daemon:
            assert wait_until(lambda: daemon.is_ready() or daemon.process.poll() is not None, PATIENCE)
            if "may not execute" in daemon.stderr:
                assert daemon.process.wait(PATIENCE) == 1
                pytest.skip("this interpreter lies where only root can go")
            for pid in (daemon.pid, *daemon.workers().values()):
                status = Path(f"/proc/{pid}/status").read_text()
                real, effective = re.findall(r"^Uid:\s+(.*)$", status, re.MULTILINE)[0].split()[:2]
                assert "0" not in (real, effective), "more in test_other_user.py"
            assert get(daemon.address("web"), "/hello") == (200, HELLO)
            assert daemon.stop() == 0
            assert sorted(os.listdir(daemon.runtime_dir)) == ["generated-token", "lock"]


# ---- other signals


@pytest.mark.ci
def test_signals_to_workers_change_nothing(tmp_path: Path) -> None:
    """Ctrl-C in a terminal also reaches the workers, but only the supervisor reacts to it."""
    with Daemon(configuration(shutdown_delay="60s"), tmp_path) as daemon:
        for pid in daemon.workers().values():
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1):
                os.kill(pid, number)
        daemon.process.send_signal(signal.SIGHUP)
        assert wait_until(lambda: daemon.events("config.reload_unneeded"), PATIENCE)
        for _ in range(10):
            assert get(daemon.address("web"), "/hello") == (200, HELLO)
        assert not daemon.events("worker.ended")


def test_sigusr1_reopens_the_access_log_in_every_worker(tmp_path: Path) -> None:
    path = tmp_path / "access.log"
    with Daemon(configuration(log={"access": str(path)}), tmp_path) as daemon:
        assert get(daemon.address("web"), "/hello")[0] == 200
        assert wait_until(lambda: path.exists() and path.read_text().count("\n") == 1, PATIENCE)
        path.rename(tmp_path / "old.log")
        daemon.process.send_signal(signal.SIGUSR1)
        assert wait_until(lambda: len(daemon.events("access_log.reopened")) >= 2, PATIENCE)
        for _ in range(20):
            get(daemon.address("web"), "/hello")
        assert wait_until(lambda: path.read_text().count("\n") == 20, PATIENCE)
        assert (tmp_path / "old.log").read_text().count("\n") == 1
        daemon.process.send_signal(signal.SIGUSR1)  # only the signal opens a file again that has not moved
        assert wait_until(lambda: len(daemon.events("access_log.reopened")) >= 4, PATIENCE)


@pytest.mark.ci
def test_a_stop_logs_the_end_of_every_worker(tmp_path: Path) -> None:
    with Daemon(configuration(workers=3), tmp_path) as daemon:
        assert daemon.stop() == 0
        ended = daemon.events("worker.ended")
    assert sorted(event["worker"] for event in ended) == [0, 1, 2]
    assert all(event["asked"] for event in ended)


WAITS_FOR_A_FILE = """
import asyncio, os
from balancer.cli.main import main
from balancer.daemon.reloading.gather import Gatherer

async def late(*arguments, propose=Gatherer.propose_first, **options):
    while not os.path.exists("go"):
        await asyncio.sleep(0.02)
    return await propose(*arguments, **options)

Gatherer.propose_first = late
main()
"""


@pytest.mark.ci
def test_commands_get_clear_answers_before_the_first_configuration_is_in_use(tmp_path: Path) -> None:
    """DNS, Kubernetes and functions can delay the start for seconds, while the admin address answers already."""
    (port,) = free_ports(1)

    def command(*words: str) -> subprocess.CompletedProcess[str]:
        line = [sys.executable, "-m", "balancer", *words, "--admin", f"127.0.0.1:{port}"]
        return subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE, check=False)

    with running_origins(2) as (written, deployed):
        content = configuration(workers=1, ports=[written], admin={"bind": f"127.0.0.1:{port}"})
        with Daemon(content, tmp_path) as daemon:
            assert command("deploy", "origins", f"127.0.0.1:{deployed}").returncode == 0
            assert daemon.stop() == 0
        program = [sys.executable, "-c", WAITS_FOR_A_FILE]
        with Daemon(content, tmp_path, program=program, current_folder=tmp_path, ready_within=0) as daemon:
            assert wait_until(lambda: is_listening(port), PATIENCE)
            daemon.admin = f"http://127.0.0.1:{port}"  # it has not printed its address yet
            admin = daemon.admin_address
            for path in ("/metrics", "/api/v1/status", "/api/v1/pools", "/api/v1/overview", "/api/v1/process"):
                assert get(admin, path)[0] == 200, path
            status, body = get(admin, "/api/v1/config")
            assert (status, json.loads(body)["error"]["code"]) == (503, "not_ready")
            for words in (["reload"], ["explain", "GET", "http://shop.test/"], ["drain", "origins", "127.0.0.1:9"]):
                refused = command(*words)
                assert refused.returncode != 0
                assert "still starting" in refused.stderr, refused
            (tmp_path / "go").touch()
            assert wait_until(daemon.is_ready, PATIENCE)
            assert command("reload").returncode == 0
