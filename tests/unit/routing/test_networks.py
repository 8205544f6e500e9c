"""Which clients are allowed, and which addresses count as the same client."""

import random

import pytest

from balancer.routing.networks import AccessList, access_list, client_identity


@pytest.mark.parametrize(
    ("allow", "deny", "admitted", "refused"),
    [
        (["10.0.0.0/8"], [], ["10.1.2.3", "::ffff:10.1.2.3"], ["11.0.0.1", "::1", "", "unknown"]),
        ([], ["10.0.0.0/8"], ["11.0.0.1", "::1", "", "unknown"], ["10.1.2.3", "::ffff:10.1.2.3"]),
        (["10.0.0.0/8", "10.1.2.3/32"], ["10.1.0.0/16"], ["10.2.0.1", "10.1.2.3"], ["10.1.2.4", "192.0.2.1"]),
        (["2001:db8::/32"], ["2001:db8:1::/48"], ["2001:db8::1"], ["2001:db8:1::1", "127.0.0.1"]),
        (["::ffff:10.0.0.0/104"], [], ["10.1.2.3"], ["11.0.0.1"]),
        (["unix"], [], [""], ["127.0.0.1", "unknown"]),
        ([], ["unix"], ["127.0.0.1", "unknown"], [""]),
        (["all"], ["192.0.2.0/24"], ["127.0.0.1", "::1", "", "unknown"], ["192.0.2.9"]),
        (["192.0.2.9/32"], ["all"], ["192.0.2.9"], ["127.0.0.1", "::1", "", "unknown"]),
        (["0.0.0.0/0"], [], ["127.0.0.1"], ["::1", "", "unknown"]),
    ],
)
def test_the_most_specific_network_decides(
    allow: list[str], deny: list[str], admitted: list[str], refused: list[str]
) -> None:
    clients = AccessList(allow, deny)
    assert [client for client in (*admitted, *refused) if clients.admits(client)] == admitted


def test_no_access_list_is_created_without_networks() -> None:
    assert access_list((), ()) is None


def test_many_networks_with_the_same_prefix_length_need_one_lookup() -> None:
    rng = random.Random(1)
    networks = {f"10.{rng.randrange(256)}.{rng.randrange(256)}.{rng.randrange(256)}/32" for _ in range(10_000)}
    clients = AccessList([], networks)
    assert [len(clients._ipv4), len(clients._ipv6)] == [1, 0]  # one look-up for all of them
    assert not clients.admits(min(networks).partition("/")[0])


@pytest.mark.parametrize(
    ("address", "identity"),
    [
        ("192.0.2.1", "192.0.2.1"),
        ("::ffff:192.0.2.1", "192.0.2.1"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::/64"),
        ("2001:db8:1:2::", "2001:db8:1:2::/64"),
        ("fe80::1%eth0", "fe80::/64"),
        ("::1", "::/64"),
        ("unknown", ""),
        ("", ""),
    ],
)
def test_all_addresses_of_a_customer_network_count_as_one_client(address: str, identity: str) -> None:
    assert client_identity(address) == identity


def test_allow_alone_or_deny_alone_is_enough_to_refuse_clients() -> None:
    for allow, deny in ((("10.0.0.0/8",), ()), ((), ("192.0.2.0/24",))):
        clients = access_list(allow, deny)
        assert clients is not None
        assert (clients.admits("10.0.0.1"), clients.admits("192.0.2.1")) == (True, False)
