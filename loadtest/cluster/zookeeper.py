"""Handovers of a kazoo lock, at three balancers and at three servers of Debian's ZooKeeper. Both sync each write."""

import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import click
import yaml
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException

from loadtest.cluster.coordination import CONTENDERS
from loadtest.cluster.trio import PATIENCE, Member, free_ports, ours
from loadtest.harness.builds import CHECKOUT
from loadtest.harness.processes import RunError
from loadtest.harness.proxies import OURS
from loadtest.harness.report import shown
from loadtest.harness.statistics import in_turn, ratio
from tests.support.cluster.zookeeper import JARS, word

PROGRAM = "/usr/share/zookeeper/bin/zkServer.sh"
WARM_UP_SECONDS = 20  # Java compiles the code that it runs often


def _balancers(folder: Path, command: Sequence[str], ports: Sequence[int]) -> list[Member]:
    members = ours(folder, command=command).members
    for member, port in zip(members, ports, strict=True):
        file = member.folder / "balancer.yaml"
        config = yaml.safe_load(file.read_text())
        config["coordination"]["embedded"]["zookeeper"] = f"127.0.0.1:{port}"
        file.write_text(yaml.safe_dump(config))
    return members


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


def hand_overs(address: str, seconds: float) -> float:
    """How often per second a lock that all contenders want gets another holder. Each has its own session."""

    def contend(client: KazooClient) -> int:
        count, lock = 0, client.Lock("/bench")
        while time.monotonic() < until:
            with lock:
                count += time.monotonic() < until
        return count

    with ExitStack() as stack:
        clients = [KazooClient(address) for _ in range(CONTENDERS)]
        for client in clients:
            stack.callback(client.close)
            stack.callback(client.stop)
            client.start(PATIENCE)
        until = time.monotonic() + seconds
        with ThreadPoolExecutor(CONTENDERS) as threads:
            total = sum(threads.map(contend, clients))
    if not total:
        raise RunError(f"no client of {address} got the lock within {seconds:g} s")
    return total / seconds


def measure(balancer: Sequence[str], rounds: int, seconds: float, warm_up: float) -> dict[str, list[float]]:
    """Return the handovers per second of each product, round by round. Raises RunError."""
    free = free_ports(6)
    ports = {OURS: free[:3], "zookeeper": free[3:]}
    rates: dict[str, list[float]] = {name: [] for name in ports}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="zookeeper-")))
        for member in (*_balancers(folder, balancer, ports[OURS]), *_zookeepers(folder, ports["zookeeper"])):
            stack.callback(member.stop)
            member.start()
        try:
            for name in ports:
                hand_overs(_leader(name, ports[name]), warm_up)
            for number in range(rounds):
                for name in in_turn(list(ports), number):
                    rates[name].append(hand_overs(_leader(name, ports[name]), seconds))
        except KazooException as error:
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
    click.echo(f"{OURS} / zookeeper: {shown(ratio(rates[OURS], rates['zookeeper']), 2)}")
