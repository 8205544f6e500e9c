"""The UDP sockets for HTTP/3. Each address has a group of them, and new connections go to one *bank* of the group.

A bank is a row of sockets with one for each worker. A QUIC connection cannot leave its socket or its process. So an
upgrade, or another number of workers, takes another bank, while the old one serves its connections to their end. The
group grows if it has no free row, so an upgrade never waits for the downloads of an earlier one.

Invariant: a group stays open as long as any process reads one of its sockets (`transport.sockets.socket_group`).
"""

import secrets
import socket
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from balancer.config.model import Bind
from balancer.daemon.privileges.privileges import as_starter
from balancer.transport.ipc.message_channel import FDS_MAX
from balancer.transport.quic.steering import MOST_SOCKETS, steer
from balancer.transport.sockets.listening import BindError
from balancer.transport.sockets.socket_group import extend, has_reader, index_of

GROUP_MAX: Final = min(MOST_SOCKETS, FDS_MAX)  # an upgrade passes a group in one message
BANK_MAX: Final = GROUP_MAX // 4  # further workers serve only TCP, so that upgrades find room


@dataclass(eq=False)
class Group:
    bind: Bind
    sockets: list[socket.socket] = field(default_factory=list)
    secret: bytes = field(default_factory=secrets.token_bytes, repr=False)  # for Retry tokens and stateless resets
    reserved: tuple[int, ...] = ()  # the bank of a predecessor that may still replace its workers


@dataclass(frozen=True)
class Bank:
    group: Group
    listener: str
    slots: tuple[int, ...]
    indexes: range  # of the sockets of the first `slots`

    def steer(self, served: Collection[int]) -> None:
        """Send new connections to the longest row of sockets whose indexes are `served`, if there is one."""
        row = max(_rows(index for index in self.indexes if index in served), key=len, default=None)
        if row is not None:
            steer(self.group.sockets[0], row.start, len(row))


class Http3Sockets:
    def __init__(self) -> None:
        self.on_change: Callable[[], None] = lambda: None  # a group has closed, or has adopted sockets
        self.groups: dict[Bind, Group] = {}
        self.banks: list[Bank] = []
        self._prepared: list[Bank] = []

    def inherit(self, bind: Bind, sockets: Iterable[socket.socket], secret: bytes, reserved: tuple[int, ...]) -> None:
        """systemd passes neither `secret` nor `reserved`."""
        group = self.groups[bind] = Group(bind, sorted(sockets, key=index_of), reserved=reserved)
        group.secret = secret or group.secret
        if any(index_of(sock) != index for index, sock in enumerate(group.sockets)):
            self._close(group)  # systemd had no room for all of them, so the indexes have moved

    def own(self) -> None:
        for group in self.groups.values():
            group.reserved = ()

    def in_use(self, group: Group) -> tuple[int, ...]:
        """Return the indexes that are meant for workers, even if no worker reads them at this moment."""
        banks = (bank for bank in (*self.banks, *self._prepared) if bank.group is group)
        return (*group.reserved, *(index for bank in banks for index in bank.indexes))

    def prepare(self, addresses: Iterable[tuple[str, Bind]], slots: Sequence[int]) -> None:
        """Find a bank for each listener and UDP address. Raises BindError. `apply` or `undo` must follow."""
        present = {(bank.listener, bank.group.bind, bank.slots): bank for bank in self.banks}
        for listener, bind in addresses:
            wanted = listener, bind, tuple(slots)
            self._prepared.append(present.get(wanted) or self._new_bank(*wanted))

    def apply(self) -> None:
        self.banks, self._prepared = self._prepared, []

    def undo(self) -> None:
        self._prepared = []
        self.close_unused()

    def adopt(self, bind: Bind, descriptors: Sequence[int]) -> None:
        """Keep copies of the sockets that a successor has added. `descriptors` are its whole group.

        Otherwise they would close with the workers of a failed successor, and move the sockets that were opened since.
        """
        if (group := self.groups.get(bind)) is not None:
            group.sockets += [socket.socket(fileno=socket.dup(each)) for each in descriptors[len(group.sockets) :]]
            self.on_change()

    def retire(self) -> None:
        """Leave new connections to another daemon."""
        self.banks = []

    def close_unused(self) -> bool:
        """Close the groups that nobody needs. Return whether some stay open only for their last readers."""
        unused = [group for group in self.groups.values() if not self.in_use(group)]
        unread = [group for group in unused if not any(map(has_reader, group.sockets))]
        for group in unread:
            self._close(group)
        return len(unread) < len(unused)

    def close(self) -> None:
        self.banks = []
        for group in list(self.groups.values()):
            self._close(group)

    def _close(self, group: Group) -> None:
        for sock in self.groups.pop(group.bind).sockets:
            sock.close()
        self.on_change()

    def _new_bank(self, listener: str, bind: Bind, slots: tuple[int, ...]) -> Bank:
        is_new, is_our_port = bind not in self.groups, any(each.port == bind.port for each in self.groups)
        group = self.groups.setdefault(bind, Group(bind))
        taken = {*self.in_use(group), *(index for index, sock in enumerate(group.sockets) if has_reader(sock))}
        free = _rows(index for index in range(GROUP_MAX) if index not in taken)
        if not free:
            raise BindError(bind, "earlier workers still use all its sockets for HTTP/3; wait until some have ended")
        bank = Bank(group, listener, slots, max((row[: min(len(slots), BANK_MAX)] for row in free), key=len))
        with as_starter():  # only the user that bound the first socket can add others
            extend(group.sockets, bind, bank.indexes.stop, exclusive=not is_our_port)
        if is_new:
            try:
                bank.steer(bank.indexes)
            except OSError as error:
                why = f"this system cannot steer packets to workers ({error.strerror}); write http3: off"
                raise BindError(bind, why) from error
        return bank


def _rows(indexes: Iterable[int]) -> list[range]:
    """Split ascending numbers at their gaps."""
    rows: list[range] = []
    for index in indexes:
        start = rows.pop().start if rows and rows[-1].stop == index else index
        rows.append(range(start, index + 1))
    return rows
