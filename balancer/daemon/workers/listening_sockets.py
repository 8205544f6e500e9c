"""The listening sockets of a configuration. The supervisor opens them, and keeps them open when workers end.

Invariant: the supervisor closes a socket only when workers are about to empty its queue. The reason: when the last
process closes a socket, the kernel resets all connections that still wait in its queue. A socket that stays in use is
never closed, even if it moves to another listener.

A UDP address never gets further sockets, because the kernel would then send most clients to a worker that does not have
their session. Each UDP socket has a pipe, on which its reader passes the sessions on (`balancer.proxy.udp.handover`).

The UDP sockets for HTTP/3 follow the TCP addresses of their listeners, but have rules of their own (`http3_sockets`).
"""

import os
import socket
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext, suppress

import msgspec

from balancer.clock import monotonic
from balancer.config.model import Bind, Config
from balancer.daemon.privileges.privileges import as_starter, existing_folder, is_out_of_reach
from balancer.daemon.workers.http3_sockets import Http3Sockets
from balancer.transport.ipc.message_channel import pair
from balancer.transport.quic import libraries
from balancer.transport.sockets.listening import (
    BindError,
    bind_sockets,
    bind_to,
    bound,
    file_identity,
    remove_unix,
    url,
)
from balancer.transport.sockets.socket_group import index_of

_RETRY = 0.05


class ListeningSocket(msgspec.Struct, frozen=True):
    """A listening socket of one worker slot. Messages to workers refer to it by its `key`.

    For a Unix path, there is only one socket, which all slots share.
    """

    key: int
    slot: int
    listener: str
    bind: Bind  # if the configuration has port 0, this has the port that the system has chosen
    sock: socket.socket

    @property
    def shared(self) -> bool:
        """Whether all workers accept from this socket."""
        return bool(self.bind.path)


class InheritedAddress(msgspec.Struct):
    """One address that an earlier daemon or systemd has opened. `listener` is "" if its name is unknown."""

    bind: Bind
    sockets: list[socket.socket]
    listener: str = ""
    tls: bool = False
    file: tuple[int, int] | None = None  # device and inode of a Unix socket's file
    pipes: list[socket.socket] = []  # for UDP: one for each socket, unless systemd has passed them
    secret: bytes = b""  # for HTTP/3, like `reserved`: see `Group`
    reserved: tuple[int, ...] = ()

    @property
    def is_http3(self) -> bool:
        return self.bind.udp and index_of(self.sockets[0]) >= 0


class _Address(msgspec.Struct):
    """One address of one listener, with its sockets by worker slot."""

    listener: str
    tls: bool
    written: Bind
    sockets: dict[int, ListeningSocket] = msgspec.field(default_factory=dict)

    @property
    def first(self) -> ListeningSocket:
        return next(iter(self.sockets.values()))

    @property
    def place(self) -> tuple[str, int, str, bool]:
        """Where the sockets are bound. Several addresses can have the same place."""
        return _place(self.first.bind)


class _Wanted(msgspec.Struct, frozen=True):
    """One address that a configuration wants for a listener. At most one of these is set:

    - `same`: this open address stays as it is.
    - `moved`: this open address moves to another listener, or TLS is switched on or off for it.

    If neither is set, the address must be opened.
    """

    listener: str
    tls: bool
    bind: Bind
    same: _Address | None
    moved: _Address | None
    by_root: bool = False  # root may create the file of this Unix socket


class SocketPlan(msgspec.Struct, frozen=True):
    """The wanted `addresses` of a configuration, and the open addresses that must be closed."""

    addresses: tuple[_Wanted, ...]
    closing: tuple[_Address, ...]
    streams: frozenset[str] = frozenset()  # the listeners that do not speak HTTP
    http3: frozenset[str] = frozenset()  # the listeners that offer HTTP/3
    ahead: bool = False  # as in `bind_sockets`


class Rebinding(msgspec.Struct):
    """Sockets for another configuration, opened while the present sockets stay in use.

    `ListeningSockets.apply` starts to use the new sockets, and `undo` closes them.

    - `added`: the sockets on which workers must begin to listen.
    - `removed`: the sockets on which workers must stop listening. If a socket moves to another listener, it is in
      `added` and in `removed`.
    - `closing`: the sockets in `removed` that no listener needs any more.
    """

    added: list[ListeningSocket] = msgspec.field(default_factory=list)
    removed: list[ListeningSocket] = msgspec.field(default_factory=list)
    closing: list[ListeningSocket] = msgspec.field(default_factory=list)
    _addresses: list[_Address] = msgspec.field(default_factory=list)
    _opened: list[socket.socket] = msgspec.field(default_factory=list)
    _files: dict[str, tuple[int, int]] = msgspec.field(default_factory=dict)
    _streams: frozenset[str] = frozenset()


class ListeningSockets:
    """All listening sockets by worker slot. After a BindError, `open` and `rebind` leave no new sockets open."""

    def __init__(self) -> None:
        self.on_change: Callable[[], None] = lambda: None
        self._addresses: list[_Address] = []
        self._streams: frozenset[str] = frozenset()
        self._files: dict[str, tuple[int, int]] = {}
        self._next_key = 1
        self.http3 = Http3Sockets()  # `close` leaves them open, because connections need them to their end
        self._pipes: dict[socket.socket, socket.socket] = {}  # by UDP socket: the pipe from its latest reader
        self._inherited_files: dict[str, tuple[int, int]] = {}
        # The inherited sockets that the configuration does not need; `own` closes them.
        self._not_wanted: Rebinding | None = None

    @classmethod
    def open(
        cls, config: Config, *, patience: float = 0.0, inherited: Sequence[InheritedAddress] = (), ahead: bool = False
    ) -> ListeningSockets:
        """Listen on all addresses of `config`. An address in `inherited` keeps its inherited sockets.

        If an address is in use, this method tries again for `patience` seconds. This method blocks, so call it before
        the event loop runs.

        Another process also uses the inherited sockets until `own` is called. Until then, the files of inherited Unix
        sockets stay, and inherited sockets that the configuration does not need stay open.
        """
        bindings = cls()
        bindings._inherit(inherited)
        plan = msgspec.structs.replace(bindings.plan(config), ahead=ahead)
        until = monotonic() + patience
        while True:
            try:
                change = bindings._not_wanted = bindings.rebind(plan, range(config.workers))
                bindings.apply(change)
            except BindError as error:
                if not error.in_use or monotonic() >= until:
                    raise
            else:
                return bindings
            time.sleep(_RETRY)

    def _inherit(self, addresses: Iterable[InheritedAddress]) -> None:
        change = Rebinding()
        for one in addresses:
            if one.is_http3:
                self.http3.inherit(one.bind, one.sockets, one.secret, one.reserved)
                continue
            address = _Address(one.listener, one.tls, one.bind)
            for slot, sock in enumerate(one.sockets):
                self._add(change, address, slot, sock)
            self._addresses.append(address)
            self._pipes.update(zip(one.sockets, one.pipes, strict=False))
            if one.file is not None:
                self._inherited_files[one.bind.path] = one.file

    def own(self) -> None:
        """Call this when no other process uses the inherited sockets any more.

        It closes the unneeded inherited sockets.
        """
        self.http3.own()
        self._files |= self._inherited_files
        self._inherited_files = {}
        if self._not_wanted is not None:
            self.close_removed(self._not_wanted)
            self._not_wanted = None

    def let_go(self) -> None:
        """Close this process's copies of the sockets.

        Unix socket files stay, because another process still uses them.
        """
        self._files.clear()
        self.close()

    def heritage(self) -> Iterator[InheritedAddress]:
        """Yield every address with its sockets, so that another process can inherit the sockets."""
        for each in self._addresses:
            sockets = dict.fromkeys(one.sock for one in each.sockets.values())
            pipes = [self._pipe_of(sock) for sock in sockets] if each.written.udp else []
            file = self._files.get(each.written.path) or self._inherited_files.get(each.written.path)
            yield InheritedAddress(each.written, list(sockets), each.listener, each.tls, file, pipes)
        for group in self.http3.groups.values():
            yield InheritedAddress(group.bind, group.sockets, secret=group.secret, reserved=self.http3.in_use(group))

    def pipes_for_reader(self, sock: socket.socket) -> tuple[socket.socket, socket.socket]:
        """Return the pipes for the next reader of a UDP socket: from its predecessor, and to its successor. The caller
        must close both.
        """
        incoming = self._pipe_of(sock)
        self._pipes[sock], outgoing = pair()
        return incoming, outgoing

    def _pipe_of(self, sock: socket.socket) -> socket.socket:
        if sock not in self._pipes:  # nobody has read this socket, so its pipe has ended
            self._pipes[sock], far = pair()
            far.close()
        return self._pipes[sock]

    def close_pipes(self) -> None:
        """Let the workers know that nobody will take their UDP sessions."""
        while self._pipes:
            self._pipes.popitem()[1].close()

    @property
    def slots(self) -> int:
        """The highest worker slot that has sockets, plus one."""
        return 1 + max((slot for each in self._addresses for slot in each.sockets), default=-1)

    @property
    def announced(self) -> Sequence[tuple[str, str]]:
        """The (listener, URL) of every address, in the order of the configuration file."""
        return [
            (each.listener, url(each.first.bind, tls=each.tls, tcp=each.listener in self._streams))
            for each in self._addresses
        ]

    def of_slot(self, slot: int) -> list[ListeningSocket]:
        """Return the sockets on which the worker of this slot listens."""
        return [each.sockets[slot] for each in self._addresses if slot in each.sockets]

    def own_of_slot(self, slot: int) -> list[ListeningSocket]:
        """Return the sockets on which only the worker of this slot listens.

        These sockets must never be without a worker that accepts from them.
        """
        return [each for each in self.of_slot(slot) if not each.shared]

    def all(self) -> Iterator[ListeningSocket]:
        """Yield every socket. A socket that all slots share is yielded once for each slot."""
        for each in self._addresses:
            yield from each.sockets.values()

    def close(self) -> None:
        """Close this process's copies of the sockets. Workers keep their copies.

        If no other process has a socket open, the kernel resets the connections in its queue.
        """
        for each in self.all():
            each.sock.close()
        self.close_pipes()
        self._addresses.clear()

    def remove_files(self) -> None:
        for path, identity in self._files.items():
            _remove(path, identity)
        self._files.clear()

    # ---- changes of the configuration

    def plan(self, config: Config) -> SocketPlan:
        """Decide which addresses stay, move, open and close for `config`. This opens nothing and changes nothing.

        Clients can connect during the whole change. This is true even if an address moves to another listener, or if a
        new address overlaps an open one (127.0.0.1:80 and 0.0.0.0:80).
        """
        left = list(self._addresses)
        wanted = [(one.name, one.tls is not None, bind) for one in config.listeners for bind in one.bind]
        found: list[_Address | None] = []
        for listener, tls, bind in wanted:
            same = next((each for each in left if _is_the_same(each, listener, tls, bind)), None)
            if same is not None:
                left.remove(same)
            found.append(same)
        addresses = []
        for (listener, tls, bind), same in zip(wanted, found, strict=True):
            moved = None
            if same is None and (bind.path or bind.port):
                moved = next((each for each in left if each.place == _place(bind)), None)
                if moved is not None:
                    left.remove(moved)
            addresses.append(_Wanted(listener, tls, bind, same, moved, bind.path in config.root_paths.to_create))
        streams = frozenset(one.name for one in config.listeners if one.tcp is not None)
        http3 = frozenset(one.name for one in config.listeners if one.http3 is not None and not libraries.missing())
        return SocketPlan(tuple(addresses), tuple(left), streams, http3)

    def rebind(self, plan: SocketPlan, slots: Iterable[int], tries: int = 3) -> Rebinding:
        """Open the missing sockets of `plan` for the worker slots `slots`. Sockets in use do not change.

        An address that stays keeps all its sockets, even the sockets of slots that have no worker any more. The workers
        of other slots accept from these sockets.
        """
        slots = list(slots)
        change = Rebinding(_streams=plan.streams)
        try:
            for wanted in plan.addresses:
                if wanted.same is not None:
                    address = wanted.same
                    if address.written != wanted.bind:
                        address = _Address(wanted.listener, wanted.tls, wanted.bind, address.sockets)
                elif wanted.moved is not None:
                    address = self._moved(change, wanted.moved, wanted)
                else:
                    address = self._bound(change, wanted, slots, ahead=plan.ahead)
                change._addresses.append(self._with_slots(change, address, slots))
            offering = [each.first for each in change._addresses if each.listener in plan.http3]
            self.http3.prepare([(each.listener, _for_udp(each.bind)) for each in offering if not each.shared], slots)
        except BindError as error:
            self.undo(change)
            if (
                error.in_use
                and tries > 1
                and any(each.bind.port == 0 for each in plan.addresses if each.listener in plan.http3)
            ):
                return self.rebind(plan, slots, tries - 1)  # the system chose a port that is free only for TCP
            raise
        change.closing += [each for address in plan.closing for each in address.sockets.values()]
        change.removed += change.closing
        return change

    def apply(self, change: Rebinding) -> None:
        """Start to use the sockets of `change`. Unneeded sockets stay open until `close_removed` is called."""
        self._addresses = change._addresses
        self._streams = change._streams
        self.http3.apply()
        self._files |= change._files
        for address in self._addresses:
            bind = address.written
            if bind.path and bind.mode != address.first.bind.mode:
                # A failure is harmless. Either the file is gone, or only root may enter its folder, so that the mode of
                # the file does not matter.
                with suppress(OSError):
                    os.chmod(bind.path, bind.mode)
        self.on_change()

    def close_removed(self, change: Rebinding) -> None:
        """Close the supervisor's copies of unused sockets. Workers then empty the queues and close their copies."""
        for each in change.closing:
            each.sock.close()
            if each.sock in self._pipes:
                self._pipes.pop(each.sock).close()
            identity = self._files.pop(each.bind.path, None)
            if identity is not None:
                _remove(each.bind.path, identity)

    def undo(self, change: Rebinding) -> None:
        """Close the sockets that were opened for `change`, because the change is abandoned."""
        self.http3.undo()
        for sock in change._opened:
            sock.close()
        for path, identity in change._files.items():
            _remove(path, identity)

    def _moved(self, change: Rebinding, old: _Address, wanted: _Wanted) -> _Address:
        """Move an open address to another listener, or switch TLS on or off.

        The sockets stay open, but the workers get new keys for them.
        """
        change.removed += old.sockets.values()
        address = _Address(wanted.listener, wanted.tls, wanted.bind)
        for slot, each in old.sockets.items():
            self._add(change, address, slot, each.sock)
        return address

    def _bound(self, change: Rebinding, wanted: _Wanted, slots: Sequence[int], *, ahead: bool) -> _Address:
        """Bind a new address, with one socket for each slot."""
        bind = wanted.bind
        try:
            sockets = _open(bind, len(slots), ahead=ahead, by_root=wanted.by_root)
        except BindError as error:
            ours = [each for each in self.all() if each.bind.port == bind.port != 0 and each.bind.udp == bind.udp]
            if not error.in_use or not ours:
                raise
            sockets = _beside_ours(bind, ours, len(slots))
        change._opened += sockets
        if bind.path:
            with as_starter() if wanted.by_root else nullcontext():
                change._files[bind.path] = file_identity(bind.path)
        address = _Address(wanted.listener, wanted.tls, bind)
        for slot, sock in zip(slots, sockets, strict=False):
            self._add(change, address, slot, sock)
        return address

    def _with_slots(self, change: Rebinding, address: _Address, slots: Sequence[int]) -> _Address:
        """Return `address`. If some of the `slots` have no socket yet, return a copy with sockets for them."""
        missing = [slot for slot in slots if slot not in address.sockets]
        if not missing or address.written.udp:
            return address
        address = _Address(address.listener, address.tls, address.written, dict(address.sockets))
        for slot in missing:
            sock = address.first.sock
            if not address.first.shared:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
                sock = _another(sock.family, sock.getsockname(), address.written, ahead=True)
                change._opened.append(sock)
            self._add(change, address, slot, sock)
        return address

    def _add(self, change: Rebinding, address: _Address, slot: int, sock: socket.socket) -> None:
        each = ListeningSocket(self._next_key, slot, address.listener, bound(address.written, sock), sock)
        self._next_key += 1
        address.sockets[slot] = each
        change.added.append(each)


def _is_the_same(address: _Address, listener: str, tls: bool, bind: Bind) -> bool:
    """Whether the open `address` is also an address of this listener in the new configuration.

    Only the mode of a Unix socket's file may differ.
    """
    return (address.listener, address.tls, _place(address.written)) == (listener, tls, _place(bind))


def _for_udp(bind: Bind) -> Bind:
    return Bind(host=bind.host, port=bind.port, udp=True)


def _place(bind: Bind) -> tuple[str, int, str, bool]:
    return bind.host, bind.port, bind.path, bind.udp


def _open(bind: Bind, slots: int, *, ahead: bool, by_root: bool) -> list[socket.socket]:
    """Open sockets with `bind_sockets`. If necessary, act as the user that started the daemon (the starter).

    Ports are always bound as the starter. There are two reasons: only root may bind low ports, and the kernel
    lets sockets share a port only if the same user has bound them.

    A Unix socket is bound as the starter only with `by_root`, and if the daemon's user may not create the socket file.
    The daemon's user then becomes the owner of the new file. This requires a path that the daemon's user cannot change.
    Otherwise, that user could put another file there before the owner is changed.
    """
    if not bind.path:
        with as_starter():
            return bind_sockets(bind, slots, ahead=ahead)
    try:
        return bind_sockets(bind, slots, ahead=ahead)
    except BindError:
        if not by_root:
            raise
        with as_starter():
            if not is_out_of_reach(existing_folder(bind.path)):
                raise
            sockets = bind_sockets(bind, slots, ahead=ahead)
            os.chown(bind.path, os.getuid(), os.getgid(), follow_symlinks=False)
            return sockets


def _remove(path: str, identity: tuple[int, int]) -> None:
    """Remove the file of a Unix socket, even from a folder to which only root may write."""
    remove_unix(path, identity)
    with as_starter():
        if is_out_of_reach(os.path.dirname(path)):
            remove_unix(path, identity)


def _beside_ours(bind: Bind, ours: Iterable[ListeningSocket], slots: int) -> list[socket.socket]:
    """Bind a port that we already use with another IP address, for example 127.0.0.1:80 while 0.0.0.0:80 is open."""
    for each in ours:
        each.sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    if bind.udp:
        with as_starter():
            return bind_sockets(bind, slots, exclusive=False)
    family = socket.AF_INET6 if ":" in bind.host else socket.AF_INET
    return [_another(family, (bind.host, bind.port), bind)]


# Act as the user that started the daemon, for two reasons. That user may bind low ports. And a port can be shared only
# by the user that bound its first socket.
@as_starter()
def _another(family: int, where: tuple[object, ...], bind: Bind, *, ahead: bool = False) -> socket.socket:
    """Open another socket for an address whose first socket has SO_REUSEPORT.

    The new socket does not listen yet. Otherwise, the kernel would send connections to the socket before its worker has
    started. `listen` is called when a worker begins to accept from the new socket.
    """
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        bind_to(sock, where, ahead=ahead or bind.floats)
    except OSError as error:
        sock.close()
        raise BindError(bind, error.strerror or str(error)) from error
    return sock
