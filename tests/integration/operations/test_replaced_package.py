"""pip replaces the package while a daemon uses it. Only processes that start from the files run the new version."""

import os
import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.daemons.daemon import Daemon, children_of, wait_until
from tests.support.daemons.installation import Installation
from tests.support.daemons.pausing import pause, resume
from tests.support.daemons.queries import get
from tests.support.daemons.releases import BASELINE
from tests.support.daemons.reloads import by_request
from tests.support.daemons.upgrades import upgrade
from tests.support.network.ports import free_ports
from tests.support.origins.echo_origin import running_origins

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"), pytest.mark.timeout(300)]

STARTS_WITHIN = 60.0


@pytest.fixture(scope="module")
def origin() -> Iterator[int]:
    with running_origins(1) as (port,):
        yield port


def configuration(origin: int, weight: int = 1, **more: Any) -> dict[str, Any]:
    return {
        "workers": 2,
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "pool": "web"}],
        "pools": {"web": {"backends": [{"address": f"127.0.0.1:{origin}", "weight": weight}]}},
        **more,
    }


def statuses(daemon: Daemon) -> set[int]:
    """The statuses of requests on separate connections, which reach both workers."""
    return {get(daemon.address("web"), "/?size=1")[0] for _ in range(12)}


def member_of(daemon: Daemon) -> int:
    """The process id of the cluster's member, or 0 if there is none."""
    commands = {pid: Path("/proc", str(pid), "cmdline").read_bytes() for pid in children_of(daemon.pid)}
    return next((pid for pid, command in commands.items() if b"balancer.daemon.member" in command), 0)


@pytest.mark.ci
def test_a_released_daemon_can_start_new_processes_of_this_version(tmp_path: Path, origin: int) -> None:
    peer, client = free_ports(2)
    embedded = {
        "name": "n1",
        "members": {"n1": f"127.0.0.1:{peer}"},
        "client": f"127.0.0.1:{client}",
        "data_dir": str(tmp_path / "data"),
    }
    coordination = {"coordination": {"embedded": embedded}}
    installation = Installation(tmp_path / "site")
    installation.put_commit(BASELINE)
    environ, folder = installation.environ, tmp_path
    with Daemon(
        configuration(origin, **coordination),
        folder,
        environ=environ,
        current_folder=folder,
        ready_within=STARTS_WITHIN,
    ) as daemon:
        assert wait_until(lambda: daemon.events("member.became_ready"), STARTS_WITHIN)
        installation.put("2.0")
        before, member = daemon.workers(), member_of(daemon)
        os.kill(daemon.fork_server, signal.SIGKILL)  # it has the old code
        os.kill(before[0], signal.SIGKILL)
        os.kill(member, signal.SIGKILL)
        assert wait_until(lambda: len(daemon.events("worker.became_ready")) == 3, STARTS_WITHIN), daemon.stderr
        pause(before[1])  # so that the new worker alone can answer
        try:
            assert get(daemon.address("web"), "/?size=1")[0] == 200
        finally:
            with suppress(ProcessLookupError):  # the supervisor replaces a worker that is silent for long
                resume(before[1])
        daemon.write(configuration(origin, weight=4, **coordination))
        daemon.process.send_signal(signal.SIGHUP)
        assert wait_until(lambda: daemon.events("config.reloaded"), STARTS_WITHIN), daemon.stderr
        assert statuses(daemon) == {200}
        assert wait_until(lambda: len(daemon.events("member.became_ready")) == 2, STARTS_WITHIN), daemon.stderr


@pytest.mark.ci
def test_without_a_fork_server_an_incompatible_version_is_logged_and_old_workers_continue(
    tmp_path: Path, origin: int
) -> None:
    installation = Installation(tmp_path / "site")
    installation.put("1.0")
    environ, folder = installation.environ, tmp_path
    with Daemon(
        configuration(origin), folder, environ=environ, current_folder=folder, ready_within=STARTS_WITHIN
    ) as daemon:
        installation.put("2.0")
        messages = installation.package / "daemon" / "messages" / "worker.py"
        messages.write_text(f"{messages.read_text()}\nPROTOCOL_VERSION += 1\n")
        os.kill(daemon.fork_server, signal.SIGKILL)
        os.kill(daemon.workers()[0], signal.SIGKILL)
        assert wait_until(lambda: daemon.events("worker.failed"), STARTS_WITHIN), daemon.stderr
        assert "`balancer upgrade`" in daemon.events("worker.failed")[0]["error"]
        assert statuses(daemon) == {200}


@pytest.mark.ci
def test_a_daemon_needs_none_of_its_files_until_an_upgrade(tmp_path: Path, origin: int) -> None:
    installation = Installation(tmp_path / "site")
    installation.put("1.0")
    with Daemon(configuration(origin), tmp_path, environ=installation.environ, current_folder=tmp_path) as daemon:
        shutil.rmtree(installation.package)  # the next version has moved every module
        installation.package.mkdir()
        (installation.package / "__init__.py").write_text("raise SystemExit('the new version runs')")

        changed = configuration(origin, weight=4)
        login = {"issuer": f"http://127.0.0.1:{origin}", "audiences": ["shop"]}
        changed["routes"].insert(0, {"name": "api", "match": {"path_prefix": "/api"}, "pool": "web", "jwt": login})
        changed["notify"] = f"http://127.0.0.1:{origin}/?size=1"
        daemon.write(changed)
        assert by_request(daemon).ok, daemon.stderr
        for worker in daemon.workers().values():
            os.kill(worker, signal.SIGKILL)
        assert wait_until(lambda: len(daemon.events("worker.became_ready")) == 4, STARTS_WITHIN), daemon.stderr
        assert statuses(daemon) == {200}
        assert get(daemon.address("web"), "/api")[0] == 401
        assert b"balancer_requests_total{" in get(daemon.admin_address, "/metrics")[1]
        assert "version 1.0" in CliRunner().invoke(main, ["status", "--admin", daemon.admin]).output
        explained = CliRunner().invoke(main, ["explain", "--admin", daemon.admin, "GET", daemon.listening["web"][0]])
        assert explained.exit_code == 0, explained.output
        notified = CliRunner().invoke(main, ["notify", "test", "--admin", daemon.admin])
        assert notified.exit_code == 0, notified.output

        installation.put("2.0")
        assert upgrade(daemon)[0] == 200
        assert "version 2.0" in CliRunner().invoke(main, ["status", "--admin", daemon.admin]).output
