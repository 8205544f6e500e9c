"""`balancer demo`: run three small backends and the real daemon in front of them, until Ctrl-C.

The demo itself sends requests all the time. In each round, one backend hangs and another one dies. Users see how these
faults affect clients, in the terminal and on the dashboard.
"""

import json
import secrets
import shlex
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path

import click

from balancer import python_process
from balancer.cli.admin_access import Access
from balancer.cli.demo_clients import FAILED, TARGET, Clients
from balancer.cli.local_daemons import NoDaemonError
from balancer.cli.running_daemon import RefusedError, RunningDaemon
from balancer.cli.temporary_daemon import (
    LOOPBACK,
    Child,
    ChildError,
    announced_urls,
    base_settings,
    is_free,
    reserve_port,
)
from balancer.daemon.privileges.runtime_dir import GENERATED_TOKEN

_NAMES = ("red", "green", "blue")
_COLUMNS = (*_NAMES, "waiting", FAILED)
_PORT = 8080
_ADMIN_PORT = 9901
_PER_SECOND = 30  # requests; each of the three backends gets ten
_ROUND_SECONDS = 32
_TOKEN_FILE = "token"

_CONFIGURATION = """\
# The configuration of `balancer demo`. Your own file needs only listeners and pools.
runtime_dir: . # commands such as `balancer status` look in this folder
{base}
log: {{level: error, access: stdout}}
admin: {admin}
listeners:
  demo: {{bind: "{bind}"}}
routes:
  - {{name: everything, pool: demo}}
pools:
  demo:
    # These times are shorter than the defaults, so that you can watch a backend leave and return.
    health_check: {{path: /, interval: 1s, timeout: 1s}}
    outlier_detection: {{base_ejection: 2s, max_ejection: 2s}}
    slow_start: 3s
    backends:
{backends}
"""

_TRY = """
Try this in another terminal:
  curl {url}/            # several times: the backends take turns
  curl {url}/headers     # the request as a backend gets it
  curl {url}/slow        # takes a second; status shows it in flight
  {metrics}
  {status}
The configuration is {configuration}
Ctrl-C ends the demo. It prints a line for each of your requests; a real access log has more details, as JSON.

What if a backend hangs or dies? The demo sends {per_second} requests per second and counts the answers of each backend:
"""


def _choose_bind(host: str, asked: int | None, default: int, option: str) -> str:
    """Return an address with the port `asked` if the user gave one, else with `default` if it is free, else with 0."""
    port = default if asked is None else asked
    if is_free(host, port):
        return f"{host}:{port}"
    if asked is not None:
        raise click.ClickException(f"port {port} of {host} cannot be bound; choose another port, or omit {option}")
    click.echo(f"port {port} is in use, so a free one is chosen ({option} sets it)")
    return f"{host}:0"


def _write_configuration(folder: Path, bind: str, admin_bind: str, ports: dict[str, int], token: str | None) -> Path:
    admin = {"bind": admin_bind}
    if token:
        admin["token_file"] = _TOKEN_FILE
        (folder / _TOKEN_FILE).touch(0o600)
        (folder / _TOKEN_FILE).write_text(token, encoding="ascii")
    lines = [f'      - {{name: {name}, address: "{LOOPBACK}:{port}"}}' for name, port in ports.items()]
    text = _CONFIGURATION.format(base=base_settings(), admin=json.dumps(admin), bind=bind, backends="\n".join(lines))
    path = folder / "demo.yaml"
    path.write_text(text, encoding="utf-8")
    return path


def _in_short(line: str) -> str:
    """Return a short form of `line`, a line of the access log, such as `GET /slow: 200 from red in 1003 ms`."""
    try:
        request = json.loads(line)
        why = "" if request["reason"] == "ok" else f" ({request['reason']})"
        ending = f"{request['status']} from {request['backend']} in {request['total_ms']:.0f} ms{why}"
        return f"{request['method']} {request['target']}: {ending}"
    except ValueError, KeyError, TypeError:  # the line is not from the access log
        return line


def _reachable(url: str) -> str:
    return url.replace("//0.0.0.0:", f"//{LOOPBACK}:")


class Backend:
    """A backend's process, and the faults that it suffers. Its port stays reserved while it is dead."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.is_frozen = False
        self._reservation = reserve_port(LOOPBACK, 0)
        self.port: int = self._reservation.getsockname()[1]
        self._child = self._start()

    def _start(self) -> Child:
        # A frozen process would not handle SIGTERM.
        return Child("balancer.cli.demo_backends", f"{self.name}:{self.port}", end_signal=signal.SIGKILL)

    def wait_until_ready(self) -> None:
        self._child.startup_line(f"the backend {self.name}")

    def freeze(self) -> None:
        self._child.process.send_signal(signal.SIGSTOP)
        self.is_frozen = True
        click.echo(f"{self.name} hangs: it accepts connections, but answers nothing")

    def thaw(self) -> None:
        self._child.process.send_signal(signal.SIGCONT)
        self.is_frozen = False
        click.echo(f"{self.name} works again")

    def kill(self) -> None:
        self._child.close()
        click.echo(f"{self.name} is killed")

    def restart(self) -> None:
        self._child = self._start()
        self.wait_until_ready()
        click.echo(f"{self.name} is started again")

    def close(self) -> None:
        self._child.close()
        self._reservation.close()


class Demo:
    """The running demo. `cleanup` ends its processes and removes its files. `token` is needed beyond loopback."""

    def __init__(self, cleanup: ExitStack, bind: str, admin_bind: str, token: str | None) -> None:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="balancer-demo-")))
        self._backends = [cleanup.enter_context(closing(Backend(name))) for name in _NAMES]
        for backend in self._backends:
            backend.wait_until_ready()
        ports = {backend.name: backend.port for backend in self._backends}
        self._configuration = _write_configuration(folder, bind, admin_bind, ports, token)
        self._daemon = cleanup.enter_context(closing(Child("balancer", "run", str(self._configuration))))
        urls = announced_urls(self._daemon)
        for label, url in urls.items():
            click.echo(f"{label} {url}")
        self._url = _reachable(urls["listening demo"])
        self._admin = RunningDaemon(_reachable(urls["admin"]), Access(token, allows_plaintext=True))
        self._token = token or (folder / GENERATED_TOKEN).read_text(encoding="ascii").strip()
        self._clients = Clients(self._url.removeprefix("http://"))
        self._due = time.monotonic()  # when the last request was due

    def introduce(self) -> None:
        program = [sys.argv[0]] if Path(sys.argv[0]).name == "balancer" else python_process.balancer()
        status = [*program, "status", "--admin", self._admin.url]
        metrics = ["curl", f"{self._admin.url}/metrics"]
        if self._admin.access.token:
            status += ["--token-file", str(self._configuration.with_name(_TOKEN_FILE))]
            metrics += ["--oauth2-bearer", self._admin.access.token]
        commands = {"metrics": shlex.join(metrics), "status": shlex.join(status)}
        click.echo()
        self._print_dashboard()
        click.echo(_TRY.format(**commands, url=self._url, configuration=self._configuration, per_second=_PER_SECOND))

    def play_round(self, *, with_table: bool) -> None:
        """Send requests while one backend hangs and another one dies. The table has a row for each second."""
        red, green, _ = self._backends
        steps_by_second: dict[int, Callable[[], None]] = {
            3: green.freeze,
            11: partial(self._print_state, green),
            12: green.thaw,
            19: red.kill,
            23: partial(self._print_state, red),
            24: red.restart,
        }
        totals: Counter[str] = Counter()
        self._clients.longest_wait = 0.0
        if with_table:
            click.echo("".join(f"{column:>8}" for column in _COLUMNS))
        for second in range(_ROUND_SECONDS):
            if step := steps_by_second.get(second):
                step()
            answers = self._send_for_a_second()
            totals += answers
            if with_table:
                row = answers + Counter(waiting=self._clients.waiting)
                click.echo("".join(f"{row[column]:>8}" for column in _COLUMNS))
        click.echo(
            f"{totals.total()} requests, {totals[FAILED]} failed. The slowest took {self._clients.longest_wait:.1f} s. "
            "The faults come again until Ctrl-C."
        )
        self._print_dashboard()

    def _print_dashboard(self) -> None:
        click.echo(f"Open the dashboard: {self._admin.url}/#token={self._token}")

    def _print_state(self, backend: Backend) -> None:
        try:
            answer = self._admin.ask("/api/v1/pools")
        except (NoDaemonError, RefusedError) as error:  # as during `balancer stop`; the daemon's exit status decides
            click.echo(f"`balancer status` fails: {error}")
            return
        for pool in json.loads(answer.body)["pools"]:
            for shown in pool["backends"]:
                if shown["name"] == backend.name:
                    click.echo(f"`balancer status` shows: {backend.name}: {shown['state']}: {shown['evidence']}")

    def _send_for_a_second(self) -> Counter[str]:
        """Return how many requests each backend has answered."""
        self._due = max(self._due, time.monotonic())  # after a pause, a burst would distort the plots
        for _ in range(_PER_SECOND):
            self._clients.send()
            self._tick()
        # A busy machine must not look like a backend that hangs.
        while self._clients.waiting and not any(backend.is_frozen for backend in self._backends):
            self._tick()
        return self._clients.take_answers()

    def _tick(self) -> None:
        self._due += 1 / _PER_SECOND
        self._print_requests(self._due)
        self._clients.receive()

    def _print_requests(self, until: float) -> None:
        """Print a line for each request that the user sends. Returns at the time `until` on the monotonic clock."""
        try:
            while (line := self._daemon.output.line(until)) is not None:
                if TARGET not in line:
                    click.echo(_in_short(line))
        except TimeoutError:
            return
        if status := self._daemon.process.wait():
            raise ChildError(f"the balancer ended unexpectedly (exit code {status})")
        click.echo("the balancer was stopped")
        raise click.exceptions.Exit


def _own_address(context: click.Context, option: click.Parameter, host: str) -> str:
    try:
        reserve_port(str(IPv4Address(host)), 0).close()
    except ValueError, OSError:
        raise click.BadParameter(f"write an IPv4 address of this machine, such as {LOOPBACK}, or 0.0.0.0") from None
    return host


@click.command("demo")
@click.option("--port", type=click.IntRange(0, 65535), help=f"Port for requests. [default: {_PORT}, or a free port]")
@click.option(
    "--admin-port",
    type=click.IntRange(0, 65535),
    help=f"Port of the admin API. [default: {_ADMIN_PORT}, or a free port]",
)
@click.option(
    "--host",
    metavar="ADDRESS",
    default=LOOPBACK,
    show_default=True,
    callback=_own_address,
    help="Address of both ports. A container needs 0.0.0.0. Beyond loopback, even reading needs the printed token.",
)
def command(port: int | None, admin_port: int | None, host: str) -> None:
    """Run three small backends, and a balancer in front of them, on loopback. This needs no configuration file.

    The demo lets one backend hang and kills another one, to show what clients notice. It prints the address of the
    dashboard, and repeats the faults until Ctrl-C.
    """
    for number in (signal.SIGTERM, signal.SIGHUP):
        # A signal that is already ignored, for example because of nohup, stays ignored.
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)  # end the demo as Ctrl-C does
    bind = _choose_bind(host, port, _PORT, "--port")
    admin_bind = _choose_bind(host, admin_port, _ADMIN_PORT, "--admin-port")
    token = None if IPv4Address(host).is_loopback else secrets.token_hex(16)
    click.echo("starting three backends and a balancer")
    with ExitStack() as cleanup:
        try:
            demo = Demo(cleanup, bind, admin_bind, token)
            demo.introduce()
            demo.play_round(with_table=True)
            while True:
                demo.play_round(with_table=False)
        except KeyboardInterrupt:
            click.echo("ending")
