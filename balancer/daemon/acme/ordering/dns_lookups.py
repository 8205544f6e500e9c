"""Finds the place for the DNS record of a challenge, and waits until the name servers have it."""

import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.nameserver
import dns.query
import dns.resolver

from balancer.config.schema.addresses import name_server

LOOKUP_WITHIN: Final = 15.0  # seconds
VISIBLE_WITHIN: Final = 300.0
"""The maximum number of seconds until the name servers have a new record. Most providers need less than a minute."""
_ANSWER_WITHIN: Final = 3.0
_ASK_EVERY: Final = 2.0
_ALIASES_MAX: Final = 8

type Server = tuple[str, int]


def resolver_at(servers: Sequence[str]) -> dns.resolver.Resolver:
    """Return a resolver that asks `servers`, or else those of the system. Raises DNSException."""
    resolver = dns.resolver.Resolver(configure=not servers)
    if servers:
        resolver.nameservers = [dns.nameserver.Do53Nameserver(*name_server(each)) for each in servers]
    resolver.lifetime = LOOKUP_WITHIN
    return resolver


def place_of(record: str, resolver: dns.resolver.Resolver) -> tuple[dns.name.Name, dns.name.Name]:
    """Return the name and the zone at which the authority will look for `record`. Raises DNSException.

    A CNAME can delegate the challenge to another zone. The CNAME of a wildcard does not, because our record hides it.
    """
    name = dns.name.from_text(record)
    for _ in range(_ALIASES_MAX):
        target = _alias(name, resolver)
        if target is None or target == _alias(dns.name.from_text("_no-such-name", name.parent()), resolver):
            break
        name = target
    return name, dns.resolver.zone_for_name(name, resolver=resolver, lifetime=2 * LOOKUP_WITHIN)


def _alias(name: dns.name.Name, resolver: dns.resolver.Resolver) -> dns.name.Name | None:
    try:
        target: dns.name.Name = resolver.resolve(name, "CNAME")[0].target
    except dns.resolver.NXDOMAIN, dns.resolver.NoAnswer:
        return None
    return target


def servers_of(zone: dns.name.Name, resolver: dns.resolver.Resolver) -> list[Server]:
    """Return one address for each name server of a zone. Raises DNSException."""
    found = []
    for each in resolver.resolve(zone, "NS"):
        for kind in ("A", "AAAA"):
            with suppress(dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
                found.append((resolver.resolve(each.target, kind)[0].address, 53))
                break
    return found


def wait_for(name: dns.name.Name, value: str, servers: Sequence[Server]) -> list[Server]:
    """Wait until the servers have the record. Return those that still deny it after VISIBLE_WITHIN.

    A server that does not answer is ignored, because a firewall may stop us and not the authority. If none answers,
    this waits for the whole time.
    """
    end = time.monotonic() + VISIBLE_WITHIN
    while True:
        answers = {server: _has(server, name, value) for server in servers}
        lagging = [server for server, has in answers.items() if has is False]
        if (not lagging and any(answers.values())) or time.monotonic() >= end:
            return lagging
        time.sleep(_ASK_EVERY)


def _has(server: Server, name: dns.name.Name, value: str) -> bool | None:
    """Whether a server has the record. None means that it gave no answer of its own."""
    question = dns.message.make_query(name, "TXT")
    try:
        answer, _ = dns.query.udp_with_fallback(question, server[0], _ANSWER_WITHIN, server[1])
    except OSError, EOFError, dns.exception.DNSException:
        return None
    if any(each.to_text() == f'"{value}"' for records in answer.answer for each in records):
        return True
    return False if answer.flags & dns.flags.AA else None
