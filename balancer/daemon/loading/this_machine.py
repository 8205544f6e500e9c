"""Answers the questions of own_member.py about this machine. It may block for DNS, and sends nothing else."""

import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from pathlib import Path

from balancer.config.reading.own_member import Route
from balancer.daemon.member_process import own_address
from balancer.daemon.saved_state.state_base import base_folder

_ANY_PORT = 9  # a UDP socket needs one to choose a route
_IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC = 72, 2  # of linux/in6.h (RFC 5014)


class ThisMachine:
    def __init__(self, environ: Mapping[str, str]) -> None:
        self._environ = environ

    def data_dir(self, *, changes_user: bool) -> str:
        """A daemon that root has started gets the same answer after it has changed its user."""
        state = base_folder(self._environ, 0 if changes_user else os.geteuid())
        return str(state / "member")

    def is_called(self, host: str) -> bool:
        """The machine lb1.eu.example.com is also called lb1 and lb1.eu."""
        return f"{self._full_name}.".startswith(f"{host.removesuffix('.')}.")

    @cached_property
    def _full_name(self) -> str:
        name = socket.gethostname()
        with suppress(OSError):  # the hosts file has the domain in containers and on Debian
            for line in Path("/etc/hosts").read_text(errors="replace").splitlines():
                names = line.partition("#")[0].split()[1:]
                if name in names and names[0].startswith(f"{name}."):
                    return names[0].lower()
        return name.lower()

    def route_to(self, host: str) -> Route | None:
        try:
            found = socket.getaddrinfo(host, _ANY_PORT, type=socket.SOCK_DGRAM)
        except OSError, UnicodeError:
            return None
        routes = []
        for family, _, _, _, address in sorted(found, key=lambda each: each[0] != socket.AF_INET):
            with suppress(OSError):
                routes.append(_route(family, str(address[0])))
        best = max(routes, key=lambda route: route.is_local, default=None)
        return best and best._replace(is_dual_stack=len({":" in route.source for route in routes}) > 1)

    def saved_address(self, data_dir: str) -> str | None:
        return own_address.load(data_dir)


def is_default_data_dir(path: str) -> bool:
    """Whether a daemon with `user` has this data directory if the file names none."""
    return path == ThisMachine(os.environ).data_dir(changes_user=True)


def _route(family: socket.AddressFamily, ip: str) -> Route:
    source = _source_for(family, ip, "")
    if source != ip and family == socket.AF_INET:
        # Linux reaches a secondary address from the primary one. A bind alone proves nothing with `ip_nonlocal_bind`.
        with suppress(OSError):
            source = _source_for(family, ip, ip)
    return Route(source, is_local=source == ip)


def _source_for(family: socket.AddressFamily, ip: str, bind: str) -> str:
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        if family == socket.AF_INET6:  # a temporary address (RFC 8981) would end within days, or at a reboot
            probe.setsockopt(socket.IPPROTO_IPV6, _IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC)
        probe.bind((bind, 0))
        probe.connect((ip, _ANY_PORT))
        return str(probe.getsockname()[0])
