"""`balancer cluster dev` gives a command a real cluster, and leaves neither processes nor files behind."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from balancer.cli.local_daemons import LocalDaemons, NoDaemonError
from balancer.cli.temporary_daemon import LOOPBACK, is_free
from balancer.client import blocking
from tests.support.daemons.daemon import wait_until
from tests.support.network.ports import free_ports

PATIENCE = 90.0
TAKES_A_LOCK = """
import os, sys
from balancer.client import blocking
assert "BALANCER_ETCD_USER" not in os.environ
with blocking.Coordination() as client, client.lock("a", timeout=0):
    print(input())
sys.exit(7)
"""
WRITES_AFTER_SIGTERM = """
import signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
from balancer.client import blocking
print("waiting", flush=True)
signal.sigwait([signal.SIGTERM])
with blocking.Coordination() as client:
    client.put("last", "words")
"""


@contextmanager
def dev(folder: Path, *words: str, **variables: str) -> Iterator[subprocess.Popen[str]]:
    command = [sys.executable, "-m", "balancer", "cluster", "dev", *words]
    environ = {**os.environ, "TMPDIR": str(folder), **variables}
    pipe = subprocess.PIPE
    with subprocess.Popen(command, env=environ, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def first_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().strip()


def test_the_command_has_its_own_cluster_streams_and_exit_status(tmp_path: Path) -> None:
    folder = tmp_path / ("a long ${name} " * 10)
    folder.mkdir()
    other_cluster = {"BALANCER_ENDPOINTS": f"unix:{tmp_path}/other", "BALANCER_ETCD_USER": "somebody"}
    with dev(folder, "--", sys.executable, "-c", TAKES_A_LOCK, **other_cluster) as process:
        assert process.communicate("typed\n", PATIENCE) == ("typed\n", "")
    assert process.returncode == 7
    assert not list(folder.iterdir())


def test_the_cluster_serves_while_the_command_handles_a_signal(tmp_path: Path) -> None:
    with dev(tmp_path, sys.executable, "-c", WRITES_AFTER_SIGTERM) as process:
        assert first_line(process) == "waiting"
        process.terminate()
        assert process.communicate(timeout=PATIENCE) == ("", "")
    assert process.returncode == 0
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_alone_it_serves_until_a_signal(tmp_path: Path, number: int) -> None:
    [port] = free_ports(1)
    with dev(tmp_path, "--port", str(port)) as process:
        assert first_line(process) == f"The cluster is ready at http://{LOOPBACK}:{port}"
        with blocking.Coordination(f"{LOOPBACK}:{port}") as client, client.lock("a", timeout=0) as grant:
            assert grant.held
        with pytest.raises(NoDaemonError):  # it must not compete with the user's daemon for `balancer reload`
            LocalDaemons({}, os.geteuid(), [str(tmp_path)]).choose()
        advice = next(line for line in iter(lambda: first_line(process), "") if "balancer token" in line)
        token = subprocess.check_output([sys.executable, "-m", *advice.partition(": ")[2].split()], text=True)
        with blocking.Coordination(f"{LOOPBACK}:{port}", user="root", password=token.strip()) as client:
            client.put("/balancer/test", "only for root")
        process.send_signal(number)
        process.communicate(timeout=PATIENCE)
    assert wait_until(lambda: is_free(LOOPBACK, port), PATIENCE)
    if number == signal.SIGTERM:
        assert process.returncode == 0
        assert not list(tmp_path.iterdir())


def test_a_signal_during_the_start_leaves_nothing(tmp_path: Path) -> None:
    with dev(tmp_path, "--", "sleep", "3600") as process:
        assert wait_until(lambda: list(tmp_path.glob("*/dev.yaml")), PATIENCE)
        process.terminate()
        assert process.communicate(timeout=PATIENCE) == ("", "")
    assert process.returncode == 128 + signal.SIGTERM
    assert not list(tmp_path.iterdir())


def test_a_busy_port_is_an_error(tmp_path: Path) -> None:
    with socket.create_server((LOOPBACK, 0)) as other, dev(tmp_path, "--port", str(other.getsockname()[1])) as process:
        assert "Choose another port with --port" in process.communicate(timeout=PATIENCE)[1]
    assert process.returncode == 125


def test_a_missing_program_is_an_error(tmp_path: Path) -> None:
    with dev(tmp_path, "--", "no-such-program") as process:
        assert process.communicate(timeout=PATIENCE) == ("", "Error: no-such-program does not exist\n")
    assert process.returncode == 127
