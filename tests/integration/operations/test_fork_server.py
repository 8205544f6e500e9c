"""Workers and loaders come from the fork server, and the daemon works on without it."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.daemons.daemon import Daemon, children_of, is_alive, wait_until
from tests.support.daemons.queries import HELLO, PATIENCE, configuration, get
from tests.support.daemons.reloads import by_request
from tests.support.daemons.upgrades import upgrade

pytestmark = [pytest.mark.ci, pytest.mark.timeout(300)]


def title(pid: int) -> str:
    return Path(f"/proc/{pid}/cmdline").read_text().rstrip("\0")


def test_processes_have_titles_and_the_fork_server_holds_nothing_of_the_daemon(tmp_path: Path) -> None:
    with Daemon(configuration(workers=2), tmp_path) as daemon:
        assert by_request(daemon).ok
        processes = [daemon.pid, *children_of(daemon.pid)]
        roles = ["fork server", "loader", "supervisor", "worker 0", "worker 1"]
        assert sorted(map(title, processes)) == [f"balancer: {role}" for role in roles]
        assert len(os.listdir(f"/proc/{daemon.fork_server}/task")) == 1
        assert len(os.listdir(f"/proc/{daemon.fork_server}/fd")) == 4, "the standard streams, and its requests"
        assert daemon.stop() == 0
        assert wait_until(lambda: not any(map(is_alive, processes)), PATIENCE)


def test_a_daemon_starts_with_closed_standard_streams(tmp_path: Path) -> None:
    with Daemon(configuration(workers=1), tmp_path, launcher=["sh", "-c", 'exec "$@" <&- 2>&-', "sh"]) as daemon:
        assert by_request(daemon).ok
        assert get(daemon.address("web"), "/hello") == (200, HELLO)
        assert title(daemon.workers()[0]) == "balancer: worker 0"


def test_a_daemon_starts_if_its_parent_ignores_and_blocks_signals(tmp_path: Path) -> None:
    launcher = ["env", "--ignore-signal=CHLD", "--block-signal=TERM"]
    with Daemon(configuration(workers=1), tmp_path, launcher=launcher) as daemon:
        assert get(daemon.address("web"), "/hello") == (200, HELLO)
        assert daemon.stop() == 0


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "hung"])
def test_the_daemon_works_without_its_fork_server(tmp_path: Path, number: signal.Signals) -> None:
    with Daemon(configuration(workers=1), tmp_path) as daemon:
        server, workers = daemon.fork_server, daemon.workers()
        os.kill(server, number)
        assert by_request(daemon).ok
        assert not Path(f"/proc/{server}").exists()
        assert daemon.workers() == workers
        os.kill(workers[0], signal.SIGKILL)
        assert wait_until(lambda: len(daemon.events("worker.became_ready")) == 2, PATIENCE), daemon.stderr
        assert get(daemon.address("web"), "/hello") == (200, HELLO)
        assert len(daemon.events("daemon.fork_server_lost")) == 1
        assert upgrade(daemon)[0] == 200
        assert title(daemon.workers()[0]) == "balancer: worker 0"


ENDS_BEFORE_THE_ANSWER = """
import select, socket
from balancer.daemon.processes import fork_server

fork_server.start({})
requests = fork_server._server.requests
ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
socket.send_fds(requests, [b"fork"], [theirs.fileno()])
select.select([requests], [], [])
"""


def test_a_supervisor_that_ends_during_a_fork_causes_no_traceback() -> None:
    command = [sys.executable, "-c", ENDS_BEFORE_THE_ANSWER]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=True)
    assert done.stderr == ""
