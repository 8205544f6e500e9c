"""`balancer demo`: run three small backends and the real daemon in front of them, on loopback, until Ctrl-C.

The demo itself sends requests all the time. At first, it kills a backend and starts it again. Users can then see how
such a failure affects clients, in the terminal and on the dashboard.
"""

import ctypes
import http.client
import json
import os
import pwd
import select
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

import click

from balancer import python_process
from balancer.cli.running_daemon import NoDaemonError, RefusedError, RunningDaemon

_NAMES = ("red", "green", "blue")
_PORT = 8080
_ADMIN_PORT = 9901
# Each child has this many seconds to start, because the machine may be busy; usually, it takes one second.
_START_SECONDS = 30.0
# Each child has this many seconds to end; this is longer than the daemon's grace times in the configuration below.
_END_SECONDS = 5.0
_PR_SET_PDEATHSIG = 1  # prctl(2)
_OWN_TARGET = "/?from=demo"  # the target of the requests that the demo itself sends
_PER_SECOND = 30  # the number of these requests per second; each of the three backends gets ten
# The times of these steps, in seconds since the first request of the demo.
_KILL_AT, _STATUS_AT, _START_AT, _SECONDS = 3, 6, 8, 14

_CONFIGURATION = """\
# The configuration of `balancer demo`. Your own file needs only listeners, routes and pools.
runtime_dir: {runtime_dir}
{user}log: {{level: error, access: stdout}}
admin: {{bind: "127.0.0.1:{admin_port}"}}
shutdown_delay: 100ms
shutdown_grace: 2s
tunnel_grace: 2s
listeners:
  demo: {{bind: "127.0.0.1:{port}"}}
routes:
  - {{name: everything, pool: demo}}
pools:
  demo:
    strategy: round_robin
    outlier_detection: {{base_ejection: 2s, max_ejection: 2s}} # short, so that you can watch a backend return
    slow_start: 3s
    backends:
{backends}
"""

_TRY = """
Open the dashboard: {admin}/

Try this in another terminal:
  curl {url}/            # several times: the backends take turns
  curl {url}/headers     # the request as a backend gets it
  curl {url}/slow        # takes a second; status shows it in flight
  curl {admin}/metrics
  {program} status --admin {admin}
The configuration is {configuration}
Ctrl-C ends the demo. It prints a line for each of your requests; a real access log has more details, as JSON.

What if a backend dies? The demo sends {per_second} requests per second and counts the answers of each backend:
"""


class DemoError(click.ClickException):
    """A part of the demo did not start, or ended unexpectedly."""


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


class Children:
    """The child processes. Each has its own process group, so that Ctrl-C reaches only this process."""

    def __init__(self) -> None:
        self._processes: list[subprocess.Popen[bytes]] = []
        self._libc = ctypes.CDLL(None, use_errno=True) if sys.platform == "linux" else None

    def start(self, module: str, *arguments: str) -> tuple[subprocess.Popen[bytes], Output]:
        """Run a module of this program with `arguments`. The child gets SIGTERM if this process is killed."""
        parent = os.getpid()

        def end_with_parent() -> None:
            if self._libc is not None:
                self._libc.prctl(_PR_SET_PDEATHSIG, int(signal.SIGTERM), 0, 0, 0)
                # The parent was killed after the fork, but before prctl, so the child gets no SIGTERM.
                if os.getppid() != parent:
                    os._exit(1)

        process = subprocess.Popen(
            python_process.command(module, *arguments),
            env=python_process.environ(),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            process_group=0,
            # `end_with_parent` can safely run between fork and exec, because this process has only one thread.
            preexec_fn=end_with_parent,
        )
        self._processes.append(process)
        assert process.stdout is not None
        return process, Output(process.stdout.fileno())

    def end(self) -> None:
        """Ask the children to end, in the reverse order of their start.

        Children that do not end within seconds are killed.
        """
        try:
            for process in reversed(self._processes):
                process.terminate()
                process.wait(_END_SECONDS)
        except (subprocess.TimeoutExpired, KeyboardInterrupt):
            pass  # a child is too slow, or the user pressed Ctrl-C again, so all children are killed
        for process in self._processes:
            process.kill()
            process.wait()


def _is_free(port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def _choose_port(asked: int | None, default: int, option: str) -> int:
    """Return the port `asked` if the user gave one. Otherwise, return `default` if it is free, or else 0 (any port)."""
    port = default if asked is None else asked
    if _is_free(port):
        return port
    if asked is not None:
        raise DemoError(f"port {port} of 127.0.0.1 cannot be bound; choose another port, or omit {option}")
    click.echo(f"port {port} is in use, so a free one is chosen ({option} sets it)")
    return 0


def _wait_for_backends(output: Output) -> dict[str, int]:
    try:
        line = output.line(time.monotonic() + _START_SECONDS)
    except TimeoutError:
        line = None
    if line is None:
        raise DemoError("the backends did not start; see the message above")
    ports: dict[str, int] = json.loads(line)
    return ports


def _wait_for_balancer(process: subprocess.Popen[bytes], output: Output) -> tuple[str, str]:
    """Return the URLs of the listener and of the admin address, as soon as the balancer has printed both."""
    url = ""
    until = time.monotonic() + _START_SECONDS
    while True:
        try:
            line = output.line(until)
        except TimeoutError:
            raise DemoError(f"the balancer was not ready within {_START_SECONDS:.0f} s") from None
        if line is None:
            raise DemoError(f"the balancer did not start (exit code {process.wait()}); see the message above")
        click.echo(line)
        if line.startswith("listening "):
            url = line.split()[-1]
        elif line.startswith("admin ") and url:
            return url.rstrip("/"), line.split()[-1].rstrip("/")


def _user() -> str:
    """Return the setting `user`.

    If root runs the demo, the setting is "root", which avoids a warning of the balancer.
    """
    if os.geteuid() != 0:
        return ""
    try:
        return (
            f"user: {pwd.getpwuid(0).pw_name}  # only for this demo; otherwise use an account without special rights\n"
        )
    except KeyError:  # the user has no account, for example in a container
        return ""


def _write_configuration(folder: Path, port: int, admin_port: int, backends: dict[str, int]) -> Path:
    lines = [f'      - {{name: {name}, address: "127.0.0.1:{number}"}}' for name, number in backends.items()]
    path = folder / "demo.yaml"
    text = _CONFIGURATION.format(
        runtime_dir=json.dumps(str(folder / "run")),
        user=_user(),
        port=port,
        admin_port=admin_port,
        backends="\n".join(lines),
    )
    path.write_text(text, encoding="utf-8")
    return path


def _in_short(line: str) -> str:
    """Return a short form of `line`, a line of the access log, such as `GET /slow: 200 from red in 1003 ms`."""
    try:
        request = json.loads(line)
        why = "" if request["reason"] == "ok" else f" ({request['reason']})"
        ending = f"{request['status']} from {request['backend']} in {request['total_ms']:.0f} ms{why}"
        return f"{request['method']} {request['target']}: {ending}"
    except (ValueError, KeyError, TypeError):  # the line is not from the access log
        return line


def _ask(client: http.client.HTTPConnection) -> str:
    try:
        client.request("GET", _OWN_TARGET)
        response = client.getresponse()
        response.read()
        return response.headers["X-Backend"] if response.status == 200 else "failed"
    except (OSError, http.client.HTTPException):
        client.close()
        return "failed"


class Demo:
    def __init__(self, children: Children, folder: Path, port: int, admin_port: int) -> None:
        self._children = children
        started = [(name, *children.start("balancer.demo_backends", name)) for name in _NAMES]
        self._backends = {name: process for name, process, _ in started}
        self._ports: dict[str, int] = {}
        for _, _, output in started:
            self._ports |= _wait_for_backends(output)
        self._configuration = _write_configuration(folder, port, admin_port, self._ports)
        self._process, self._output = children.start("balancer", "run", str(self._configuration))
        self._url, self._admin = _wait_for_balancer(self._process, self._output)
        self._client = http.client.HTTPConnection(self._url.removeprefix("http://"), timeout=_START_SECONDS)
        self._due = time.monotonic()  # when the last request was due

    def introduce(self) -> None:
        program = sys.argv[0] if Path(sys.argv[0]).name == "balancer" else shlex.join(python_process.balancer())
        values = {"url": self._url, "admin": self._admin, "program": program, "configuration": self._configuration}
        click.echo(_TRY.format(**values, per_second=_PER_SECOND))

    def _print_requests(self, until: float) -> None:
        """Print a line for each request that the user sends. Returns at the time `until` on the monotonic clock."""
        try:
            while (line := self._output.line(until)) is not None:
                if _OWN_TARGET not in line:
                    click.echo(_in_short(line))
        except TimeoutError:
            return
        raise DemoError(f"the balancer ended unexpectedly (exit code {self._process.wait()})")

    def lose_a_backend(self) -> None:
        """Send requests while a backend is killed and started again. Print each second which backends answer."""
        name = _NAMES[0]
        columns = (*_NAMES, "failed")
        totals: Counter[str] = Counter()
        click.echo("".join(f"{column:>8}" for column in columns))
        for second in range(_SECONDS):
            if second == _KILL_AT:
                self._backends[name].kill()
                click.echo(f"{name} is killed")
            elif second == _STATUS_AT:
                pools = json.loads(RunningDaemon(self._admin).ask("/api/v1/pools").body)["pools"]
                dead = next(backend for backend in pools[0]["backends"] if backend["name"] == name)
                click.echo(f"`balancer status` shows: {name}: {dead['state']}: {dead['evidence']}")
            elif second == _START_AT:
                self._children.start("balancer.demo_backends", f"{name}:{self._ports[name]}")
                click.echo(f"{name} is started again")
            answers = self.send_for_a_second()
            totals += answers
            click.echo("".join(f"{answers[column]:>8}" for column in columns))
        click.echo(f"{totals.total()} requests, {totals['failed']} failed. The traffic goes on until Ctrl-C.")
        click.echo(f"The dashboard shows what happened: {self._admin}/")

    def send_for_a_second(self) -> Counter[str]:
        """Return how many requests each backend has answered."""
        answers: Counter[str] = Counter()
        self._due = max(self._due, time.monotonic())  # after a pause, a burst would distort the plots
        for _ in range(_PER_SECOND):
            self._due += 1 / _PER_SECOND
            self._print_requests(self._due)
            answers[_ask(self._client)] += 1
        return answers


@click.command("demo")
@click.option("--port", type=click.IntRange(0, 65535), help=f"Port on 127.0.0.1. [default: {_PORT}, or a free port]")
@click.option(
    "--admin-port",
    type=click.IntRange(0, 65535),
    help=f"Port of the admin API. [default: {_ADMIN_PORT}, or a free port]",
)
def command(port: int | None, admin_port: int | None) -> None:
    """Run three small backends, and a balancer in front of them, on loopback. This needs no configuration file.

    The demo kills a backend and starts it again, to show what clients notice. It prints the address of the dashboard,
    and sends requests until Ctrl-C.
    """
    for number in (signal.SIGTERM, signal.SIGHUP):
        # A signal that is already ignored, for example because of nohup, stays ignored.
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)  # end the demo as Ctrl-C does
    chosen = _choose_port(port, _PORT, "--port"), _choose_port(admin_port, _ADMIN_PORT, "--admin-port")
    click.echo("starting three backends and a balancer")
    children = Children()
    with tempfile.TemporaryDirectory(prefix="balancer-demo-") as folder:
        try:
            demo = Demo(children, Path(folder), *chosen)
            demo.introduce()
            demo.lose_a_backend()
            while True:
                demo.send_for_a_second()
        except KeyboardInterrupt:
            click.echo("ending")
        except (NoDaemonError, RefusedError) as error:
            raise DemoError(str(error)) from None
        finally:
            children.end()
