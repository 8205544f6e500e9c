"""Real gunicorn and uWSGI. Each context yields the address at which it serves the WSGI application in a file."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.daemons.daemon import READY_SECONDS, wait_until
from tests.support.network.ports import free_ports, is_listening
from tests.support.real_parts.programs import RECIPES_PYTHON, require_program

GUNICORNS = {"sync": ["--workers", "2"], "threads": ["--threads", "2"]}


@contextmanager
def gunicorn(app: Path, directory: Path, options: list[str]) -> Iterator[str]:
    [port] = free_ports(1)
    command = [str(require_program(RECIPES_PYTHON)), "-m", "gunicorn", app.stem, "--bind", f"127.0.0.1:{port}"]
    command += ["--pythonpath", str(app.parent), "--timeout", "0", "--no-control-socket", "--log-level", "critical"]
    yield from _serving([*command, *options], directory, port)


@contextmanager
def uwsgi(app: Path, directory: Path, socket_option: str = "--http-socket") -> Iterator[str]:
    """It has one worker. With `--http-socket`, it closes each connection without saying so."""
    [port] = free_ports(1)
    command = [str(require_program("uwsgi_python3")), socket_option, f"127.0.0.1:{port}", "--logto", os.devnull]
    yield from _serving([*command, "--wsgi-file", str(app)], directory, port)


def _serving(command: list[str], directory: Path, port: int) -> Iterator[str]:
    with subprocess.Popen(command, cwd=directory, process_group=0, stdin=subprocess.DEVNULL) as process:
        try:
            assert wait_until(lambda: is_listening(port), READY_SECONDS)
            yield f"127.0.0.1:{port}"
        finally:
            os.killpg(process.pid, signal.SIGKILL)
