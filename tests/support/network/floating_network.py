"""Machines that run the rules of the floating address on a simulated network, with a router that remembers one."""

from dataclasses import dataclass, field
from random import Random

from balancer.floating.heartbeats import Heartbeats
from balancer.floating.rules import BEAT, Fitness, Rules

KEY = b"k" * 32
TAKEOVER = 1.0
_DELAYED_MAX = 8  # steps


@dataclass
class Machine:
    """`side` is its part of a split network; the router is on side 0. A `firewall` drops only heartbeats."""

    name: str
    rules: Rules
    heartbeats: Heartbeats
    fitness: Fitness = field(default_factory=lambda: Fitness(ready=True))
    is_killed: bool = False
    is_frozen: bool = False
    firewall: bool = False
    side: int = 0
    address_until: float = 0.0

    @property
    def runs(self) -> bool:
        return not self.is_killed and not self.is_frozen


class Network:
    """`loss` and `delay` are shares of the heartbeats. `replays` is the number of old ones that each step repeats."""

    def __init__(self, names: str, seed: int = 0) -> None:
        self.rng = Random(seed)
        self.now = 1000.0
        self.loss = self.delay = 0.0
        self.replays = 0
        self.routed_to = ""
        self.takeovers = 0
        self.machines: dict[str, Machine] = {}
        self._recorded: list[tuple[str, bytes]] = []
        self._delayed: list[tuple[float, str, str, bytes]] = []
        for name in names:
            self.boot(name)

    def __getitem__(self, name: str) -> Machine:
        return self.machines[name]

    def boot(self, name: str) -> None:
        heartbeats = Heartbeats("192.0.2.100", TAKEOVER, self.rng.getrandbits(62))
        heartbeats.use_keys([KEY])
        self.machines[name] = Machine(name, Rules(name, TAKEOVER, self.now), heartbeats)

    def holders(self) -> str:
        return "".join(each.name for each in self.machines.values() if each.runs and each.rules.own.holds)

    def with_address(self) -> str:
        return "".join(each.name for each in self.machines.values() if each.address_until > self.now)

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / BEAT)):
            self.now += BEAT
            self._deliver_old()
            running = [each for each in self.machines.values() if each.runs]
            self.rng.shuffle(running)
            for machine in running:
                self._step(machine)

    def _deliver_old(self) -> None:
        due = [each for each in self._delayed if each[0] <= self.now]
        self._delayed = [each for each in self._delayed if each[0] > self.now]
        for _, sender, receiver, datagram in due:
            self._deliver(self[sender], self[receiver], datagram)
        for _ in range(self.replays if self._recorded else 0):
            sender, datagram = self.rng.choice(self._recorded)
            self._deliver(self[sender], self.rng.choice(list(self.machines.values())), datagram)

    def _step(self, machine: Machine) -> None:
        held = machine.rules.own.holds
        actions = machine.rules.step(machine.fitness, self.now)
        self.takeovers += machine.rules.own.holds and not held
        machine.address_until = self.now + actions.lifetime
        neighbours = [each for each in self.machines.values() if each is not machine and each.side == machine.side]
        if actions.announce:
            self.routed_to = machine.name if machine.side == 0 else self.routed_to
            for other in neighbours:
                other.rules.rival_announced(self.now, wins=machine.name > other.name)
        if actions.probe:
            self._probe(machine, [each for each in neighbours if each.address_until > self.now])
        datagram = machine.heartbeats.pack(machine.rules.own, self.now)
        self._recorded.append((machine.name, datagram))
        for other in neighbours:
            self._send(machine, other, datagram)

    def _probe(self, machine: Machine, answering: list[Machine]) -> None:
        if machine.side == 0:
            machine.rules.gateway_answered(self.now)
        if answering:
            machine.rules.address_answered(self.now)
            if answering[0].is_killed:
                machine.rules.connection_refused(self.now)

    def _send(self, sender: Machine, receiver: Machine, datagram: bytes) -> None:
        if sender.firewall or receiver.firewall or sender.side != receiver.side or self.rng.random() < self.loss:
            return
        if self.rng.random() < self.delay:
            due = self.now + BEAT * self.rng.randint(1, _DELAYED_MAX)
            self._delayed.append((due, sender.name, receiver.name, datagram))
        else:
            self._deliver(sender, receiver, datagram)

    def _deliver(self, sender: Machine, receiver: Machine, datagram: bytes) -> None:
        if not receiver.runs:
            return
        state, reply = receiver.heartbeats.receive(datagram, receiver.rules.own, self.now)
        if state is not None:
            receiver.rules.hear(state, self.now)
        if reply:
            self._send(receiver, sender, reply)
