"""Which peers are trusted proxies, and which addresses are read in their header fields."""

from ipaddress import ip_address

import pytest

from balancer.protocols.http1 import trusted_proxies
from balancer.protocols.http1.trusted_proxies import TrustedProxies, node_address


def test_peers_are_trusted_by_network_and_mapped_addresses_count_as_v4() -> None:
    proxies = TrustedProxies(["10.0.0.0/8", "2001:db8::/32"])
    assert proxies.trusts_peer("10.0.0.1")
    assert proxies.trusts_peer("::ffff:10.0.0.1")
    assert proxies.trusts_peer("2001:db8::1%eth0")
    assert not proxies.trusts_peer("::ffff:11.0.0.1")
    assert TrustedProxies(["::ffff:10.0.0.0/104"]).trusts_peer("10.0.0.1")
    assert not TrustedProxies().trusts_peer("10.0.0.1")


def test_peers_on_unix_sockets_are_trusted_only_if_the_setting_contains_unix() -> None:
    assert TrustedProxies(["unix"]).trusts_peer("")
    assert not TrustedProxies(["unix"]).trusts_peer("127.0.0.1")
    assert not TrustedProxies(["0.0.0.0/0", "::/0"]).trusts_peer("")


@pytest.mark.parametrize(
    ("node", "address"),
    [
        (b"9.9.9.9", "9.9.9.9"),
        (b"9.9.9.9:80", "9.9.9.9"),
        (b'"[2001:db8::9]:80"', "2001:db8::9"),
        (b"[2001:db8::9]", "2001:db8::9"),
        (b"2001:db8::9", "2001:db8::9"),
        (b"fe80::9%eth0", "fe80::9"),
        (b"::ffff:9.9.9.9", "9.9.9.9"),
        (b'"[::FFFF:909:909]:80"', "9.9.9.9"),
        (b"[2001:db8::9", None),
        (b"[2001:db8::9]80", None),
        (b"9.9.9.9:80:80", None),
        (b"unknown", None),
        (b"9.9.9.9".rjust(128), "9.9.9.9"),
        (b"9.9.9.9".rjust(129), None),
    ],
)
def test_an_address_is_found_even_with_a_port_or_a_zone_or_quotes(node: bytes, address: str | None) -> None:
    assert node_address(node) == (None if address is None else str(ip_address(address)))


def test_made_up_addresses_use_a_limited_amount_of_memory() -> None:
    for number in range(2000):
        node_address(b"2001:db8::%d:%d" % divmod(number, 256))
    assert trusted_proxies._node_address.cache_info().currsize <= 1024  # each entry needs 300 bytes
