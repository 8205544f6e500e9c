"""IPv4 addresses that are written as IPv6 addresses, such as `::ffff:192.0.2.1`.

Invariant: the balancer treats and shows them as IPv4 addresses, so that a client has only one address.
"""

from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_network

type Address = IPv4Address | IPv6Address


def plain_address(address: Address) -> Address:
    """Return the IPv4 address in a mapped address. Return any other address unchanged."""
    mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return mapped or address


def plain_network(cidr: str) -> IPv4Network | IPv6Network:
    """Return a network, in its IPv4 form if it is a network of mapped addresses."""
    network = ip_network(cidr, strict=False)
    first = plain_address(network.network_address)
    if network.version == 4 or network.prefixlen < 96 or isinstance(first, IPv6Address):
        return network
    return IPv4Network((first, network.prefixlen - 96))
