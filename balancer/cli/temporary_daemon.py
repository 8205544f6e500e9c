"""What `demo` and `cluster dev` need to run the real daemon as their child, with a configuration of their own.

Invariant: no child outlives the command, even if the command is killed.
"""

import ctypes
import os
import pwd
import select
import signal
import socket
import subprocess
import time
from contextlib import suppress

import click

from balancer import python_process

LOOPBACK = "127.0.0.1"
START_SECONDS = 60.0  # usually it takes one, but a first start also compiles bytecode, and the machine may be busy
_END_SECONDS = 5.0  # longer than the grace times of `base_settings`
_PR_SET_PDEATHSIG = 1  # prctl(2)


class ChildError(click.ClickException):
    """A child process did not start, or ended unexpectedly."""


class Output:
    """Reads the standard output of a child process line by line, with a time limit for each line."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._buffer = b""

    def line(self, until: float | None = None) -> str | None:
        """Return the next line, or None at the end. Raises TimeoutError at the monotonic time `until`."""
        while b"\n" not in self._buffer:
            left = None if until is None else until - time.monotonic()
            if left is not None and (left <= 0 or not select.select([self._descriptor], [], [], left)[0]):
                raise TimeoutError
            data = os.read(self._descriptor, 65536)
            if not data:
                return None
            self._buffer += data
        line, _, self._buffer = self._buffer.partition(b"\n")
        return line.decode(errors="replace")


class Child:
    """A module of this program in a process group of its own, so that Ctrl-C reaches only the command.

    It gets `end_signal` from `close`, or from the kernel if this process dies. Create it only while this process has
    one thread, because Python code runs between fork and exec.
    """

    def __init__(self, module: str, *arguments: str, end_signal: int = signal.SIGTERM) -> None:
        parent = os.getpid()
        libc = ctypes.CDLL(None)

        def end_with_parent() -> None:
            libc.prctl(_PR_SET_PDEATHSIG, int(end_signal), 0, 0, 0)
            if os.getppid() != parent:  # it died before prctl
                os._exit(1)

        self._end_signal = end_signal
        self.process = subprocess.Popen(
            python_process.command(module, *arguments),
            env=python_process.environ(),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            process_group=0,
            preexec_fn=end_with_parent,
        )
        assert self.process.stdout is not None
        self.output = Output(self.process.stdout.fileno())

    def startup_line(self, name: str) -> str:
        """Return the next line of the starting child. Raises ChildError, in which `name` stands for the child."""
        try:
            line = self.output.line(time.monotonic() + START_SECONDS)
        except TimeoutError:
            raise ChildError(f"{name} was not ready within {START_SECONDS:.0f} s") from None
        if line is None:
            raise ChildError(f"{name} did not start (exit code {self.process.wait()}); see the message above")
        return line

    def close(self) -> None:
        """End the child. It is killed if it is too slow, or if the user presses Ctrl-C again."""
        with suppress(subprocess.TimeoutExpired, KeyboardInterrupt):
            self.process.send_signal(self._end_signal)
            self.process.wait(_END_SECONDS)
        self.process.kill()
        self.process.wait()
        assert self.process.stdout is not None
        self.process.stdout.close()


def announced_urls(daemon: Child) -> dict[str, str]:
    """Wait until `balancer run` serves. Return its URLs by their labels, such as "admin". Raises ChildError."""
    urls: dict[str, str] = {}
    while "admin" not in urls:
        line = daemon.startup_line("the balancer")
        label, _, url = line.rpartition(" ")
        if url.startswith("http://"):
            urls[label] = url.rstrip("/")
        else:
            click.echo(line, err=True)  # a crash before the log is set up is reported here
    return urls


def base_settings() -> str:
    """Return the lines of YAML for a daemon that stops quickly, and does not warn if root runs it."""
    lines = ["shutdown_delay: 100ms", "shutdown_grace: 2s", "tunnel_grace: 2s"]
    if os.geteuid() == 0:
        with suppress(KeyError):  # root has no account in some containers
            lines.append(f"user: {pwd.getpwuid(0).pw_name}  # on a server, use an account without special rights")
    return "\n".join(lines)


def reserve_port(host: str, port: int) -> socket.socket:
    """While the socket is open, a child can listen on its port, but the kernel picks it for nobody. Raises OSError."""
    reservation = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        reservation.bind((host, port))
    except OSError:
        reservation.close()
        raise
    return reservation


def is_free(host: str, port: int) -> bool:
    try:
        reserve_port(host, port).close()
    except OSError:
        return False
    return True
