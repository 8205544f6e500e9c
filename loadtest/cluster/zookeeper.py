"""Handovers of a lock at three balancers, with kazoo and with our blocking client, beside kazoo at three servers of
Debian's ZooKeeper. Both sync each write.
"""

import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from pathlib import Path
from statistics import median

import click
import yaml
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException

from balancer.client import CoordinationError, blocking
from loadtest.cluster.coordination import CONTENDERS
from loadtest.cluster.trio import PATIENCE, Member, Trio, ours
from loadtest.harness.builds import CHECKOUT
from loadtest.harness.processes import RunError
from loadtest.harness.proxies import OURS
from loadtest.harness.report import shown
from loadtest.harness.statistics import in_turn, ratio
from tests.support.cluster.zookeeper import JARS, word
from tests.support.network.ports import free_ports

PROGRAM = "/usr/share/zookeeper/bin/zkServer.sh"
WARM_UP_SECONDS = 20  # Java compiles the code that it runs often
BLOCKING = "balancer, blocking client"

Lock = AbstractContextManager[object]


def _balancers(folder: Path, command: Sequence[str], ports: Sequence[int]) -> Trio:
    trio = ours(folder, command=command)
    for member, port in zip(trio.members, ports, strict=True):
        file = member.folder / "balancer.yaml"
        config = yaml.safe_load(file.read_text())
        config["coordination"]["embedded"]["zookeeper"] = f"127.0.0.1:{port}"
        file.write_text(yaml.safe_dump(config))
    return trio


def _zookeepers(folder: Path, ports: Sequence[int]) -> list[Member]:
    others = iter(free_ports(6))
    servers = "".join(f"server.{number}=127.0.0.1:{next(others)}:{next(others)}\n" for number in (1, 2, 3))
    members = []
    for number, port in enumerate(ports, 1):
        home = folder / f"zookeeper-{number}"
        home.mkdir()
        (home / "myid").write_text(f"{number}\n")
        (home / "zoo.cfg").write_text(
            f"dataDir={home}\nclientPortAddress=127.0.0.1\nclientPort={port}\n{servers}"
            "tickTime=2000\ninitLimit=10\nsyncLimit=5\nadmin.enableServer=false\n"
        )
        java = ["java", "-Xmx256m", "-cp", str(JARS / "zookeeper.jar")]
        members.append(Member([*java, "org.apache.zookeeper.server.quorum.QuorumPeerMain", "zoo.cfg"], port, home))
    return members


def _leader(name: str, ports: Sequence[int]) -> str:
    """Wait for one leader and two followers, and return the leader's address."""
    addresses, until = [f"127.0.0.1:{port}" for port in ports], time.monotonic() + 2 * PATIENCE
    while time.monotonic() < until:
        try:
            modes = [word(address, "srvr").partition("Mode: ")[2].partition("\n")[0] for address in addresses]
        except OSError:  # a server does not listen yet
            modes = []
        if sorted(modes) == ["follower", "follower", "leader"]:
            return addresses[modes.index("leader")]
        time.sleep(0.2)
    raise RunError(f"{name} has no leader with two followers")


@contextmanager
def _kazoo_lock(address: str) -> Iterator[Lock]:
    with closing(KazooClient(address)) as client:
        try:
            client.start(PATIENCE)
            yield client.Lock("/bench")
        finally:
            client.stop()


@contextmanager
def _blocking_lock(address: str) -> Iterator[Lock]:
    with blocking.Coordination(address) as client:
        client.get("bench")  # connect before the time runs, as kazoo does
        yield client.lock("bench")


def hand_overs(open_lock: Callable[[str], AbstractContextManager[Lock]], address: str, seconds: float) -> float:
    """How often per second a lock that all contenders want gets another holder. Each has its own client."""

    def contend(lock: Lock) -> int:
        count = 0
        while time.monotonic() < until:
            with lock:
                count += time.monotonic() < until
        return count

    with ExitStack() as stack:
        locks = [stack.enter_context(open_lock(address)) for _ in range(CONTENDERS)]
        until = time.monotonic() + seconds
        with ThreadPoolExecutor(CONTENDERS) as threads:
            total = sum(threads.map(contend, locks))
    if not total:
        raise RunError(f"no client of {address} got the lock within {seconds:g} s")
    return total / seconds


def measure(balancer: Sequence[str], rounds: int, seconds: float, warm_up: float) -> dict[str, list[float]]:
    """Return the handovers per second of each product, round by round. Raises RunError."""
    free = free_ports(6)
    ports = {OURS: free[:3], "zookeeper": free[3:]}
    rates: dict[str, list[float]] = {name: [] for name in (BLOCKING, *ports)}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="zookeeper-")))
        trio = _balancers(folder, balancer, ports[OURS])
        for member in (*trio.members, *_zookeepers(folder, ports["zookeeper"])):
            stack.callback(member.stop)
            member.start()

        def run(name: str, duration: float) -> float:
            if name == BLOCKING:
                return hand_overs(_blocking_lock, f"127.0.0.1:{trio.leader().port}", duration)
            return hand_overs(_kazoo_lock, _leader(name, ports[name]), duration)

        try:
            for name in rates:
                run(name, warm_up if name == "zookeeper" else seconds)
            for number in range(rounds):
                for name in in_turn(list(rates), number):
                    rates[name].append(run(name, seconds))
        except (KazooException, CoordinationError) as error:
            raise RunError(f"a client of {name} has failed: {error!r}") from error
    return rates


@click.command(help=__doc__)
@click.option("--rounds", default=10, type=click.IntRange(2), show_default=True, help="Runs of each product.")
@click.option("--seconds", default=2, type=click.IntRange(1), show_default=True, help="Length of one run.")
def main(rounds: int, seconds: int) -> None:
    if not Path(PROGRAM).exists():
        raise RunError("ZooKeeper is not installed: apt-get install zookeeper")
    rates = measure(CHECKOUT, rounds, seconds, WARM_UP_SECONDS)
    for name, each in rates.items():
        click.echo(f"{name}: median {median(each):.0f} handovers/s, from {min(each):.0f} to {max(each):.0f}")
    for name in (BLOCKING, OURS):
        click.echo(f"{name} / zookeeper: {shown(ratio(rates[name], rates['zookeeper']), 2)}")
