"""Finds the processes that listen at an admin address, as `ss -lp` does. proc_net(5) has the formats."""

import ipaddress
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice, takewhile
from pathlib import Path
from urllib.parse import urlsplit

from balancer.cli.daemon_processes import is_daemon
from balancer.transport.api.connection_names import plain_ip

_TCP_LISTEN = "0A"


def owners_with_parents(url: str) -> dict[int, int]:
    owners = {}
    for process in _owners(url):
        with suppress(OSError):  # it has ended
            after_name = (process / "stat").read_bytes().rpartition(b")")[2]
            owners[int(process.name)] = int(after_name.split()[1])
    return owners


def files_of_owners(url: str) -> Iterator[tuple[Path, str]]:
    """Yield the descriptors in /proc of the listening processes, each with the name of its file."""
    for process in _owners(url):
        with suppress(OSError):  # it has ended
            yield from _open_files(process)


def _owners(url: str) -> Iterator[Path]:
    """Only processes of this network namespace that this user may inspect are found.

    Those of `balancer run` come first, because a worker can have a hundred thousand descriptors to look through.
    """
    inodes = _unix_inodes(url.removeprefix("unix:")) if url.startswith("unix:") else _tcp_inodes(url)
    sockets = {f"socket:[{inode}]" for inode in inodes}
    for process in sorted(Path("/proc").glob("[0-9]*"), key=lambda each: not is_daemon(int(each.name))):
        with suppress(OSError):  # it has ended, or belongs to another user
            if any(name in sockets for _, name in _open_files(process)):
                yield process


def _open_files(process: Path) -> Iterator[tuple[Path, str]]:
    for descriptor in (process / "fd").iterdir():
        with suppress(FileNotFoundError):  # it was just closed
            yield descriptor, os.readlink(descriptor)


def _unix_inodes(path: str) -> Iterator[str]:
    for line in _lines("unix"):
        fields = line.split(maxsplit=7)
        if fields[7:] == [os.path.abspath(path)]:
            yield fields[6]


def _tcp_inodes(url: str) -> Iterator[str]:
    parts = urlsplit(url)
    host = (parts.hostname or "").encode()  # a text would load the codec for international names
    hosts = {ipaddress.ip_address(entry[4][0]) for entry in socket.getaddrinfo(host, None)}
    return (fields[9] for fields in _listeners(hosts, parts.port or 80))


def listening_accounts(host: str, port: int) -> set[int]:
    """Return who has opened the sockets that get the connections to this IP address of this machine."""
    address = plain_ip(host)
    wildcard = type(address)(0)
    return {int(fields[7]) for fields in _listeners({address, wildcard}, port)}


def _listeners(hosts: set[ipaddress.IPv4Address | ipaddress.IPv6Address], port: int) -> Iterator[list[str]]:
    local_versions = {host.version for host in hosts if host.is_loopback or host.is_unspecified}
    for fields in (*_listening("tcp"), *_listening("tcp6")):
        digits, _, its_port = fields[1].partition(":")
        if int(its_port, 16) != port:
            continue
        words = (int(digits[start : start + 8], 16) for start in range(0, len(digits), 8))
        address = ipaddress.ip_address(b"".join(struct.pack("=I", word) for word in words))
        if address in hosts or (address.is_unspecified and address.version in local_versions):
            yield fields


def _listening(table: str) -> Iterator[list[str]]:
    """The kernel lists listening sockets first. The connections of a busy machine would take seconds to read."""
    return takewhile(lambda fields: fields[3] == _TCP_LISTEN, map(str.split, _lines(table)))


def _lines(table: str) -> Iterator[str]:
    with suppress(FileNotFoundError), Path("/proc/self/net", table).open("rb") as file:  # IPv6 may be switched off
        yield from (os.fsdecode(line).removesuffix("\n") for line in islice(file, 1, None))
