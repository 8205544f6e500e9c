"""The key `floating_address`: its forms and its mistakes."""

import pytest

from balancer.config import model
from balancer.config.diff import difference
from balancer.config.load import load
from balancer.config.reading.include import form_problems
from balancer.errors import ConfigError

CLUSTER = "coordination: {embedded: {members: [10.0.0.1, 10.0.0.2], address: 10.0.0.1, token_file: token}}"
SITE = (
    "listeners: {web: {bind: ['10.0.0.100:80', '10.0.0.1:80'], pool: app}}\npools: {app: {backends: ['10.0.1.1:80']}}"
)


def config(floating: str, cluster: str = CLUSTER) -> model.Config:
    text = f"floating_address: {floating}\n{cluster}\n{SITE}"
    return load(text.encode(), "balancer.yaml", {}, base="/etc/balancer").config


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("off", None),
        ("10.0.0.100/24", model.FloatingAddress(addresses=("10.0.0.100",))),
        ("[10.0.0.100, 'FD00:0::1']", model.FloatingAddress(addresses=("10.0.0.100", "fd00::1"))),
        (
            "{addresses: 10.0.0.100, command: [./move, a/b]}",
            model.FloatingAddress(addresses=("10.0.0.100",), command=("/etc/balancer/move", "a/b"), takeover=10),
        ),
    ],
)
def test_its_forms(written: str, meant: model.FloatingAddress | None) -> None:
    assert config(written).floating_address == meant


@pytest.mark.parametrize(
    ("written", "cluster", "words"),
    [
        ("10.0.0.100:80", CLUSTER, "without a port"),
        ("0.0.0.0", CLUSTER, "visitors cannot use"),
        ("[]", CLUSTER, "has no address"),
        ("10.0.0.2", CLUSTER, "the address of a member"),
        ("{addresses: 10.0.0.100, command: a, interface: eth0}", CLUSTER, "has no effect"),
        ("10.0.0.100", "", "needs the other balancers"),
        ("10.0.0.100", "coordination: {etcd: {endpoints: ['http://10.0.0.9:2379']}}", "needs the other balancers"),
    ],
)
def test_its_mistakes(written: str, cluster: str, words: str) -> None:
    with pytest.raises(ConfigError, match=words):
        config(written, cluster)


def test_a_listener_may_bind_the_address_at_a_machine_that_lacks_it() -> None:
    assert [bind.floats for bind in config("10.0.0.100").listeners[0].bind] == [True, False]


def test_so_may_the_admin_api() -> None:
    admin = "admin: {bind: ['127.0.0.1:9901', '10.0.0.100:9901']}"
    assert [bind.floats for bind in config("10.0.0.100", f"{CLUSTER}\n{admin}").admin.binds] == [False, True]


def test_an_address_without_a_listener_gets_a_warning() -> None:
    text = f"floating_address: [10.0.0.100, 'fd00::1']\n{CLUSTER}\n{SITE}"
    (warning,) = (str(each) for each in load(text.encode(), "a.yaml", {}).warnings if "no listener" in str(each))
    assert "at fd00::1; bind one to [::]" in warning


def test_no_included_or_pushed_file_may_name_it() -> None:
    (problem,) = form_problems(f"floating_address: 10.0.0.100\n{SITE}".encode(), "cluster:site")
    assert "floating_address" in str(problem)


def test_a_change_needs_an_upgrade() -> None:
    assert difference(config("10.0.0.101"), config("10.0.0.102")).needs_restart == ("floating_address.addresses",)
