"""PostgreSQL with Patroni on three machines, as docs/how-to/patroni.md describes it. Clients can write again if a
machine fails.

The tests use the files and the connection string of the page. They print how long no client could write, and how many
confirmed commits were lost.
"""

import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.cluster.database_machines import HAPROXY_PORT, DatabaseMachines, Machine
from tests.support.cluster.database_roles import Roles
from tests.support.daemons.daemon import wait_until
from tests.support.running.tiers import scaled

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0 or sys.platform != "linux", reason="only root can make machines, on Linux"),
    pytest.mark.real_part("postgres", "haproxy", "unshare", "setpriv", "nsenter"),
    pytest.mark.timeout(3600),
]

PAGE = Path(__file__).parents[3] / "docs/how-to/patroni.md"
CLIENTS = Path(__file__).parents[2] / "support" / "cluster" / "database_clients.py"
PATIENCE = 200.0
TTL = 20.0
"""Patroni's, in the files."""
BUSY = 20
"""Processes that use the processor without a break."""
PAUSE_MAX = TTL + 10
"""Seconds. If the cluster loses its leader too, the TTL begins after an election (1 s). Then Patroni asks the lost
machine once more and promotes another, and the balancers notice it (5 s). A client may try the lost one first (4 s).
"""


def address(machines: DatabaseMachines, port: int = 5000) -> str:
    """The connection string of the page, for the superuser and these machines."""
    found = re.search(r"^host=pg1,pg2,pg3 .*$", PAGE.read_text(encoding="utf-8"), re.MULTILINE)
    assert found
    text = found[0].replace("host=pg1,pg2,pg3", "host=" + ",".join(each.host for each in machines.machines.values()))
    text = text.replace("port=5000", f"port={port}")
    return re.sub(r"dbname=\S+ user=\S+ password=\S+", machines.account, text)


class Use(NamedTuple):
    """An event of a client: a commit was confirmed, or a session with a database ended."""

    time: float
    proxy: str
    server: str


class Clients:
    """Idle sessions, and sessions that write to a table of their own. They run in a separate process."""

    def __init__(self, machines: DatabaseMachines, name: str, writers: int, idle: int = 0, port: int = 5000) -> None:
        ask(machines, f"DROP TABLE IF EXISTS {name}")
        ask(machines, f"CREATE TABLE {name} (writer int, number int)")
        self.name = name
        self.last = [0.0] * writers
        self.numbers: set[str] = set()
        self.uses: list[Use] = []
        self.failures: list[str] = []
        self.idle = 0
        self._idle_wanted = idle
        command = ["setpriv", "--pdeathsig", "KILL", str(machines.python), str(CLIENTS)]
        command += [address(machines, port), name, str(writers), str(idle)]
        # In our session, the hundreds of threads would starve the test and its commands: see `database_machines`.
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            match line.split(maxsplit=6):
                case ["answered", writer, number, moment, proxy, server]:
                    self.numbers.add(f"{writer} {number}")
                    self.uses.append(Use(float(moment), proxy, server))
                    self.last[int(writer)] = float(moment)
                case ["failed", _, _, moment, proxy, server, reason]:
                    self.failures.append(reason.strip())
                    if "read-only" in reason:  # a database answered that is no primary any more
                        self.uses.append(Use(float(moment), proxy, server))
                case ["idle", count, _]:
                    self.idle = int(count)

    def all_work(self, since: float) -> bool:
        """Whether each writer had a confirmed commit after `since`, and all idle sessions are connected."""
        return min(self.last) > since and self.idle >= self._idle_wanted

    def pause(self, since: float) -> float:
        """The longest time after `since` without a confirmed commit."""
        moments = [since, *sorted(use.time for use in list(self.uses) if use.time > since)]
        return max(after - before for before, after in pairwise(moments))

    def lost(self, machines: DatabaseMachines) -> int:
        """How many confirmed commits are not in the table."""
        answered = set(self.numbers)
        return len(answered.difference(ask(machines, f"SELECT writer || ' ' || number FROM {self.name}")))

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._reader.join()


@contextmanager
def writing(machines: DatabaseMachines, *groups: tuple[str, int, int, int]) -> Iterator[list[Clients]]:
    """Start clients for each group. A group has a name, the numbers of writers and idle sessions, and a port."""
    with ExitStack() as stack:
        made = [Clients(machines, *group) for group in groups]
        for clients in made:
            stack.callback(clients.close)
        await_writing(made)
        yield made


def await_writing(groups: list[Clients]) -> None:
    """Wait until all clients work."""
    now = time.time()
    for clients in groups:
        assert wait_until(lambda clients=clients: clients.all_work(now), PATIENCE), clients.failures[-5:]


def ask(machines: DatabaseMachines, statement: str) -> list[str]:
    """Run an SQL statement at the primary."""
    command = ["psql", "--no-psqlrc", "-At", address(machines), "-c", statement]
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done.stderr + machines.logs()
    return done.stdout.splitlines()


def switch_off(_: DatabaseMachines, machine: Machine) -> None:
    machine.end()


def switch_on(_: DatabaseMachines, machine: Machine) -> None:
    machine.start()


def stop_patroni(_: DatabaseMachines, machine: Machine) -> None:
    machine.signal(signal.SIGSTOP, "patroni /etc/")


def continue_patroni(_: DatabaseMachines, machine: Machine) -> None:
    machine.signal(signal.SIGCONT, "patroni /etc/")


def kill_database(_: DatabaseMachines, machine: Machine) -> None:
    machine.signal(signal.SIGKILL, "postgres -D")


def stall(machines: DatabaseMachines, machine: Machine) -> None:
    """Stop a machine as if it were a paused virtual machine: its kernel does not answer either."""
    machines.cut(machine)
    machine.signal(signal.SIGSTOP)


def wake(machines: DatabaseMachines, machine: Machine) -> None:
    machine.signal(signal.SIGCONT)
    machines.mend(machine)


class Fault(NamedTuple):
    """How to begin and end a fault, and how many seconds it lasts."""

    begin: Callable[[DatabaseMachines, Machine], None]
    end: Callable[[DatabaseMachines, Machine], None]
    seconds: float


CUT = Fault(DatabaseMachines.cut, DatabaseMachines.mend, PAUSE_MAX)
OFF = Fault(switch_off, switch_on, PAUSE_MAX)
FAULTS = {
    "Patroni hangs": Fault(stop_patroni, continue_patroni, 40),
    "the primary is killed": Fault(kill_database, lambda *_: None, 0),
    "the machine stalls": Fault(stall, wake, 50),
}


def suffer(machines: DatabaseMachines, machine: Machine, fault: Fault, groups: list[Clients]) -> dict[str, float]:
    """Begin and end a fault, and wait until all clients write and the database is complete again. Returns how long each
    group could not write.
    """
    began = time.time()
    fault.begin(machines, machine)
    try:
        time.sleep(fault.seconds)
        await_writing(groups)
        pauses = {clients.name: round(clients.pause(began), 1) for clients in groups}
    finally:
        fault.end(machines, machine)
    assert wait_until(machines.is_complete, PATIENCE), machines.logs()
    await_writing(groups)
    return pauses


def with_room(text: str) -> str:
    """Allow more sessions than PostgreSQL does by default, because the tests need them."""
    return text.replace("    postgresql:\n", "    postgresql:\n      parameters: {max_connections: 600}\n")


def asynchronous(text: str) -> str:
    return with_room(text).replace("synchronous_mode: true", "synchronous_mode: false")


@pytest.mark.full
def test_writing_goes_on_when_a_machine_is_cut_off_or_switched_off() -> None:
    with DatabaseMachines() as machines, writing(machines, ("balancer", 10, 0, 5000)) as groups:
        for name, machine in machines.machines.items():
            role = "the primary" if machine.is_role("primary") else "a replica"
            pause = suffer(machines, machine, CUT, groups)["balancer"]
            print(f"{name} cut off, {role}: no writes for {pause} s")
            assert pause < PAUSE_MAX
        primary = machines.primary()
        assert primary is not None
        pause = suffer(machines, primary, OFF, groups)["balancer"]
        print(f"the primary's machine switched off: no writes for {pause} s")
        assert pause < PAUSE_MAX
        assert groups[0].lost(machines) == 0


def steps_down(machine: Machine, seconds: float) -> bool:
    """Whether Patroni gives up the role of the primary within this time."""
    log = machine.folder / "patroni.log"
    return wait_until(lambda: "demot" in log.read_text(encoding="utf-8", errors="replace"), seconds)


@pytest.mark.full
def test_the_primary_stays_while_its_balancer_does_not_run() -> None:
    """The reason is Patroni's setting `failsafe_mode`."""
    with DatabaseMachines() as machines, writing(machines, ("balancer", 10, 0, 5000)) as groups:
        primary = machines.primary()
        assert primary is not None
        primary.kill_balancer(restart=False)
        assert not steps_down(primary, 3 * TTL)
        assert primary.is_role("primary")
        await_writing(groups)
        assert groups[0].lost(machines) == 0


def with_default_times(text: str) -> str:
    """Use Patroni's default times, and switch `failsafe_mode` off."""
    return re.sub(r"    (?:ttl|loop_wait|retry_timeout|failsafe_mode): .*\n", "", text)


@pytest.mark.full
def test_the_primary_stays_while_all_members_restart_on_a_busy_machine() -> None:
    with DatabaseMachines(with_default_times) as machines, ExitStack() as stack:
        primary = machines.primary()
        assert primary is not None
        for _ in range(BUSY):
            stack.callback(subprocess.Popen([sys.executable, "-c", "while True: pass"]).kill)
        for _ in range(scaled(1)):
            for machine in machines.machines.values():
                machine.kill_balancer()
            assert not steps_down(primary, 60)
        assert wait_until(lambda: primary.is_role("primary"), PATIENCE)


@pytest.mark.full
@pytest.mark.parametrize("mode", [with_room, *[asynchronous] * scaled(1)])
def test_no_more_writes_are_lost_than_behind_haproxy(mode: Callable[[str], str]) -> None:
    """Some may be lost: only synchronous replication prevents this."""
    with DatabaseMachines(mode, with_haproxy=True) as machines, Roles(machines) as roles:
        for name, fault in FAULTS.items():
            with writing(machines, ("balancer", 20, 200, 5000), ("haproxy", 20, 200, HAPROXY_PORT)) as groups:
                primary = machines.primary()
                assert primary is not None
                pauses = suffer(machines, primary, fault, groups)
                lost = judge(machines, roles, groups, f"{mode.__name__}, {name}: no writes for {pauses} s")
                assert lost == 0 or mode is asynchronous
        with writing(machines, ("balancer", 20, 200, 5000), ("haproxy", 20, 200, HAPROXY_PORT)) as groups:
            began = time.time()
            for _ in range(scaled(2)):
                machines.switch_over()
                await_writing(groups)
                assert wait_until(machines.is_complete, PATIENCE), machines.logs()
            pauses = {clients.name: round(clients.pause(began), 1) for clients in groups}
            lost = judge(machines, roles, groups, f"{mode.__name__}, changes of roles: no writes for {pauses} s")
            assert lost == 0 or mode is asynchronous


def judge(machines: DatabaseMachines, roles: Roles, groups: list[Clients], words: str) -> int:
    """Print what happened to the clients, and check that no client stays at a former primary. Returns the number of
    lost commits behind the balancer.
    """
    missing = {clients.name: clients.lost(machines) for clients in groups}
    answered = {clients.name: len(clients.numbers) for clients in groups}
    late = {clients.name: roles.late(clients.uses) for clients in groups}
    print(f"{words}, lost {missing} of {answered}, late {late}")
    assert roles.left_open() == [], "connections to a backend 1 s after it became unhealthy"
    assert late["balancer"] == 0, "answers from a backend more than 1 s after it became unhealthy"
    return missing["balancer"]
