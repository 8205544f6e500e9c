"""`balancer cluster lock` in a bash script at a terminal. Where it promises the same, flock(1) is the control."""

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.etcd.etcd_thread import ThreadedEtcd
from tests.support.network.readable import is_readable

PATIENCE = 60.0
CTRL_C = "\x03"
CTRL_Z = "\x1a"


class Terminal:
    def __init__(self, descriptor: int, shell: subprocess.Popen[bytes]) -> None:
        self._descriptor = descriptor
        self.shell = shell
        self.screen = ""

    def type(self, text: str) -> None:
        os.write(self._descriptor, text.encode())

    def expect(self, text: str) -> None:
        while text not in self.screen:
            assert is_readable(self._descriptor, PATIENCE), self.screen
            self.screen += os.read(self._descriptor, 4096).decode()


@contextmanager
def bash(script: str) -> Iterator[Terminal]:
    outer, inner = os.openpty()
    shell = subprocess.Popen(["setsid", "--ctty", "bash", "-c", script], stdin=inner, stdout=inner, stderr=inner)
    try:
        yield Terminal(outer, shell)
        shell.wait(PATIENCE)
    finally:
        os.close(inner)
        os.close(outer)  # the hangup ends what is left
        shell.wait(PATIENCE)


def python(code: str) -> str:
    return shlex.join([sys.executable, "-c", code])


@pytest.fixture(scope="module")
def our_lock() -> Iterator[str]:
    with ThreadedEtcd() as server:
        yield f"{sys.executable} -m balancer cluster lock --endpoints {server.url} l --"


@pytest.fixture(params=["balancer", "flock"])
def lock(request: pytest.FixtureRequest, our_lock: str, tmp_path: Path) -> str:
    return our_lock if request.param == "balancer" else f"flock {tmp_path}/l"


def test_a_prompt_works_with_redirected_input(lock: str) -> None:
    program = python("import getpass; print('got', getpass.getpass())")
    with bash(f"{lock} {program} < /dev/null") as terminal:
        terminal.expect("Password:")
        terminal.type("word\n")
        terminal.expect("got word")


def test_a_pager_behind_the_job_can_read_the_terminal(lock: str) -> None:
    with bash(f"{lock} yes | (read line; read key < /dev/tty; echo got $key)") as terminal:
        terminal.type("q\n")
        terminal.expect("got q")


def test_descriptors_are_inherited_and_the_callers_children_are_not_awaited(lock: str) -> None:
    with bash(f"exec {lock} grep hi <(echo hi) > >(cat)") as terminal:
        assert terminal.shell.wait(PATIENCE) == 0


def test_ctrl_c_stops_the_calling_script(lock: str) -> None:
    with bash(f"{lock} sed s/ping/pong/; exit 0") as terminal:
        terminal.type("ping\n")
        terminal.expect("pong")
        terminal.type(CTRL_C)
        assert terminal.shell.wait(PATIENCE) == -signal.SIGINT


def test_the_job_gets_ctrl_c_once_and_ctrl_z_never(our_lock: str) -> None:
    program = python("""
from signal import *
pthread_sigmask(SIG_BLOCK, [SIGINT, SIGTERM])
print("ready")
while sigwait([SIGINT, SIGTERM]) == SIGINT:
    print("interrupted", end=",", flush=True)
print("terminated")
exit(9)
""")
    with bash(f"exec {our_lock} {program}") as terminal:
        terminal.expect("ready")
        terminal.type(CTRL_Z + CTRL_C)
        terminal.expect("interrupted")
        terminal.shell.terminate()
        terminal.expect("terminated")
        assert terminal.screen.count("interrupted") == 1
        assert terminal.shell.wait(PATIENCE) == 9


def test_sigterm_reaches_children_that_are_forked_meanwhile(our_lock: str) -> None:
    script = "echo ready; for i in $(seq 100); do sleep 100 & sleep 0.001; done; wait"
    with bash(f"exec {our_lock} sh -c '{script}'") as terminal:
        terminal.expect("ready")
        terminal.shell.terminate()
        assert terminal.shell.wait(PATIENCE) == 128 + signal.SIGTERM
