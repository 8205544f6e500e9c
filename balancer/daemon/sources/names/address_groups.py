"""Groups of addresses that lead to the same server, and the choice of one group. This module does no I/O.

A server often has an IPv4 and an IPv6 address, but may listen on only one of them. If each address were a backend, the
server would get two shares of the requests and two connection limits. Half of its connections might also be refused. So
the addresses of a name form groups, and only one group is used. The groups are tried in the order that the system
prefers, and the first group that accepts a connection wins.

- The IPv4 addresses of a name are one group, and the IPv6 addresses another. If a group has several addresses, they are
  several servers (round-robin DNS).
- If a name means this machine, such as localhost, each address is a group of its own, because all addresses lead to the
  same server.
"""

from collections.abc import Iterable, Mapping, Sequence

type Server = tuple[str, int]
"""A host name and a port. Several servers on one machine may listen on different addresses."""
type Groups = Mapping[str, tuple[str, ...]]
"""The addresses of each group, by the name of the group. The preferred group is first."""


def group(host: str, addresses: Sequence[str], this_machine: str) -> dict[str, tuple[str, ...]]:
    """Return the addresses of `host` by group. `this_machine` is the host name of this machine."""
    alone = is_this_machine(host, this_machine)
    found: dict[str, list[str]] = {}
    for address in addresses:
        found.setdefault(address if alone else family(address), []).append(address)
    return {name: tuple(members) for name, members in found.items()}


def family(address: str) -> str:
    """Return the IP version of an address as the name of a group."""
    return "IPv6" if ":" in address else "IPv4"


def is_this_machine(host: str, this_machine: str) -> bool:
    """Whether `host` is this machine's name, or always means this machine, such as localhost (RFC 6761 section 6.3)."""
    name = host.removesuffix(".").lower()
    return name == "localhost" or name.endswith(".localhost") or name == this_machine.lower()


class GroupsInUse:
    """Remembers which group is in use, for each server that has several groups."""

    def __init__(self) -> None:
        self._used: dict[Server, str] = {}

    def addresses(self, server: Server, groups: Groups) -> tuple[str, ...]:
        """Return the addresses of `server` that backends may use: those of the group that has accepted a connection.

        If no group has accepted a connection yet, these are the addresses of all groups.
        """
        used = self._used.get(server, "")
        if used in groups:
            return groups[used]
        return tuple(address for members in groups.values() for address in members)

    def is_settled(self, server: Server, groups: Groups) -> bool:
        """Whether `server` has only one group, or one of its groups has accepted a connection."""
        return len(groups) < 2 or self._used.get(server) in groups

    def accepted(self, server: Server, name: str) -> bool:
        """Record that an address of this group has accepted a connection.

        Returns True if the group was not in use before.
        """
        before, self._used[server] = self._used.get(server), name
        return before != name

    def forget(self, server: Server) -> None:
        self._used.pop(server, None)

    def keep(self, servers: Iterable[Server]) -> None:
        for gone in self._used.keys() - frozenset(servers):
            del self._used[gone]
