"""The network between real members. A test can cut each link in each direction.

Each member has its own network namespace with one interface. Clients use an interface in the namespace of the tests. A
bridge in another namespace connects all these interfaces. To cut a link in one direction, the sender gets a wrong
hardware address for the receiver. Its packets are then lost, as on a broken wire. If namespaces are not possible, the
reason is printed, and real_relays.py is used instead.
"""

import contextlib
import os
import re
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from itertools import count, permutations
from pathlib import Path
from random import SystemRandom
from typing import Protocol

from balancer.config.model import Bind
from tests.support.real_parts.programs import find_program

DESK = "desk"
"""The name for the place of the clients in the network."""
HUB = "hub"
"""The name for the place of the bridge."""

type Link = tuple[str, str]
"""One direction of a link: the names of the sender and the receiver."""

PEER_PORT, CLIENT_PORT = 7001, 2379
_PREFIX = "balancer-test"
_NOBODY = "02:ba:1a:ff:ff:ff"
_serial = count(1)


class NoNamespacesError(Exception):
    """Namespaces are not possible here. The message has the reason."""


class Network(Protocol):
    """The network as faults use it. `words` describe it. `cuts_clients`: links to and from DESK can be cut."""

    words: str
    cuts_clients: bool

    def address(self, name: str) -> str:
        """Return the address at which the other members reach this member, as host:port."""

    def peer(self, name: str) -> Bind:
        """Return the address at which this member listens for the other members."""

    def client(self, name: str) -> Bind:
        """Return the address at which this member listens for clients. Clients use the same address."""

    def command(self, name: str) -> Sequence[str]:
        """Return the words to put before a command, so that it runs at the place of this member."""

    async def cut(self, links: Iterable[Link]) -> None:
        """Cut these directions of links. Nothing arrives there any more."""

    async def mend(self, links: Iterable[Link]) -> None:
        """Repair these directions of links."""

    async def close(self) -> None:
        """Remove the network."""


def links_of(name: str, others: Iterable[str], *, hears: bool, is_heard: bool) -> frozenset[Link]:
    """Return the links to cut, so that a member does not hear the others, is not heard by them, or both."""
    cut = set()
    for other in others:
        if other != name:
            cut |= set() if hears else {(other, name)}
            cut |= set() if is_heard else {(name, other)}
    return frozenset(cut)


class Namespaces:
    """A network of namespaces, as the module explains. If it raises NoNamespacesError, nothing is left behind."""

    cuts_clients = True

    def __init__(self, names: Sequence[str]) -> None:
        program = find_program("ip")
        if program is None:
            raise NoNamespacesError("no program `ip`: apt-get install iproute2")
        self._ip = str(program)
        _sweep(self._ip)
        self._mark = f"{_PREFIX}-{os.getpid()}-{next(_serial)}"
        self._desk_device = f"blt{os.getpid() % 10**7}d{next(_serial) % 1000}"
        net = _unused_net(self._ip)
        self._numbers = {name: number for number, name in enumerate((DESK, *names), 1)}
        self._addresses = {name: f"{net}.{number}" for name, number in self._numbers.items()}
        self.words = f"network namespaces on a bridge, {net}.0/24"
        try:
            self._make(net)
        except BaseException:
            self._remove()
            raise

    def address(self, name: str) -> str:
        return f"{self._addresses[name]}:{PEER_PORT}"

    def peer(self, name: str) -> Bind:
        return Bind(host=self._addresses[name], port=PEER_PORT)

    def client(self, name: str) -> Bind:
        return Bind(host=self._addresses[name], port=CLIENT_PORT)

    def command(self, name: str) -> Sequence[str]:
        return (self._ip, "netns", "exec", self._space(name))

    @contextlib.contextmanager
    def inside(self, name: str) -> Iterator[None]:
        """Sockets that this thread creates in the block belong to the place of this member. Do not await in it."""
        with open("/proc/thread-self/ns/net", "rb") as own, open(f"/run/netns/{self._space(name)}", "rb") as other:
            os.setns(other, os.CLONE_NEWNET)
            try:
                yield
            finally:
                os.setns(own, os.CLONE_NEWNET)

    async def cut(self, links: Iterable[Link]) -> None:
        self._point(links, to_nobody=True)

    async def mend(self, links: Iterable[Link]) -> None:
        self._point(links, to_nobody=False)

    async def close(self) -> None:
        self._remove()

    def _space(self, name: str) -> str:
        return f"{self._mark}-{name}"

    def _make(self, net: str) -> None:
        members = [name for name in self._numbers if name != DESK]
        hub = self._space(HUB)
        for name in (HUB, *members):
            self._run([f"netns add {self._space(name)}"])
        self._run(["link add hub0 type bridge", "link set hub0 up"], hub)
        for name, number in self._numbers.items():
            own, device = ("", self._desk_device) if name == DESK else (self._space(name), "eth0")
            self._run([f"link add p{number} type veth peer name q{number}"], hub)
            self._run([f"link set p{number} master hub0", f"link set p{number} up"], hub)
            self._run([f"link set q{number} netns {own or os.getpid()} name {device}"], hub)
            commands = [
                f"link set {device} address {_hardware(number)}",
                f"addr add {net}.{number}/24 dev {device}",
                f"link set {device} up",
            ]
            self._run([*commands, *(() if name == DESK else ("link set lo up",))], own)
        self._point(permutations(self._numbers, 2), to_nobody=False)

    def _point(self, links: Iterable[Link], *, to_nobody: bool) -> None:
        commands: dict[str, list[str]] = {}
        for sender, receiver in links:
            device = self._desk_device if sender == DESK else "eth0"
            hardware = _NOBODY if to_nobody else _hardware(self._numbers[receiver])
            line = f"neigh replace {self._addresses[receiver]} lladdr {hardware} dev {device} nud permanent"
            commands.setdefault("" if sender == DESK else self._space(sender), []).append(line)
        for space, lines in commands.items():
            self._run(lines, space)

    def _run(self, commands: Sequence[str], space: str = "") -> None:
        """Run commands of `ip`. This blocks the event loop, but only for milliseconds."""
        line = [self._ip, *(("-n", space) if space else ()), "-batch", "-"]
        text = "".join(f"{command}\n" for command in commands)
        done = subprocess.run(line, input=text, capture_output=True, text=True, check=False)
        if done.returncode:
            said = (done.stderr.strip() or done.stdout.strip()).splitlines()
            raise NoNamespacesError(f"ip {commands[0]}: {said[0] if said else done.returncode}")

    def _remove(self) -> None:
        subprocess.run([self._ip, "link", "del", self._desk_device], capture_output=True, check=False)
        for name in (HUB, *self._numbers):
            subprocess.run([self._ip, "netns", "del", self._space(name)], capture_output=True, check=False)


def _unused_net(program: str) -> str:
    """Return the first three numbers of an unused network, from the range for measurements (RFC 2544)."""
    done = subprocess.run([program, "-4", "-o", "addr"], capture_output=True, text=True, check=False)
    rng = SystemRandom()
    while True:
        net = f"198.{rng.choice((18, 19))}.{rng.randrange(256)}"
        if f" {net}." not in done.stdout:
            return net


def _hardware(number: int) -> str:
    return f"02:ba:1a:00:00:{number:02x}"


def _sweep(program: str) -> None:
    """Remove the namespaces of runs that were killed. The processes of such a run have ended with it."""
    spaces = Path("/run/netns")
    with contextlib.suppress(OSError):
        for name in os.listdir(spaces):
            found = re.fullmatch(rf"{_PREFIX}-(\d+)-\d+-\w+", name)
            if found and not Path(f"/proc/{found[1]}").exists():
                subprocess.run([program, "netns", "del", name], capture_output=True, check=False)
