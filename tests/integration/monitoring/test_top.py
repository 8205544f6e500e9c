"""`balancer top` with a real daemon and a real terminal."""

import os
import pty
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from balancer.cli.top import command
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import get
from tests.support.network.ports import free_ports
from tests.support.network.readable import is_readable

PATIENCE = 60.0
LEAVES_SCREEN, SHOWS_CURSOR = "\x1b[?1049l", "\x1b[?25h"
FILE: dict[str, Any] = {
    "workers": 1,
    "listeners": {"front": {"bind": "127.0.0.1:0"}},
    "routes": [{"name": name, "match": {"path": f"/{name}"}, "respond": {"body": "ok"}} for name in ("rare", "often")],
}


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    with Daemon(FILE, tmp_path_factory.mktemp("top")) as made:
        assert [get(made.address("front"), path)[0] for path in ("/rare", "/often", "/often")] == [200] * 3
        yield made


def top(url: str, *words: str) -> Result:
    return CliRunner().invoke(command, ["--admin", url, *words], env={"COLUMNS": "80"})


class Terminal:
    """The other end of the terminal in which `process` runs."""

    def __init__(self, descriptor: int, process: subprocess.Popen[bytes]) -> None:
        self.descriptor = descriptor
        self.process = process

    def expect(self, *texts: str) -> None:
        """Wait until the program has written all `texts` since the last call."""
        written = bytearray()

        def arrived() -> bool:
            while is_readable(self.descriptor, 0):
                written.extend(os.read(self.descriptor, 65536))
            return all(text.encode() in written for text in texts)

        assert wait_until(arrived, PATIENCE), written[-3000:].decode(errors="replace")


@contextmanager
def in_terminal(url: str) -> Iterator[Terminal]:
    ours, theirs = pty.openpty()
    before = termios.tcgetattr(theirs)
    environ = os.environ | {"TERM": "xterm", "COLUMNS": "80", "LINES": "24"}
    words = [sys.executable, "-m", "balancer", "top", "--admin", url]
    process = subprocess.Popen(words, stdin=theirs, stdout=theirs, stderr=theirs, env=environ)
    try:
        terminal = Terminal(ours, process)
        terminal.expect("no problems", "q quit")
        yield terminal
        terminal.expect(LEAVES_SCREEN, SHOWS_CURSOR)
        assert process.wait(PATIENCE) == 0
        assert termios.tcgetattr(theirs) == before
    finally:
        process.kill()
        process.wait()
        os.close(ours)
        os.close(theirs)


def test_without_a_terminal_the_state_is_printed_once_in_the_chosen_order(daemon: Daemon) -> None:
    def routes(*words: str) -> list[str]:
        return [line.split()[0] for line in top(daemon.admin, "--view", "routes", *words).output.splitlines()[2:]]

    result = top(daemon.admin)
    assert (result.exit_code, result.output.splitlines()[1]) == (0, "no problems")
    assert "daemon.started" in result.output
    assert max(map(len, result.output.splitlines())) <= 80
    assert wait_until(lambda: routes("--sort", "requests") == ["often", "rare"], PATIENCE)
    assert (routes(), routes("--match", "RAR")) == (["rare", "often"], ["rare"])


def test_a_missing_daemon_is_reported() -> None:
    assert top(f"http://127.0.0.1:{free_ports(1)[0]}").exit_code == 2


@pytest.mark.ci
def test_key_presses_sort_the_rows_or_switch_the_view_or_quit(daemon: Daemon) -> None:
    with in_terminal(daemon.admin) as terminal:
        os.write(terminal.descriptor, b"ss4\x1b[B")
        terminal.expect("sort: requests", "view: routes")
        os.write(terminal.descriptor, b"\x1b[C")
        terminal.expect("view: pools")
        os.write(terminal.descriptor, b"q")


@pytest.mark.ci
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_restores_the_terminal(daemon: Daemon, number: signal.Signals) -> None:
    with in_terminal(daemon.admin) as terminal:
        terminal.process.send_signal(number)


@pytest.mark.ci
def test_the_screen_continues_after_a_restart_of_the_daemon(tmp_path: Path) -> None:
    file = FILE | {"admin": {"bind": f"127.0.0.1:{free_ports(1)[0]}"}}
    with Daemon(file, tmp_path) as first, in_terminal(first.admin) as terminal:
        first.stop()
        terminal.expect("these values are old")
        with Daemon(file | {"listeners": {"renamed": {"bind": "127.0.0.1:0"}}}, tmp_path):
            terminal.expect("renamed")
            os.write(terminal.descriptor, b"q")
