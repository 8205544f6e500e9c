"""Opens listening sockets, with helpful errors, and empties their queues before they close. Works only on Linux.

An address of TCP or UDP gets one SO_REUSEPORT socket per worker slot, because a shared queue would leave some
workers without connections. But with this option, another program of the same user could open the same port and take
connections. To detect this, the first socket binds and listens before it gets the option. So a port that is in use
always causes an error.
"""

import array
import contextlib
import errno
import os
import socket
import stat
import struct

from balancer.config.model import Bind
from balancer.errors import BalancerError
from balancer.transport.sockets.datagrams import WILDCARDS, new_socket, prepare_listening

# Linux's default for somaxconn. With a smaller value, connections are lost when many clients connect at once. Pass this
# value in every call of `listen`.
BACKLOG = 4096
_NO_SOCKET = "this file is not a socket; remove it or choose another path"

_SO_ATTACH_FILTER, _SO_DETACH_FILTER = 26, 27  # from asm-generic/socket.h; the socket module has no names for them
# The offset of tcpi_unacked in struct tcp_info. For a listening socket, this is the length of its accept queue.
_TCP_INFO_UNACKED = 24
_TCP_LISTEN = 10
_IP_FREEBIND = 15  # from linux/in.h; it also applies to IPv6

# A BPF program for the TCP header, whose byte 13 has the flags. It drops packets with SYN and without ACK, and keeps
# all others.
_DROP_SYN = (
    (0x30, 0, 0, 13),  # load byte 13
    (0x45, 0, 2, 0x02),  # if SYN is not set, keep
    (0x45, 1, 0, 0x10),  # if ACK is set, keep
    (0x06, 0, 0, 0),  # drop
    (0x06, 0, 0, 0xFFFF_FFFF),  # keep
)


class BindError(BalancerError):
    """An address cannot be used for listening. The message has the address, the reason and a solution."""

    def __init__(self, bind: Bind, why: str, *, in_use: bool = False) -> None:
        super().__init__(f"cannot bind {bind.text}: {why}")
        self.bind = bind
        self.in_use = in_use


def bind_sockets(bind: Bind, slots: int, *, exclusive: bool = True, ahead: bool = False) -> list[socket.socket]:
    """Open the listening sockets of one address. A port gets one socket per worker slot. Workers share a Unix socket.

    With port 0, the system chooses a port for all sockets. They are non-blocking, and child processes do not inherit
    them. Raises BindError, and then leaves no socket open. Without `exclusive`, other sockets may have the port.
    `ahead` is as in `bind_to`. For a Unix socket, it creates a missing folder, such as one in /run after a reboot.
    """
    if bind.path:
        return [_bind_unix(bind, ahead=ahead)]
    sockets: list[socket.socket] = []
    try:
        first = _bind_port(bind, bind.port, exclusive=exclusive, ahead=ahead)
        sockets.append(first)
        if slots > 1:  # if there is only one slot, no other socket may share the port
            first.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        port = first.getsockname()[1]
        sockets.extend(_bind_port(bind, port, exclusive=False, ahead=ahead) for _ in range(slots - 1))
    except OSError as error:
        for sock in sockets:
            sock.close()
        raise BindError(bind, _why(bind, error), in_use=error.errno == errno.EADDRINUSE) from error
    return sockets


def bind_dual_stack(bind: Bind) -> socket.socket:
    """Open one socket on `[::]` that also accepts IPv4. Raises BindError."""
    try:
        sock = socket.create_server(("::", bind.port), family=socket.AF_INET6, backlog=BACKLOG, dualstack_ipv6=True)
    except OSError as error:
        raise BindError(bind, _why(bind, error), in_use=error.errno == errno.EADDRINUSE) from error
    sock.setblocking(False)
    return sock


def bind_to(sock: socket.socket, where: tuple[object, ...], *, ahead: bool) -> None:
    """With `ahead`, the machine need not have the address yet. The socket then works as soon as it has."""
    try:
        sock.bind(where)
    except OSError as error:
        if not ahead or error.errno != errno.EADDRNOTAVAIL:
            raise
        sock.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
        sock.bind(where)


def lacks_address(host: str) -> bool:
    code, _ = bind_problem(Bind(host=host, port=0))
    return code == errno.EADDRNOTAVAIL


def bound(bind: Bind, sock: socket.socket) -> Bind:
    """Return `bind` with the port that `sock` really has. The result differs from `bind` only if `bind` has port 0."""
    return bind if bind.path else Bind(host=bind.host, port=sock.getsockname()[1], udp=bind.udp)


def url(bind: Bind, *, tls: bool = False, tcp: bool = False) -> str:
    """Return the URL for clients, such as https://host:port or unix:/path, or with `tcp`, tls://host:port."""
    if bind.udp:
        return f"udp://{bind.text}"
    schemes = ("tcp", "tls") if tcp else ("http", "https")
    return bind.text if bind.path else f"{schemes[tls]}://{bind.text}"


def file_identity(path: str) -> tuple[int, int]:
    """Return device and inode. They identify the socket file even if another file gets its path."""
    found = os.lstat(path)
    return found.st_dev, found.st_ino


def remove_unix(path: str, identity: tuple[int, int]) -> None:
    """Remove the file of a Unix socket if it still has this `identity`, the result of `file_identity`."""
    with contextlib.suppress(OSError):
        if file_identity(path) == identity:
            os.unlink(path)


def refuse_new(sock: socket.socket) -> bool:
    """Keep new connections out of the queue of a listening TCP socket, so that it can be emptied and closed.

    Connections whose handshake has begun still arrive. A new SYN is dropped, and the client repeats it after a second.
    The filter affects all processes that share the socket.

    Return False if this is impossible, as for UDP or a Unix socket. The kernel may also allow such filters only to root
    (Linux since 2026). Connections that arrive between the last accept and the close are then reset.
    """
    if sock.family == socket.AF_UNIX or sock.type == socket.SOCK_DGRAM:
        return False
    code = array.array("B", b"".join(struct.pack("HBBI", *step) for step in _DROP_SYN))
    address, _ = code.buffer_info()
    program = struct.pack("HP", len(_DROP_SYN), address)
    try:
        sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, program)
    except PermissionError:
        return False
    return True


def allow_new(sock: socket.socket) -> None:
    """Undo `refuse_new`. A worker that has lost its supervisor may have called it on a socket that we now reuse."""
    with contextlib.suppress(FileNotFoundError, PermissionError):  # the socket has no filter, or may not have one
        sock.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)


def send_at_once(sock: socket.socket) -> None:
    """Set TCP_NODELAY on a listening socket. Its connections inherit the option, which saves each a system call."""
    if sock.family != socket.AF_UNIX:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def queued(sock: socket.socket) -> int:
    """Return the number of connections in the queue of a TCP socket, or 0 for a Unix socket, where it is unknown."""
    if sock.family == socket.AF_UNIX:
        return 0
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO_UNACKED + 4)
    if info[0] != _TCP_LISTEN:
        return 0
    (waiting,) = struct.unpack_from("I", info, _TCP_INFO_UNACKED)
    return int(waiting)


def accept_all(sock: socket.socket) -> list[socket.socket]:
    """Accept the connections in the queue of a non-blocking socket, as long as there are free descriptors."""
    accepted = []
    with contextlib.suppress(OSError):
        while True:
            connection, _ = sock.accept()
            connection.setblocking(False)
            accepted.append(connection)
    return accepted


def bind_problem(bind: Bind) -> tuple[int, str]:
    """Return the error number and the reason if this process cannot bind an address, and otherwise (0, "").

    An address in use does not count as a problem, because a running balancer may use it.
    """
    if bind.path:
        if not os.path.isdir(os.path.dirname(bind.path) or "."):
            return errno.ENOENT, _why(bind, OSError(errno.ENOENT, ""))
        return (errno.ENOTSOCK, _NO_SOCKET) if _is_no_socket(bind.path) else (0, "")
    try:
        _bound_port(bind, bind.port, exclusive=True).close()
    except OSError as error:
        return (0, "") if error.errno == errno.EADDRINUSE else (error.errno or 0, _why(bind, error))
    return 0, ""


def _bind_port(bind: Bind, port: int, *, exclusive: bool, ahead: bool = False) -> socket.socket:
    sock = _bound_port(bind, port, exclusive=exclusive, ahead=ahead)
    try:
        if not bind.udp:
            sock.listen(BACKLOG)
    except OSError:
        sock.close()
        raise
    return sock


def _bound_port(bind: Bind, port: int, *, exclusive: bool, ahead: bool = False) -> socket.socket:
    family = socket.AF_INET6 if ":" in bind.host else socket.AF_INET
    sock = new_socket(bind.host) if bind.udp else socket.socket(family, socket.SOCK_STREAM)
    try:
        if bind.udp:  # SO_REUSEADDR would let any other program take its datagrams
            prepare_listening(sock, is_wildcard=bind.host in WILDCARDS)
        else:
            sock.setblocking(False)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            send_at_once(sock)
        if not exclusive:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        host, _, zone = bind.host.partition("%")
        where = (host, port, 0, socket.if_nametoindex(zone)) if zone else (host, port)
        bind_to(sock, where, ahead=ahead or bind.floats)
    except OSError:
        sock.close()
        raise
    return sock


def _bind_unix(bind: Bind, *, ahead: bool) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        if ahead:
            with contextlib.suppress(FileExistsError):  # only one level, because more are likely a typing error
                os.mkdir(os.path.dirname(bind.path) or ".", 0o755)
        _clear_stale(bind)
        # The umask sets the mode when the file is created. It would be unsafe to call chmod later, because another
        # program may have replaced the file by a link.
        before = os.umask(0o777 & ~bind.mode)
        try:
            sock.bind(bind.path)
        finally:
            os.umask(before)
        sock.listen(BACKLOG)
    except OSError as error:
        sock.close()
        raise BindError(bind, _why(bind, error), in_use=error.errno == errno.EADDRINUSE) from error
    except BindError:
        sock.close()
        raise
    return sock


def _clear_stale(bind: Bind) -> None:
    """Remove the socket file that a process left behind when it ended.

    Raises BindError if anything else is at this path.
    """
    if not os.path.lexists(bind.path):
        return
    if _is_no_socket(bind.path):
        raise BindError(bind, _NO_SOCKET)
    if _answers(bind.path):
        raise BindError(bind, "another program listens at this path", in_use=True)
    os.unlink(bind.path)


def _is_no_socket(path: str) -> bool:
    return os.path.lexists(path) and not stat.S_ISSOCK(os.lstat(path).st_mode)


def _answers(path: str) -> bool:
    """Whether a program listens on the Unix socket at `path`, or may listen there."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            probe.connect(path)
        except ConnectionRefusedError, FileNotFoundError:
            return False
        except OSError as error:
            # Other programs use the socket. EAGAIN: its queue is full. EPROTOTYPE: it is a datagram socket. EACCES and
            # EPERM: it belongs to another user.
            return error.errno in (errno.EAGAIN, errno.EPROTOTYPE, errno.EACCES, errno.EPERM)
        return True


def _why(bind: Bind, error: OSError) -> str:
    number = error.errno
    if number == errno.EACCES and bind.path:
        return f"permission denied (may this user write to {os.path.dirname(bind.path) or '.'}?)"
    if number in (errno.EACCES, errno.EPERM):
        return "permission denied (needs root or CAP_NET_BIND_SERVICE)"
    if number == errno.EADDRINUSE:
        return f"address already in use (`ss -l{'u' if bind.udp else 't'}np 'sport = :{bind.port}'` shows by whom)"
    if number == errno.EADDRNOTAVAIL:
        return "this machine does not have this address (0.0.0.0 or [::] mean all addresses of this machine)"
    if number == errno.EAFNOSUPPORT:
        return "this machine has no IPv6" if ":" in bind.host else "this machine has no IPv4"
    if number == errno.ENOENT and bind.path:
        return f"there is no folder {os.path.dirname(bind.path)}"
    return error.strerror or str(error)
