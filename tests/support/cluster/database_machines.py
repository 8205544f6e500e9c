"""Three machines, each with PostgreSQL, Patroni and a balancer, that run the files of config/patroni.

A machine has its own network interface, /etc, /var/lib, /run and processes, in namespaces that end with it. So the
files only need other addresses and passwords. The tests are the clients. HAProxy can run beside the balancer of each
machine, with the same checks.
"""

import asyncio
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any

import pytest
import yaml

from tests.integration.coordination.real_network import DESK, Namespaces, NoNamespacesError, links_of
from tests.support.cluster.engines import with_engine
from tests.support.daemons.daemon import wait_until
from tests.support.real_parts.programs import in_ci

NAMES = ("pg1", "pg2", "pg3")
_PROJECT = Path(__file__).parents[3]
_PAGE = _PROJECT / "docs/how-to/patroni.md"
_PATRONI = Path("/opt/patroni/bin")
_START_SECONDS = 200.0

# $1: the folder of the machine, $2: Python, $3: Patroni. All processes of the machine end with this shell.
# Each service needs its own session, as under systemd. Linux can share the processor equally among sessions
# (autogroup), and each of PostgreSQL's hundreds of processes has one. In a common session, the services would starve.
_BOOT = """
for folder in etc var/lib run; do mount --bind "$1/$folder" "/$folder" || exit; done
while :; do  # as systemd does, unless a test has made this file
    [ -e /run/balancer.off ] || setsid "$2" -m balancer run /etc/balancer/balancer.yaml; sleep 1
done >>"$1/balancer.log" 2>&1 &
[ ! -e /etc/beside.cfg ] || setsid haproxy -f /etc/beside.cfg >"$1/haproxy.log" 2>&1 &
export HOME=/var/lib/postgresql
while :; do
    setsid setpriv --reuid=postgres --regid=postgres --init-groups "$3" /etc/patroni/config.yml; sleep 5
done >"$1/patroni.log" 2>&1 &
while :; do wait; sleep 1; done
"""

HAPROXY_PORT = 5002
# As Patroni's documentation shows it, but with the checks of our files.
_HAPROXY = """
defaults
  mode tcp
  timeout connect 4s
  timeout client 1h
  timeout server 1h
  timeout check 900ms
listen primary
  bind {host}:{port}
  option httpchk GET /primary
  http-check expect status 200
  default-server inter 1s fall 2 rise 1 on-marked-down shutdown-sessions
"""

# Stand-ins for these programs, which reach the /etc of a machine before it runs.
_REMOTE = {
    "ssh": """name=${1#root@}; shift
exec unshare --mount sh -c 'mount --bind "$0/etc" /etc && eval "$1"' "$MACHINES/$name" "$*"
""",
    "scp": """for target; do :; done
name=${target%%:*}
while [ $# -gt 1 ]; do cp "$1" "$MACHINES/${name#root@}${target#*:}" || exit; shift; done
""",
}


class Machine:
    """`start` boots it, `end` cuts its power. Its disk keeps what it had."""

    def __init__(self, name: str, folder: Path, network: Namespaces) -> None:
        self.name = name
        self.folder = folder
        self.host = network.peer(name).host
        self.command = network.command(name)
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the balancer and Patroni, which starts PostgreSQL."""
        apart = ["setpriv", "--pdeathsig", "KILL", "unshare", "--pid", "--fork", "--kill-child", "--mount-proc"]
        boot = ["sh", "-c", _BOOT, "sh", str(self.folder), sys.executable, str(_PATRONI / "patroni")]
        with (self.folder / "boot.log").open("ab") as log:
            self._process = subprocess.Popen([*self.command, *apart, *boot], cwd="/", stdout=log, stderr=log)

    def end(self) -> None:
        """Kill all processes at once."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            assert wait_until(lambda: not self.processes(), 30)
            self._process = None

    def processes(self, word: str = "") -> list[int]:
        """The processes of this machine, or those with `word` in their command line."""
        *_, space = self.command
        said = subprocess.run([self.command[0], "netns", "pids", space], capture_output=True, text=True, check=True)
        return [int(pid) for pid in said.stdout.split() if word in _command_line(int(pid))]

    def signal(self, number: signal.Signals, word: str = "") -> None:
        """Send a signal to these processes."""
        for pid in self.processes(word):
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def run(self, *command: str) -> str:
        """Run a command here as root, and return what it prints."""
        line = [
            "nsenter",
            f"--target={min(self.processes('/bin/sh') or self.processes())}",
            "--mount",
            "--net",
            "--pid",
        ]
        done = subprocess.run([*line, *command], cwd="/", capture_output=True, text=True, timeout=100, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def kill_balancer(self, *, restart: bool = True) -> None:
        """Kill all processes of the balancer. It starts again after a second, if it may `restart`."""
        if not restart:
            (self.folder / "run" / "balancer.off").touch()
        self.signal(signal.SIGKILL, f"{sys.executable} -m balancer run")  # only this, and not the shell around it
        self.signal(signal.SIGKILL, "balancer: ")
        self.signal(signal.SIGKILL, "python_process.py balancer")

    def is_role(self, role: str) -> bool:
        """Ask Patroni whether this is the `primary`, a `replica` or the `synchronous` replica."""
        with suppress(OSError):
            with urllib.request.urlopen(f"http://{self.host}:8008/{role}", timeout=2) as response:
                return bool(response.status == 200)
        return False


def _command_line(pid: int) -> str:
    with suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
    return ""


class DatabaseMachines:
    """Use as a context manager, which removes everything. `change` gets the text of each file, to alter settings."""

    def __init__(self, change: Callable[[str], str] = str, *, with_haproxy: bool = False) -> None:
        able = ["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups", str(self.python), "--version"]
        if subprocess.run(able, capture_output=True, check=False).returncode:
            reason = (
                f"the user postgres cannot run {self.python}: install Patroni as docs/how-to/patroni.md describes it"
            )
            pytest.fail(reason, pytrace=False) if in_ci() else pytest.skip(reason)
        try:
            self.network = Namespaces(NAMES)
        except NoNamespacesError as error:
            reason = f"no network namespaces: {error}"
            pytest.fail(reason, pytrace=False) if in_ci() else pytest.skip(reason)
        self.folder = Path(tempfile.mkdtemp(prefix="balancer-machines-"))
        self.folder.chmod(0o755)
        self.machines = {name: Machine(name, self.folder / name, self.network) for name in NAMES}
        try:
            self._install(change)
            if with_haproxy:
                self._add_haproxy()
            for machine in self.machines.values():
                machine.start()
            ready = wait_until(self.is_complete, _START_SECONDS)
            assert ready, self.logs()
        except BaseException:
            self.close()
            raise

    def _install(self, change: Callable[[str], str]) -> None:
        """Complete and copy the files with the commands of the page."""
        for name, machine in self.machines.items():
            shutil.copytree("/etc", machine.folder / "etc", symlinks=True)
            for folder in (machine.folder / "var" / "lib" / "postgresql", machine.folder / "run" / "postgresql"):
                folder.mkdir(parents=True)
                shutil.chown(folder, "postgres", "postgres")
            for source in (_PROJECT / "config" / "patroni" / name).iterdir():
                target = self.folder / "config" / "patroni" / name / source.name
                target.parent.mkdir(parents=True, exist_ok=True)
                text = change(self._with_addresses(source.read_text()))
                target.write_text(with_engine(text) if source.name == "balancer.yaml" else text)
        for program, text in _REMOTE.items():
            (self.folder / program).write_text(f"#!/bin/sh\n{text}")
            (self.folder / program).chmod(0o755)
        steps = re.findall(
            r"^```sh\n(cd config/patroni\n.*?|for name in .*? scp .*?)^```", _PAGE.read_text(), re.S | re.M
        )
        assert len(steps) == 2
        accounts = "".join(f"ssh root@{name} useradd --system balancer\n" for name in NAMES)
        script = (accounts + "".join(steps)).replace("/opt/balancer/bin/balancer", f"{sys.executable} -m balancer")
        environment = {**os.environ, "MACHINES": str(self.folder), "PATH": f"{self.folder}:{os.environ['PATH']}"}
        done = subprocess.run(
            ["sh", "-ec", script], cwd=self.folder, env=environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr

    def _add_haproxy(self) -> None:
        servers = [f"  server {name} {each.host}:5432 check port 8008" for name, each in self.machines.items()]
        for machine in self.machines.values():
            text = _HAPROXY.format(host=machine.host, port=HAPROXY_PORT) + "\n".join(servers) + "\n"
            (machine.folder / "etc" / "beside.cfg").write_text(text)

    def _with_addresses(self, text: str) -> str:
        for number, machine in enumerate(self.machines.values(), 1):
            text = text.replace(f"10.0.0.{number}:", f"{machine.host}:")
        text = text.replace("10.0.0.0/24", f"{self.machines['pg1'].host.rpartition('.')[0]}.0/24")
        return text.replace("user: balancer\n", "")  # the Python of the tests may lie where only root can go

    @property
    def _patroni(self) -> dict[str, Any]:
        return dict(yaml.safe_load((self.machines["pg1"].folder / "etc" / "patroni" / "config.yml").read_text()))

    @property
    def python(self) -> Path:
        """A Python with a driver for PostgreSQL."""
        return _PATRONI / "python3"

    @property
    def account(self) -> str:
        """The part of a connection string with the superuser."""
        superuser = self._patroni["postgresql"]["authentication"]["superuser"]
        return f"dbname=postgres user={superuser['username']} password={superuser['password']}"

    def primary(self) -> Machine | None:
        """The machine whose Patroni says that it is the primary."""
        return next((machine for machine in self.machines.values() if machine.is_role("primary")), None)

    def is_complete(self) -> bool:
        """Whether both replicas follow the primary, and one of them synchronously if the files ask for this."""
        primary = self.primary()
        if primary is None:
            return False
        address = f"host={primary.host} {self.account} connect_timeout=3"
        question = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"
        done = subprocess.run(["psql", "-At", address, "-c", question], capture_output=True, text=True, check=False)
        if done.stdout.strip() != "2":
            return False
        # Patroni promotes a replica only when it has stored in the cluster that this replica is the synchronous one.
        synchronous = self._patroni["bootstrap"]["dcs"]["synchronous_mode"]
        return not synchronous or any(machine.is_role("synchronous") for machine in self.machines.values())

    def switch_over(self) -> None:
        """Make a replica the primary. With synchronous replication, only the synchronous replica can take over."""
        replicas = [machine for machine in self.machines.values() if machine.is_role("replica")]
        target = next((machine for machine in replicas if machine.is_role("synchronous")), replicas[0])
        command = [str(_PATRONI / "patronictl"), "-c", "/etc/patroni/config.yml", "switchover"]
        said = target.run(*command, "--candidate", target.name, "--force")
        assert wait_until(lambda: target.is_role("primary"), 60), said

    def cut(self, machine: Machine) -> None:
        """Cut the network of a machine, so that no packet arrives and no peer gets a reset."""
        links = links_of(machine.name, (DESK, *NAMES), hears=False, is_heard=False)
        asyncio.run(self.network.cut(links))

    def mend(self, machine: Machine) -> None:
        """Connect it again."""
        links = links_of(machine.name, (DESK, *NAMES), hears=False, is_heard=False)
        asyncio.run(self.network.mend(links))

    def logs(self) -> str:
        """The ends of all logs."""
        files = sorted(self.folder.glob("*/*.log"))
        return "\n".join(f"== {file}\n{file.read_text(errors='replace')[-3000:]}" for file in files)

    def close(self) -> None:
        """End the machines, and remove their files and networks."""
        for machine in self.machines.values():
            machine.end()
        asyncio.run(self.network.close())
        shutil.rmtree(self.folder, ignore_errors=True)

    def __enter__(self) -> DatabaseMachines:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()
