"""A cluster of our own on loopback, each member a process, as `coordination_etcd.Etcd` is one of etcds."""

import asyncio
import os
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from types import TracebackType
from typing import Self

import uvloop

from balancer.cluster.api.zookeeper import port as zookeeper_port
from balancer.cluster.member.member import MemberSettings, RunningMember
from balancer.config.model import Bind, ZooKeeper
from balancer.daemon.processes.process_setup import collect_in_short_steps, settle_memory
from balancer.python_process import run_urgently
from tests.support.cluster.admin_token import ADMIN_DIGEST, NoTokenNeeded
from tests.support.cluster.engines import chosen_engine
from tests.support.cluster.small_segments import use_small_segments
from tests.support.daemons.pausing import pause, resume
from tests.support.network.ports import free_ports

START_SECONDS = 100.0
STOP_SECONDS = 60.0
_POLL = 0.02


class OwnFailedError(AssertionError):
    """A member did not start. Carries the end of what it said."""


class Own:
    """So many members that serve when the block is entered; their data lies in `folder`.

    `election` is their election timeout in seconds. The default is longer than most delays on a busy machine.
    With a `zookeeper_superuser` they serve ZooKeeper's clients too, and delete empty containers soon.
    With `like_etcd`, changes of users and members need no credential; otherwise they need ADMIN_TOKEN.
    """

    def __init__(
        self,
        folder: Path,
        members: int = 1,
        *,
        election: float = 0.5,
        zookeeper_superuser: str | None = None,
        like_etcd: bool = False,
    ) -> None:
        self._like_etcd = like_etcd
        self._superuser = zookeeper_superuser
        self._election = election
        self._folder = folder
        self._size = members
        self._peers: list[str] = []
        self._processes: list[subprocess.Popen[bytes]] = []
        self.urls: list[str] = []
        self.zookeeper_addresses: list[str] = []

    def __enter__(self) -> Self:
        ports = free_ports(2 * self._size)
        self.urls = [f"http://127.0.0.1:{port}" for port in ports[: self._size]]
        self._peers = [f"127.0.0.1:{port}" for port in ports[self._size :]]
        if self._superuser is not None:
            self.zookeeper_addresses = [f"127.0.0.1:{port}" for port in free_ports(self._size)]
        try:
            self._processes = [self._run(number) for number in range(self._size)]
            for number in range(self._size):
                self._wait_until_healthy(number)
        except BaseException:
            self._stop()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stop()

    def kill(self, number: int = 0) -> None:
        """End a member at once."""
        self._processes[number].kill()
        self._processes[number].wait()

    def restart(self, number: int = 0) -> None:
        """Start a member again that was killed; it serves when this returns."""
        self._processes[number] = self._run(number)
        self._wait_until_healthy(number)

    def restart_all(self) -> None:
        """Start all members again, after all were killed. A first start needs all of them at once."""
        self._processes = [self._run(number) for number in range(self._size)]
        for number in range(self._size):
            self._wait_until_healthy(number)

    def pause(self, number: int = 0) -> None:
        """Stop a member in its tracks (SIGSTOP)."""
        pause(self._processes[number].pid)

    def resume(self, number: int = 0) -> None:
        """Let it go on."""
        resume(self._processes[number].pid)

    def _run(self, number: int) -> subprocess.Popen[bytes]:
        own = {"MEMBER_DATA": str(self._folder / f"n{number}"), "MEMBER_ELECTION": str(self._election)}
        if self._like_etcd:
            own["MEMBER_LIKE_ETCD"] = "yes"
        if self._superuser is not None:
            own |= {"MEMBER_ZOOKEEPER": self.zookeeper_addresses[number], "MEMBER_SUPERUSER": self._superuser}
        with (self._folder / f"n{number}.log").open("ab") as log:
            return subprocess.Popen(
                [
                    sys.executable,
                    "-m",
                    "tests.support.cluster.coordination_own",
                    str(number),
                    self.urls[number],
                    *self._peers,
                ],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=Path(__file__).parents[3],
                env={**os.environ, **own},
            )

    def _wait_until_healthy(self, number: int) -> None:
        until = time.monotonic() + START_SECONDS
        while not _healthy(self.urls[number]):
            if self._processes[number].poll() is not None or time.monotonic() > until:
                log = (self._folder / f"n{number}.log").read_text(errors="replace")
                raise OwnFailedError(f"member n{number} does not serve:\n{log[-2000:]}")
            time.sleep(_POLL)

    def _stop(self) -> None:
        for process in self._processes:
            process.kill()  # also one that is stopped
            process.wait(STOP_SECONDS)


def _healthy(url: str) -> bool:
    try:
        with urllib.request.urlopen(f"{url}/health", timeout=1.0) as answer:
            return b"true" in answer.read()
    except OSError, urllib.error.URLError:
        return False


async def _member(number: int, url: str, peers: list[str]) -> int:
    def listening(address: str) -> socket.socket:
        host, _, port = address.rpartition(":")
        return socket.create_server((host, int(port)))

    zookeeper, sock = None, None
    if "MEMBER_ZOOKEEPER" in os.environ:
        sock = listening(os.environ["MEMBER_ZOOKEEPER"])
        bind = Bind(host=sock.getsockname()[0], port=sock.getsockname()[1])
        zookeeper = ZooKeeper(bind=bind, superuser=os.environ["MEMBER_SUPERUSER"])
        zookeeper_port.CONTAINERS_EVERY = _POLL  # type: ignore[misc]
    settings = MemberSettings(
        name=f"n{number}",
        members={f"n{other}": peer for other, peer in enumerate(peers)},
        data_dir=os.environ["MEMBER_DATA"],
        engine=chosen_engine(),
        heartbeat=0.1,
        election=float(os.environ["MEMBER_ELECTION"]),
        zookeeper=zookeeper,
    )
    run_urgently()  # as in a daemon
    use_small_segments()
    running = RunningMember(settings, listening(peers[number]), listening(url.removeprefix("http://")), sock)
    running.admin_token.digest = ADMIN_DIGEST
    if "MEMBER_LIKE_ETCD" in os.environ:
        running.admin_token = NoTokenNeeded(lambda: running.service)
    settle_memory()
    collect_in_short_steps()
    return await running.run(asyncio.Event())


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:  # as in the daemon's member process
        sys.exit(runner.run(_member(int(sys.argv[1]), sys.argv[2], sys.argv[3:])))
