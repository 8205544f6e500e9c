"""Protection of our HTTP APIs against DNS rebinding and against requests from foreign web pages.

A web page can make a browser send requests to a loopback address, in two ways:

- The page uses a host name that resolves to this address. Then the Host field has this name.
- The page uses the address itself. Then the Origin field names the page.

Programs that are not browsers send an IP address or `localhost` as Host, and no Origin.
"""

import ipaddress


class HostCheck:
    """Accepts Host fields with an IP address, `localhost`, or a name in `hosts`. The names in `hosts` have no port."""

    def __init__(self, hosts: frozenset[str] = frozenset()) -> None:
        self._hosts = frozenset(host.lower().rstrip(".") for host in hosts) | {"localhost"}
        # A cache of accepted Host values. Its size is limited, because clients choose the values.
        self._seen: set[str] = set()

    def accepts(self, host: str) -> bool:
        """Whether `host`, the value of a Host field, is accepted."""
        if host in self._seen:
            return True
        name = host.lower()
        if name.startswith("["):
            name, closed, _ = name[1:].partition("]")
            if not closed:
                return False
        elif name.count(":") == 1:
            name = name.partition(":")[0]
        if name.rstrip(".") not in self._hosts:
            try:
                ipaddress.ip_address(name)
            except ValueError:
                return False
        if len(self._seen) < 64:
            self._seen.add(host)
        return True

    @staticmethod
    def same_origin(origin: str, host: str) -> bool:
        """Whether `origin`, the value of an Origin field, names `host`. The value "null" names no host."""
        scheme, _, rest = origin.partition("://")
        return scheme in ("http", "https") and rest.lower() == host.lower()
