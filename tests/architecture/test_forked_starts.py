"""A program cannot tell a fork of a zygote from a real start, and unusual starts are real."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster.three_balancers import PATIENCE, configuration, members_of, put
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.upgrades import upgrade
from tests.support.forking.linux import COMMAND_LINE_MAX, can_fork_sibling
from tests.support.forking.plugin import REAL
from tests.support.forking.starts import PROJECT, Zygotes
from tests.support.network.ports import free_ports

pytestmark = [pytest.mark.ci, pytest.mark.skipif(not can_fork_sibling(), reason="all starts are real on this system")]

COMMAND = [sys.executable, "-m", "tests.support.forking.self_report", "two words", "ä"]


def report(environ: dict[str, str] | None = None, **options: Any) -> dict[str, Any]:
    env = os.environ | (environ or {})
    done = subprocess.run(COMMAND, cwd=PROJECT, env=env, input=b"in", capture_output=True, timeout=PATIENCE, **options)
    assert (done.returncode, done.stderr) == (7, b"in")
    return json.loads(done.stdout)


def is_fork(pid: int) -> bool:
    return Path(f"/proc/{pid}/cmdline").read_bytes().endswith(b"\0\0")


@pytest.mark.parametrize("options", [{"environ": {"COLOUR": "red"}}, {}, {"start_new_session": True}], ids=str)
def test_a_fork_inherits_the_same_as_a_new_process(zygotes: Zygotes, options: dict[str, Any]) -> None:
    with zygotes.forking():
        forked = report(**options)
    real = report(**options)
    assert (forked["is_fork"], real["is_fork"]) == (True, False)
    assert forked["inherited"] == real["inherited"]


def test_a_fork_gets_the_passed_descriptors(zygotes: Zygotes) -> None:
    with open(os.devnull, "rb") as first, open(os.devnull, "rb") as second:
        passed = [first.fileno(), second.fileno()]
        with zygotes.forking():
            forked = report(pass_fds=passed)
        assert forked["is_fork"]
        assert forked["inherited"] == report(pass_fds=passed)["inherited"]


def test_each_fork_has_its_own_random_numbers(zygotes: Zygotes) -> None:
    with zygotes.forking():
        assert report()["random"] != report()["random"]


def test_a_fork_can_have_no_input_and_one_pipe_for_all_output(zygotes: Zygotes) -> None:
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with zygotes.forking():
        done = subprocess.run(COMMAND, cwd=PROJECT, text=True, timeout=PATIENCE, **streams)
    assert (done.args, json.loads(done.stdout)["is_fork"]) == (COMMAND, True)


def test_a_signal_ends_a_fork(zygotes: Zygotes) -> None:
    with zygotes.forking(), subprocess.Popen(COMMAND, cwd=PROJECT, stdin=subprocess.PIPE) as process:
        assert is_fork(process.pid)
        process.terminate()
        assert process.wait(PATIENCE) == -signal.SIGTERM


@pytest.mark.parametrize(
    "options",
    [
        {"environ": {"BALANCER_NO_SOCKET_LAYER": "x"}},
        {"environ": {"PYTHONPATH": "/x"}},
        {"umask": 0},
        {"process_group": 0},
    ],
    ids=str,
)
def test_an_unusual_start_is_real(zygotes: Zygotes, options: dict[str, Any]) -> None:
    with zygotes.forking():
        assert not report(**options)["is_fork"]


def test_a_start_is_real_after_the_test_has_changed_its_own_process(zygotes: Zygotes) -> None:
    with zygotes.forking():
        before = os.umask(0o057)
        try:
            assert not report()["is_fork"]
        finally:
            os.umask(before)


def test_a_daemon_its_members_and_its_successor_are_forks(zygotes: Zygotes, tmp_path: Path) -> None:
    peer, client = free_ports(2)
    with zygotes.forking():
        for _ in ("first start", "restart"):
            with Daemon(configuration("n1", {"n1": peer}, client, tmp_path / "data"), tmp_path) as daemon:
                assert wait_until(lambda: put(client), PATIENCE)
                assert [is_fork(pid) for pid in (daemon.process.pid, *members_of(daemon))] == [True, True]
                assert upgrade(daemon)[0] == 200
                assert len(Path(f"/proc/{daemon.pid}/cmdline").read_bytes()) > COMMAND_LINE_MAX
                assert daemon.stop() == 0


def test_the_files_with_real_starts_exist() -> None:
    assert [name for name in REAL if not any(PROJECT.glob(f"tests/integration/{name}*"))] == []
