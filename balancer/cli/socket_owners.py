"""Finds the processes that listen at an admin address, as `ss -lp` does. proc_net(5) has the formats."""

import ipaddress
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

_TCP_LISTEN = "0A"


def owners_with_parents(url: str) -> dict[int, int]:
    """Only processes of this network namespace that this user may inspect are found."""
    inodes = _unix_inodes(url.removeprefix("unix:")) if url.startswith("unix:") else _tcp_inodes(url)
    sockets = {f"socket:[{inode}]" for inode in inodes}
    owners = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has ended, or belongs to another user
            if not sockets.isdisjoint(_open_files(process)):
                after_name = (process / "stat").read_bytes().rpartition(b")")[2]
                owners[int(process.name)] = int(after_name.split()[1])
    return owners


def _open_files(process: Path) -> Iterator[str]:
    for descriptor in (process / "fd").iterdir():
        with suppress(FileNotFoundError):  # it was just closed
            yield os.readlink(descriptor)


def _unix_inodes(path: str) -> Iterator[str]:
    for line in _lines("unix"):
        fields = line.split(maxsplit=7)
        if fields[7:] == [os.path.abspath(path)]:
            yield fields[6]


def _tcp_inodes(url: str) -> Iterator[str]:
    parts = urlsplit(url)
    hosts = {ipaddress.ip_address(entry[4][0]) for entry in socket.getaddrinfo(parts.hostname, None)}
    local_versions = {host.version for host in hosts if host.is_loopback or host.is_unspecified}
    for line in (*_lines("tcp"), *_lines("tcp6")):
        fields = line.split()
        digits, _, port = fields[1].partition(":")
        if fields[3] != _TCP_LISTEN or int(port, 16) != (parts.port or 80):
            continue
        words = (int(digits[start : start + 8], 16) for start in range(0, len(digits), 8))
        address = ipaddress.ip_address(b"".join(struct.pack("=I", word) for word in words))
        if address in hosts or (address.is_unspecified and address.version in local_versions):
            yield fields[9]


def _lines(table: str) -> list[str]:
    try:
        return os.fsdecode(Path("/proc/self/net", table).read_bytes()).splitlines()[1:]
    except FileNotFoundError:  # for example, IPv6 is switched off
        return []
