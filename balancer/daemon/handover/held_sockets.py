"""The listening sockets and the configuration on their way from a supervisor, through the keeper, to its replacement.

The keeper holds a row of descriptors. The first is a file in memory, with a `_Description` of the others. The
replacement may have a later version, so fields may only be added, and a key of `files` keeps its format.
"""

import os
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import msgspec

from balancer.admin.tokens import Tokens
from balancer.config.model import Bind
from balancer.config.reading.files import Texts
from balancer.daemon.handover.takeover import Inheritance, Replaced
from balancer.daemon.workers.listening_sockets import InheritedAddress, ListeningSockets
from balancer.transport.ipc import memfd


class _Address(msgspec.Struct, frozen=True):
    """An `InheritedAddress`, which has the next `count` descriptors."""

    is_admin: bool
    count: int
    bind: Bind
    listener: str
    tls: bool
    file: tuple[int, int] | None
    secret: bytes


class _Description(msgspec.Struct, frozen=True):
    addresses: list[_Address]
    texts: Texts
    files: dict[str, bytes] = {}
    tokens: tuple[str | None, str | None] | None = None


class _Orders(msgspec.Struct, frozen=True):
    descriptors: list[int]
    cause: str
    number: int


@contextmanager
def packed(
    listeners: ListeningSockets, admin: ListeningSockets, texts: Texts, files: dict[str, bytes], tokens: Tokens
) -> Iterator[tuple[Sequence[int], int]]:
    """Yield the descriptors for the keeper, and the number of the listeners' sockets among them. Raises OSError."""
    addresses = []
    descriptors: list[int] = []
    for bindings in (listeners, admin):
        for one in bindings.heritage():
            count = len(one.sockets)
            addresses.append(_Address(bindings is admin, count, one.bind, one.listener, one.tls, one.file, one.secret))
            descriptors += (sock.fileno() for sock in one.sockets)
    text = msgspec.json.encode(_Description(addresses, texts, files, (tokens.full, tokens.read)))
    with open(memfd.create("balancer-addresses", len(text)), "wb") as description:
        description.write(text)
        description.flush()
        yield [description.fileno(), *descriptors], sum(one.count for one in addresses if not one.is_admin)


def unpack(text: str) -> Inheritance:
    """`text` is the value of `keeper.REPLACES`."""
    orders = msgspec.json.decode(text, type=_Orders)
    for descriptor in orders.descriptors:
        os.set_inheritable(descriptor, False)
    descriptors = iter(orders.descriptors)
    with open(next(descriptors), "rb") as description:
        description.seek(0)
        described = msgspec.json.decode(description.read(), type=_Description)
    tokens = None if described.tokens is None else Tokens(*described.tokens)
    inheritance = Inheritance(replaced=Replaced(orders.cause, orders.number, described.texts, described.files, tokens))
    for one in described.addresses:
        sockets = [socket.socket(fileno=next(descriptors)) for _ in range(one.count)]
        known = inheritance.admin if one.is_admin else inheritance.addresses
        known.append(InheritedAddress(one.bind, sockets, one.listener, one.tls, one.file, secret=one.secret))
    return inheritance
