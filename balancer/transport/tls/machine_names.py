"""The names and addresses at which clients may reach this machine, for its certificates. No function asks DNS."""

import re
import socket
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from itertools import islice, pairwise
from pathlib import Path
from typing import Final

ADDRESSES_MAX: Final = 100  # a certificate must fit into a handshake
_HOST_NAME: Final = re.compile(r"(?=.{1,253}$)[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*")
_RESOLVER: Final = Path("/etc/resolv.conf")


def names_of_machine(known: Iterable[str]) -> list[str]:
    """Return `known` and the host name, and their longer forms that the resolver's search list leads to.

    In a pod, `web-0.web` is also `web-0.web.NAMESPACE`, `web-0.web.NAMESPACE.svc`, and so on.
    """
    labels = _first_search_domain().split(".")
    endings = [".".join(labels[:count]) for count in range(1, len(labels) + 1)]
    names = []
    for name in (each.lower().removesuffix(".").strip("[]") for each in (*known, socket.gethostname())):
        if _is_address(name):
            names.append(name)
        else:
            names += filter(_HOST_NAME.fullmatch, (name, *(f"{name}.{ending}" for ending in endings)))
    return list(dict.fromkeys(names))


def addresses_of_machine() -> list[str]:
    return list(dict.fromkeys(islice(_addresses(), ADDRESSES_MAX)))


def _addresses() -> Iterator[str]:
    with suppress(OSError), Path("/proc/self/net/fib_trie").open(encoding="ascii") as lines:
        yield from (leaf.split()[-1] for leaf, route in pairwise(lines) if "|--" in leaf and "/32 host LOCAL" in route)
    with suppress(OSError), Path("/proc/self/net/if_inet6").open("rb") as table:  # IPv6 may be switched off
        addresses = (IPv6Address(int(line.split()[0], 16)) for line in table)
        yield from (str(address) for address in addresses if not address.is_link_local)


def _first_search_domain() -> str:
    """The last `search` or `domain` line counts (resolv.conf(5))."""
    with suppress(OSError):
        domains = re.findall(r"(?m)^(?:search|domain)[ \t]+(\S+)", _RESOLVER.read_text("ascii", "replace"))
        return str(domains[-1]).lower().removesuffix(".") if domains else ""
    return ""


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
