"""Which clients are allowed, and which addresses count as the same client."""

import random
from ipaddress import IPv4Network, IPv6Network

import pytest

from balancer.protocols.http1.network_sets import NETWORK_FILES, Networks
from balancer.protocols.http1.network_table import pack
from balancer.protocols.http1.network_text import entries_in, parse_networks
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


@pytest.mark.parametrize(("kind", "bits"), [(IPv4Network, 32), (IPv6Network, 128)])
def test_a_set_finds_the_longest_prefix_at_all_edges(kind: type, bits: int) -> None:
    rng = random.Random(1)
    for size in (1, 2, 5, 80):
        centres = [0, 2**bits - 1, *(rng.getrandbits(bits) for _ in range(5))]
        near = [rng.choice(centres) ^ rng.getrandbits(rng.randrange(bits)) for _ in range(size)]
        networks = [kind((address, rng.randint(0, bits)), strict=False) for address in near]
        found = Networks(tuple(map(str, networks)))
        for edge in {int(each[end]) + step for each in networks for end in (0, -1) for step in (-1, 0, 1)}:
            address = kind(edge % 2**bits)[0]
            if getattr(address, "ipv4_mapped", None) is None:
                right = max((each.prefixlen for each in networks if address in each), default=-1)
                assert found.longest_prefix(str(address)) == right


def test_files_are_read_as_people_save_them() -> None:
    text = "\ufeff# list\r\n\r\n 10.0.0.7/8 ; SBL1\r\n::ffff:0.0.0.1#x\n::1"
    assert entries_in(text) == ["10.0.0.7/8", "::ffff:0.0.0.1", "::1"]
    assert parse_networks(text, "a") == [(4, 10 << 24, 8), (4, 1, 32), (6, 1, 128)]
    for line in ("all", "10.0.0.1/33", "10.0.0.1/", "10.0.0", "10.0.0.1 10.0.0.2", "file:b"):
        with pytest.raises(ValueError, match=r"a:6: .* is not a network"):
            parse_networks(f"{text}\n{line}", "a")
    with pytest.raises(ValueError, match="more than 500,000 networks"):
        parse_networks("::1\n" * 500_001, "a")


def test_a_list_follows_its_file_and_never_takes_an_unknown_one_as_empty() -> None:
    clients = AccessList([], ["file:/followed"])
    with pytest.raises(KeyError):
        clients.admits("10.0.0.1")
    for text in ("", "10.0.0.1", ""):
        NETWORK_FILES.use({"file:/followed": pack(parse_networks(text, "a"))})
        assert clients.admits("10.0.0.1") == (not text)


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


def test_a_last_line_that_has_lost_a_digit_is_refused() -> None:
    for text in ("10.0.0.0/1", "2001:db8::/6", "2001:db8::1/12"):
        with pytest.raises(ValueError, match="looks cut off"):
            parse_networks(text, "a")
    for text in ("10.0.0.0/1\n", "10.0.0.7/8", "224.0.0.0/3", "fc00::/7", "0.0.0.0/0"):
        assert parse_networks(text, "a")
