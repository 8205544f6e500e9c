"""With a list in `members`, a machine finds its own address, name and data directory."""

import os
import socket
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest

from balancer.config.diff import difference
from balancer.config.load import load
from balancer.config.model import Bind, Config, EmbeddedCluster
from balancer.config.reading.own_member import Machine, Route
from balancer.daemon.loading.this_machine import ThisMachine
from balancer.daemon.member_process import own_address
from balancer.errors import ConfigError

THREE = "members: [10.0.0.1, 10.0.0.2, 10.0.0.3]"
NAMES = "members: [lb1.example, lb2.example, lb3.example]"
DNS = {"lb1.example": "10.0.0.1", "lb2.example": "10.0.0.2", "lb3.example": "10.0.0.3"}


class FakeMachine:
    """A machine at `ip`. Without one, its network is down."""

    def __init__(self, ip: str, dns: Mapping[str, str] = DNS, *, called: str = "", saved: str | None = None) -> None:
        self._ip = ip
        self._dns = dns
        self._called = called
        self._saved = saved

    def data_dir(self, *, changes_user: bool) -> str:
        return "/var/lib/balancer"

    def is_called(self, host: str) -> bool:
        return host == self._called

    def route_to(self, host: str) -> Route | None:
        ip = self._dns.get(host) if host.endswith(".example") else host
        return Route(self._ip, is_local=ip == self._ip) if ip and self._ip else None

    def saved_address(self, data_dir: str) -> str | None:
        return self._saved


def config_of(keys: str, machine: Machine) -> Config:
    text = f"coordination: {{embedded: {{{keys}, peer_secret_file: secret}}}}\n"
    return load(text.encode(), "f.yaml", {}, base="/etc/balancer", machine=machine).config


def member_of(keys: str, machine: Machine) -> EmbeddedCluster:
    coordination = config_of(keys, machine).coordination
    assert coordination is not None
    assert coordination.embedded is not None
    return coordination.embedded


def test_a_listed_machine_finds_its_entry() -> None:
    member = member_of(THREE, FakeMachine("10.0.0.2"))
    assert (member.name, member.peer) == ("10.0.0.2", Bind(host="10.0.0.2", port=7001))
    assert (member.data_dir, member.automatic, member.join) == ("/var/lib/balancer", True, False)
    assert member.members == {f"10.0.0.{n}": f"10.0.0.{n}:7001" for n in (1, 2, 3)}


def test_an_unlisted_machine_joins_from_its_own_address_with_the_port_of_the_others() -> None:
    member = member_of('members: ["10.0.0.1:7100"]', FakeMachine("10.0.0.4"))
    assert (member.name, member.members[member.name], member.join) == ("10.0.0.4:7100", "10.0.0.4:7100", True)
    assert member.seeds == ("10.0.0.1:7100",)


def test_a_machine_behind_nat_listens_on_its_own_addresses() -> None:
    keys = "members: [203.0.113.1, 203.0.113.2], address: 203.0.113.1"
    assert member_of(keys, FakeMachine("10.0.0.1")).peer == Bind(host="0.0.0.0", port=7001)
    assert member_of(keys, FakeMachine("203.0.113.1")).peer == Bind(host="203.0.113.1", port=7001)


def test_each_key_can_be_written() -> None:
    member = member_of(f'{THREE}, name: b, address: 10.0.0.2, bind: "0.0.0.0:7", data_dir: d', FakeMachine(""))
    assert member.members == {"10.0.0.1": "10.0.0.1:7001", "b": "10.0.0.2:7001", "10.0.0.3": "10.0.0.3:7001"}
    assert (member.name, member.peer.port, member.data_dir, member.join) == ("b", 7, "/etc/balancer/d", False)


def test_ipv6_addresses_need_no_brackets() -> None:
    member = member_of('members: ["fd00:0::1"]', FakeMachine("fd00::1"))
    assert (member.name, member.peer) == ("[fd00::1]", Bind(host="fd00::1", port=7001))


@pytest.mark.parametrize(
    "machine",
    [
        FakeMachine("10.0.0.2"),
        FakeMachine("10.0.0.2", {}, called="lb2.example"),
        FakeMachine("10.0.0.2", {"lb1.example": "10.0.0.1"}, saved="lb2.example:7001"),
        FakeMachine("", saved="lb2.example:7001"),
    ],
    ids=["by DNS", "by its host name", "while DNS fails", "while the network is down"],
)
def test_a_machine_with_a_listed_name_listens_on_all_addresses(machine: Machine) -> None:
    member = member_of(NAMES, machine)
    assert (member.name, member.peer, member.join) == ("lb2.example", Bind(host="0.0.0.0", port=7001), False)


def test_the_copy_of_a_disk_does_not_give_a_machine_the_address_of_the_original() -> None:
    assert member_of(THREE, FakeMachine("10.0.0.4", saved="10.0.0.1:7001")).name == "10.0.0.4"


@pytest.mark.parametrize("saved", ["lb1.example:7001", "10.0.0.5:7001"])
def test_a_listed_name_without_an_address_does_not_give_a_copy_the_address_of_the_original(saved: str) -> None:
    assert member_of(NAMES, FakeMachine("10.0.0.4", {"lb1.example": "10.0.0.1"}, saved=saved)).name == "10.0.0.4"


@pytest.mark.parametrize("called", ["", "lb2.example"])
def test_a_member_that_has_joined_by_its_ip_keeps_it_when_a_listed_name_leads_to_it(called: str) -> None:
    assert member_of(NAMES, FakeMachine("10.0.0.2", {"lb1.example": "10.0.0.1"})).name == "10.0.0.2"
    member = member_of(NAMES, FakeMachine("10.0.0.2", called=called, saved="10.0.0.2:7001"))
    assert (member.name, member.peer) == ("10.0.0.2", Bind(host="10.0.0.2", port=7001))


def test_names_with_both_families_are_served_on_both_and_late_dns_prevents_no_reload() -> None:
    class DualStack(FakeMachine):
        def route_to(self, host: str) -> Route | None:
            route = super().route_to(host)
            return route and route._replace(is_dual_stack=True)

    without_dns, machine = FakeMachine("10.0.0.2", {}, called="lb2.example"), DualStack("10.0.0.2")
    assert member_of(NAMES, machine).peer == Bind(host="::", port=7001)
    assert difference(config_of(NAMES, without_dns), config_of(NAMES, machine)).needs_restart == ()


def test_a_longer_list_does_not_prevent_a_reload() -> None:
    machine = FakeMachine("10.0.0.3")
    assert difference(config_of("members: [10.0.0.1]", machine), config_of(THREE, machine)).needs_restart == ()


@pytest.mark.parametrize(
    ("keys", "ip", "message"),
    [
        (THREE, "", "no route to any of them"),
        ('members: [10.0.0.1, "10.0.0.1:7002", 10.0.0.3]', "10.0.0.1", 'as in `address: "10.0.0.1:7001"`'),
        ('members: [10.0.0.1, 10.0.0.2, "10.0.0.2:7001"]', "10.0.0.1", "members[2]: 10.0.0.2:7001 is listed twice"),
        ("members: [10.0.0.1, 10.0.0.300]", "10.0.0.1", "neither an IP address nor a host name"),
        ("members: [0.0.0.0]", "10.0.0.1", "is no address of a machine"),
        ("members: []", "10.0.0.1", "is empty; write at least one, such as 10.0.0.1"),
        ("members: 10.0.0.1", "10.0.0.1", "write [10.0.0.1]"),
        (f"{THREE}, name: 10.0.0.2", "10.0.0.1", "is the name of the member at 10.0.0.2:7001"),
        ('members: {a: "10.0.0.1:1"}, data_dir: d', "10.0.0.1", "is missing: name of this member"),
        ('members: {a: "10.0.0.1:1"}, name: a', "10.0.0.1", "is missing: directory for the log"),
    ],
)
def test_a_mistake_gets_one_error(keys: str, ip: str, message: str) -> None:
    with pytest.raises(ConfigError) as raised:
        config_of(keys, FakeMachine(ip))
    (error,) = (str(problem) for problem in raised.value.problems if not problem.warning)
    assert message in error


def test_this_machine_knows_its_addresses_and_its_name() -> None:
    machine = ThisMachine({})
    assert machine.route_to("127.0.0.2") == Route("127.0.0.2", is_local=True)
    assert machine.is_called(socket.gethostname().lower())
    assert not machine.is_called(socket.gethostname().lower() + "x")


@pytest.mark.ci
@pytest.mark.real_part("ip", "unshare")
def test_this_machine_does_not_take_a_temporary_ipv6_address() -> None:
    network = (
        "ip link set lo up && ip link add eth0 type veth peer name other && cd /proc/sys/net/ipv6/conf/eth0 && "
        "echo 2 > use_tempaddr && echo 0 > accept_dad && ip link set other up && ip link set eth0 up && "
        "ip address add fd00::4/64 dev eth0 mngtmpaddr && "
        "until ip route get fd00::1 | grep ' src fd00:' | grep -qv ' src fd00::4 '; do sleep 0.05; done"
    )
    program = f"from {ThisMachine.__module__} import ThisMachine; print(ThisMachine({{}}).route_to('fd00::1').source)"
    line = ["unshare", "--map-root-user", "--net", "sh", "-c", f'({network}) && exec "$0" -c "$1"', sys.executable]
    assert subprocess.check_output([*line, program], text=True, timeout=60) == "fd00::4\n"


@pytest.mark.parametrize(
    ("environ", "uid", "changes_user", "expected"),
    [
        ({"HOME": "/root"}, 0, False, "/var/lib/balancer-state/member"),
        ({"HOME": "/root"}, 1000, True, "/var/lib/balancer-state/member"),
        ({"HOME": "/home/ann"}, 1000, False, "/home/ann/.local/state/balancer/member"),
        ({"STATE_DIRECTORY": "/var/lib/balancer-state"}, 1000, False, "/var/lib/balancer-state/member"),
    ],
)
def test_the_default_data_directory(
    monkeypatch: pytest.MonkeyPatch, environ: dict[str, str], uid: int, changes_user: bool, expected: str
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    assert ThisMachine(environ).data_dir(changes_user=changes_user) == expected


def test_the_saved_address_is_found_again_unless_it_is_damaged(tmp_path: Path) -> None:
    own_address.save(member_of(f"{NAMES}, data_dir: {tmp_path}", FakeMachine("10.0.0.2")))
    assert ThisMachine({}).saved_address(str(tmp_path)) == "lb2.example:7001"
    (tmp_path / "address").write_bytes(b"\0\0")
    assert ThisMachine({}).saved_address(str(tmp_path)) is None
