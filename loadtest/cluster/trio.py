"""A cluster of three members on this machine, ours or etcd's, and wrk as its load."""

import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import click
import yaml

from loadtest.harness.builds import CHECKOUT
from loadtest.harness.processes import environment
from tests.support.network.ports import free_ports

CONNECTIONS = (1, 16, 64, 256)
PATIENCE = 60.0
PUT = '{"key":"Zm9v","value":"YmFyYmFyYmFyYmFyYmFyYmFyYmFyYmFyYmFyYmFyYmFy"}'
GET = '{"key":"Zm9v"}'
_NAMES = ("n1", "n2", "n3")


def ask(port: int, path: str, body: dict[str, Any], seconds: float = 2.0) -> dict[str, Any] | None:
    """An answer; None where there was none, or an error."""
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", json.dumps(body).encode(), method="POST")
    try:
        with urllib.request.urlopen(request, timeout=seconds) as answer:
            found: dict[str, Any] = json.load(answer)
            return found
    except urllib.error.URLError, TimeoutError, ConnectionError, OSError:
        return None


@dataclass
class Member:
    """One member: how to start it, and the process that is to be killed."""

    argv: Sequence[str]
    port: int
    folder: Path
    process: subprocess.Popen[bytes] | None = None
    victim: Callable[[int], int] = field(default=lambda pid: pid)  # from the process to the member in it
    package: Path | None = None  # the folder with the package `balancer`, if it is not the installed one

    def start(self) -> None:
        """Begin."""
        environ = environment() | ({"PYTHONPATH": str(self.package)} if self.package else {})
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(
                self.argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environ, cwd=self.folder
            )

    def stop(self) -> None:
        """End it and what it started."""
        if self.process is not None:
            self.process.terminate()
            try:
                self.process.wait(20)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()


def member_of(pid: int) -> int:
    """The member process of the balancer that was started as `pid`. Its supervisor may be a child of that process."""
    started = [str(pid)]
    for each in started:
        if b"balancer.daemon.member" in Path(f"/proc/{each}/cmdline").read_bytes():
            return int(each)
        started += Path(f"/proc/{each}/task/{each}/children").read_text().split()
    raise click.ClickException("the balancer has no member process")


class Trio:
    """Three members of one kind."""

    def __init__(self, name: str, members: list[Member], *, restarts: bool) -> None:
        self.name = name
        self.members = members
        self.restarts = restarts  # who was killed has to be started again

    def start(self) -> None:
        """Until they have a leader."""
        for member in self.members:
            member.start()
        self.leader()

    def stop(self) -> None:
        """End all members."""
        for member in self.members:
            member.stop()

    def leader(self) -> Member:
        """Who leads now; waits until somebody does."""
        until = time.monotonic() + PATIENCE
        while time.monotonic() < until:
            for member in self.members:
                status = ask(member.port, "/v3/maintenance/status", {})
                if status and status.get("leader") and status["leader"] == status["header"]["member_id"]:
                    return member
            time.sleep(0.05)
        raise click.ClickException(f"{self.name} has no leader: {(self.members[0].folder / 'log').read_text()[-2000:]}")

    def fail_over(self, probe: float = 0.025) -> float:
        """Kill the leader's process, and return the seconds until another member accepts a put.

        A put is sent every `probe` seconds. The killed member serves again when this returns.
        """
        leader = self.leader()
        other = next(member for member in self.members if member is not leader)
        assert leader.process is not None
        began = time.monotonic()
        os.kill(leader.victim(leader.process.pid), signal.SIGKILL)
        took = self._next_put(other, began, probe)
        if self.restarts:  # else its balancer does
            leader.process.wait()
            leader.start()
        until = time.monotonic() + PATIENCE
        while ask(leader.port, "/v3/kv/range", json.loads(GET)) is None and time.monotonic() < until:
            time.sleep(0.05)
        return took

    def _next_put(self, member: Member, began: float, probe: float) -> float:
        """Seconds from `began` to the first answer of a put there."""
        done: list[float] = []

        def put() -> None:
            if not done and ask(member.port, "/v3/kv/put", json.loads(PUT), 1.0) is not None:
                done.append(time.monotonic())

        with ThreadPoolExecutor(round(1.5 / probe)) as tries:  # each put waits for about 1 s at most
            while not done:
                if time.monotonic() - began > PATIENCE:
                    raise click.ClickException(f"{self.name} accepts no put any more")
                tries.submit(put)
                time.sleep(probe)
        return min(done) - began


def ours(
    folder: Path, *, engine: str | None = None, package: Path | None = None, command: Sequence[str] = CHECKOUT
) -> Trio:
    """Three balancers, each with a member. Without `engine`, their files do not have this key."""
    peers, clients = free_ports(3), free_ports(3)
    made = []
    for name, client in zip(_NAMES, clients, strict=True):
        home = folder / f"balancer-{name}"
        home.mkdir()
        (home / "balancer.yaml").write_text(
            yaml.safe_dump(
                {
                    "admin": {"bind": "127.0.0.1:0"},
                    "log": {"access": "off"},
                    "runtime_dir": str(home / "run"),
                    "shutdown_delay": "10ms",
                    "listeners": {"web": {"bind": "127.0.0.1:0"}},
                    "routes": [{"name": "all", "respond": {"status": 204}}],
                    "coordination": {
                        "embedded": {
                            "name": name,
                            "members": {each: f"127.0.0.1:{port}" for each, port in zip(_NAMES, peers, strict=True)},
                            "client": f"127.0.0.1:{client}",
                            "data_dir": str(home / "data"),
                            **({"engine": engine} if engine else {}),
                        }
                    },
                }
            )
        )
        argv = [*command, "run", str(home / "balancer.yaml")]
        made.append(Member(argv, client, home, victim=member_of, package=package))
    return Trio("balancer", made, restarts=False)


def etcd(folder: Path) -> Trio:
    """Three of Debian's etcd, with its defaults."""
    program = shutil.which("etcd", path=environment()["PATH"])
    if program is None:
        raise click.ClickException("etcd is not installed: apt-get install etcd-server")
    peers, clients = free_ports(3), free_ports(3)
    everybody = ",".join(f"{name}=http://127.0.0.1:{port}" for name, port in zip(_NAMES, peers, strict=True))
    made = []
    for name, peer, client in zip(_NAMES, peers, clients, strict=True):
        home = folder / f"etcd-{name}"
        home.mkdir()
        own, face = f"http://127.0.0.1:{peer}", f"http://127.0.0.1:{client}"
        argv = [program, "--name", name, "--data-dir", str(home / "data"), "--listen-peer-urls", own]
        argv += ["--initial-advertise-peer-urls", own, "--listen-client-urls", face, "--advertise-client-urls", face]
        argv += ["--initial-cluster", everybody, "--logger", "zap", "--log-level", "error"]
        made.append(Member(argv, client, home))
    return Trio("etcd", made, restarts=True)


def load(
    port: int, path: str, body: str, connections: int, seconds: float, *, scheme: str = "http"
) -> tuple[float, str, str]:
    """Requests per second, p50 and p99 of one run of wrk. Raises ClickException when one failed or took 10 s."""
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as script:
        script.write(f"wrk.method='POST'; wrk.headers['Content-Type']='application/json'; wrk.body='{body}'")
        script.flush()
        line = ["wrk", "-t1", f"-c{connections}", f"-d{seconds:g}s", "--timeout", "10s", "--latency", "-s", script.name]
        run = subprocess.run(
            [*line, f"{scheme}://127.0.0.1:{port}{path}"], capture_output=True, text=True, check=True, env=environment()
        )
    if "Non-2xx" in run.stdout or "Socket errors" in run.stdout:
        raise click.ClickException(run.stdout)

    def found(pattern: str) -> str:
        match = re.search(pattern, run.stdout, re.MULTILINE)
        return match[1] if match else "?"

    return float(found(r"Requests/sec:\s+([\d.]+)")), found(r"^ +50% +(\S+)"), found(r"^ +99% +(\S+)")
