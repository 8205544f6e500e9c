"""IPv4 addresses and networks that are written as IPv6."""

import pytest

from balancer.protocols.http1.mapped_addresses import plain_network


@pytest.mark.parametrize(
    ("written", "network"),
    [
        ("::ffff:192.0.2.1", "192.0.2.1/32"),
        ("::ffff:10.0.0.0/104", "10.0.0.0/8"),
        ("::ffff:0:0/96", "0.0.0.0/0"),
        ("::ffff:0:0/95", "::fffe:0:0/95"),  # half of this network has other addresses
        ("2001:db8::/112", "2001:db8::/112"),
        ("10.0.0.7/8", "10.0.0.0/8"),
    ],
)
def test_a_network_of_only_mapped_addresses_becomes_an_ipv4_network(written: str, network: str) -> None:
    assert str(plain_network(written)) == network
