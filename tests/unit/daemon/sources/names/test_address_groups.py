"""The addresses of one server are one backend, and several servers are several backends."""

import pytest

from balancer.daemon.sources.names.address_groups import GroupsInUse, group

V4, V6 = "127.0.0.1", "::1"
SERVER = ("localhost", 80)


def test_ipv4_and_ipv6_addresses_of_a_name_belong_to_the_same_servers() -> None:
    assert group("app", ["fd00::1", "10.0.0.1", "fd00::2", "10.0.0.2"], "here") == {
        "IPv6": ("fd00::1", "fd00::2"),
        "IPv4": ("10.0.0.1", "10.0.0.2"),
    }


def test_several_addresses_of_one_family_are_several_servers() -> None:
    assert group("app", ["10.0.0.1", "10.0.0.2"], "here") == {"IPv4": ("10.0.0.1", "10.0.0.2")}


@pytest.mark.parametrize("host", ["localhost", "localhost.", "app.localhost", "here", "HERE"])
def test_all_addresses_of_a_name_of_this_machine_count_as_one_server(host: str) -> None:
    assert group(host, ["10.0.0.1", "10.0.0.2", V6], "Here") == {
        "10.0.0.1": ("10.0.0.1",),
        "10.0.0.2": ("10.0.0.2",),
        V6: (V6,),
    }


def test_all_addresses_are_used_until_one_address_group_accepts_a_connection() -> None:
    groups, used = group("localhost", [V6, V4], "here"), GroupsInUse()
    assert used.addresses(SERVER, groups) == (V6, V4)
    assert not used.is_settled(SERVER, groups)
    assert used.accepted(SERVER, V4)
    assert not used.accepted(SERVER, V4)
    assert used.addresses(SERVER, groups) == (V4,)
    assert used.is_settled(SERVER, groups)
    assert used.addresses(("localhost", 81), groups) == (V6, V4), "another port may be another server"


def test_a_group_whose_addresses_disappeared_is_not_used() -> None:
    groups, used = group("localhost", [V6, V4], "here"), GroupsInUse()
    used.accepted(SERVER, V4)
    left = group("localhost", [V6], "here")
    assert used.addresses(SERVER, left) == (V6,)
    assert used.is_settled(SERVER, left), "there is no choice"
    used.keep([])
    assert used.addresses(SERVER, groups) == (V6, V4)
