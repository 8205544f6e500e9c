"""The DNS queries that the system's resolver cannot make. These are queries for SRV records, and queries to DNS servers
that the configuration lists.

dnspython is imported at the first query, because it takes 0.1 s to load.
"""

import socket
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from balancer.daemon.sources.names.known_name import Answer
from balancer.daemon.sources.names.service import target

if TYPE_CHECKING:
    from dns.resolver import Resolver

LIFETIME = 5.0
"""The time limit for one lookup in seconds, for all DNS servers together."""


def look_up_service(service: str, servers: Sequence[str]) -> Answer:
    """Look up the SRV records of `service`. Blocks. If `servers` is empty, ask the DNS servers in /etc/resolv.conf."""

    def ask(resolver: Resolver) -> list[str]:
        found = resolver.resolve(service, "SRV", search=True, lifetime=LIFETIME)
        return [record for record in map(str, found) if _is_server(record)]

    return _answer(ask, servers)


def look_up_host(host: str, servers: Sequence[str]) -> Answer:
    """Ask the DNS servers in `servers` for the IP addresses of `host`. Blocks."""

    def ask(resolver: Resolver) -> list[str]:
        found = resolver.resolve_name(host, socket.AF_UNSPEC, search=True, lifetime=LIFETIME)
        return list(found.addresses())

    return _answer(ask, servers)


def _is_server(record: str) -> bool:
    """Whether the record contains a server. The target "." means that the service does not exist."""
    try:
        target(record)
    except ValueError:
        return False
    return True


def _answer(ask: Callable[[Resolver], list[str]], servers: Sequence[str]) -> Answer:
    import dns.exception
    import dns.resolver

    try:
        found = ask(_resolver(servers))
    except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer) as error:
        return Answer(error=str(error))
    except (dns.exception.DNSException, OSError) as error:
        return Answer(error=str(error) or type(error).__name__, failed=True)
    return Answer(tuple(dict.fromkeys(found)), "" if found else "no SRV record names a server")


def _resolver(servers: Sequence[str]) -> Resolver:
    """Create a resolver that asks `servers`.

    Each lookup gets a new resolver, so that changes of /etc/resolv.conf take effect.
    """
    import dns.nameserver
    import dns.resolver

    try:
        resolver = dns.resolver.Resolver()
    except dns.resolver.NoResolverConfiguration:
        if not servers:
            raise
        resolver = dns.resolver.Resolver(configure=False)
    if servers:
        resolver.nameservers = [dns.nameserver.Do53Nameserver(*host_and_port(each)) for each in servers]
    return resolver


def host_and_port(server: str) -> tuple[str, int]:
    """Split an entry of `dns.servers`, which the schema has checked."""
    if "]:" not in server and server.count(":") != 1:
        return server.strip("[]"), 53
    host, _, port = server.rpartition(":")
    return host.strip("[]"), int(port)
