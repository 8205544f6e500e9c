"""`balancer stop`, and the advice for a second daemon."""

import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.daemons.daemon import Daemon, DaemonFailedError, wait_until
from tests.support.daemons.queries import PATIENCE, configuration, get


def begin_stop(daemon: Daemon) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "balancer", "stop", "--admin", daemon.admin]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    assert process.stdout.readline() == f"process {daemon.process.pid} is finishing its requests\n"
    return process


@pytest.mark.timeout(300)
def test_stop_waits_for_requests_even_if_it_is_repeated(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as backend, ThreadPoolExecutor() as threads:
        backend.settimeout(PATIENCE)
        settings = configuration(workers=1, ports=[backend.getsockname()[1]], shutdown_grace="2m")
        with Daemon(settings, tmp_path, current_folder=tmp_path, ready_within=60) as daemon:
            response = threads.submit(get, daemon.address("web"), "/slow", 3 * PATIENCE)
            with backend.accept()[0] as connection:
                connection.recv(65536)
                first = begin_stop(daemon)
                assert wait_until(lambda: get(daemon.admin_address, "/readyz")[0] == 503, PATIENCE)
                second = begin_stop(daemon)
                assert (first.poll(), second.poll()) == (None, None)
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
                assert response.result() == (200, b"ok")
            for command in (first, second):
                assert command.communicate(timeout=PATIENCE)[0] == "stopped\n"
                assert command.returncode == 0
            assert daemon.process.wait(PATIENCE) == 0


def test_a_busy_admin_port_names_its_key(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        settings = configuration(admin={"bind": f"127.0.0.1:{other.getsockname()[1]}"})
        with pytest.raises(DaemonFailedError, match=r"already in use.*admin\.bind"):
            Daemon(settings, tmp_path)
