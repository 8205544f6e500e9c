"""Starts the cluster member before the rest of the daemon is loaded.

Loading the daemon takes longer than starting a member. After a restart of all members, programs such as Patroni wait
for the first write. So a daemon saves the start parameters of its member (the "orders") in the data directory. The next
daemon uses these orders at once, if the configuration file and the code have not changed.

Invariant: the saved orders depend only on the configuration file, which was checked when they were made. Orders are not
saved if they also depend on other files, on the environment or network, or on a change of the user.
"""

import hashlib
import os
import re
import select
import signal
import socket
import subprocess
import time
from contextlib import suppress
from typing import Final

import msgspec

from balancer import python_process
from balancer.clock import monotonic
from balancer.config.model import Config, EmbeddedCluster
from balancer.disk.atomic_file import replacing
from balancer.fleet.member.messages import MemberStart
from balancer.transport.sockets.listening import BindError, bind_dual_stack, bind_sockets
from balancer.version import COMMIT

FILE: Final = "early-start.json"
READY_WITHIN: Final = 10.0
"""The longest wait for the member to serve, in seconds. A daemon waits only if it has no listeners to serve."""
ELECTED_WITHIN: Final = 0.7
"""With the default timing, the first election ends within this many seconds after the member is ready."""
FREE_WITHIN: Final = 1.0
"""If a supervisor is killed, its member ends within this many seconds."""
_BIND_AGAIN: Final = 0.02  # seconds between two attempts to bind an address

_HELD_BACK: Final = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1}
_FILE_MAX: Final = 1024 * 1024  # the maximum size of the configuration file, and of the saved orders, in bytes
_DATA_DIR: Final = re.compile(rb"""\bdata_dir["']?\s*:\s*["']?([^"'\s,}]+)""")
"""Finds the data directory in the configuration file without a YAML parser, which would take long to load.

A wrong match does no harm, because the wrong folder has no saved orders for this configuration file.
"""


class SavedOrders(msgspec.Struct, frozen=True):
    """The orders for the member, without descriptors. `source` identifies the configuration file and the code.

    `alone` is True if the configuration has no listeners, so that the daemon has no other task than its member.
    """

    source: str
    alone: bool
    orders: MemberStart


class EarlyMember(msgspec.Struct, frozen=True):
    """A member that was started early, the supervisor's end of the channel to it, and its listening sockets."""

    orders: MemberStart
    process: subprocess.Popen[bytes]
    channel: socket.socket
    sockets: dict[str, socket.socket]

    def fits(self, orders: MemberStart) -> bool:
        """Whether the member was started with these orders. The file descriptors in them are ignored."""
        return self.orders.without_descriptors() == orders

    def close(self) -> None:
        """End the member. Call this if the daemon cannot use it."""
        self.channel.close()
        self.process.kill()
        self.process.wait()
        for sock in self.sockets.values():
            sock.close()


def spawn(orders: MemberStart) -> subprocess.Popen[bytes]:
    before = signal.pthread_sigmask(signal.SIG_BLOCK, _HELD_BACK)
    try:
        return subprocess.Popen(
            python_process.command("balancer.daemon.member", msgspec.json.encode(orders).decode()),
            env=python_process.environ(),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            pass_fds=[each for each in (orders.channel, orders.peer, orders.client, orders.zookeeper) if each >= 0],
        )
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def identify(config_path: str, text: bytes) -> str:
    """Return a digest of the configuration's `text`, its folder (for relative paths) and the code.

    Returns "" if the text is too large for an early start, or contains environment variables.
    """
    return "" if len(text) > _FILE_MAX or b"${" in text else _source(config_path, text)


def save(config: Config, source: str, orders: MemberStart) -> None:
    """Save the orders for the next start. `source` identifies the file from which `config` was made.

    Call this only when the member serves, because the data directory must be empty before the member's first start.
    """
    path = os.path.join(orders.cluster.data_dir, FILE)
    with suppress(OSError):  # if this fails, the next start only takes longer
        if (
            not source
            or orders.cluster.automatic
            or orders.cluster.token_file
            or config.include
            or config.user not in (None, "root")
            or config.group
        ):
            os.unlink(path)
            return
        saved = msgspec.json.encode(SavedOrders(source, not config.listeners, orders.without_descriptors()))
        with replacing(path, durable=False, temporary=f"{path}.new") as file:
            file.write(saved)


def start(config_path: str) -> EarlyMember | None:
    """Start the member with the saved orders. Returns None if no orders are saved for this file, or if the start fails.

    If the daemon has no other task, this function waits until the member serves. Otherwise, loading the daemon would
    slow the member down.
    """
    saved = _saved(config_path)
    if saved is None:
        return None
    sockets: dict[str, socket.socket] = {}
    ours, theirs = socket.socketpair()
    try:
        for what in saved.orders.cluster.addresses:
            sockets[what] = _bound(saved.orders.cluster, what)
        descriptors = {what: sock.fileno() for what, sock in sockets.items()}
        orders = msgspec.structs.replace(saved.orders, channel=theirs.fileno(), **descriptors)
        member = EarlyMember(orders, spawn(orders), ours, sockets)
    # The normal start of the member follows later. It reports the reason, such as an address that is in use.
    except BindError, OSError:
        for sock in (ours, *sockets.values()):
            sock.close()
        return None
    finally:
        theirs.close()
    # The first message says that the member is ready. If the member ends, `select` returns as well.
    if saved.alone and select.select([ours], [], [], READY_WITHIN)[0]:
        select.select([], [], [], ELECTED_WITHIN)
    return member


def listen(cluster: EmbeddedCluster, what: str) -> socket.socket:
    """Open the socket for one of the member's `addresses`. A host name may have both families. Raises BindError."""
    address = cluster.addresses[what]
    if what == "peer" and address.host == "::" and not cluster.members[cluster.name].startswith("["):
        return bind_dual_stack(address)
    return bind_sockets(address, 1)[0]


def _bound(cluster: EmbeddedCluster, what: str) -> socket.socket:
    """Bind an address. After a crash, the old member may still use it for a moment."""
    until = monotonic() + FREE_WITHIN
    while True:
        try:
            return listen(cluster, what)
        except BindError as error:
            if not error.in_use or monotonic() > until:
                raise
            time.sleep(_BIND_AGAIN)


def _saved(config_path: str) -> SavedOrders | None:
    text = _content(config_path)
    found = None if text is None else _DATA_DIR.search(text)
    if text is None or found is None:
        return None
    folder = os.path.join(os.path.dirname(os.path.abspath(config_path)), os.fsdecode(found[1]))
    try:
        with open(os.path.join(folder, FILE), "rb") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():
                return None
            saved = msgspec.json.decode(file.read(_FILE_MAX), type=SavedOrders)
    except OSError, msgspec.DecodeError:
        return None
    return saved if saved.source == _source(config_path, text) else None


def _content(path: str) -> bytes | None:
    try:
        with open(path, "rb") as file:
            text = file.read(_FILE_MAX + 1)
    except OSError, ValueError:
        return None
    return text if len(text) <= _FILE_MAX else None


def _source(config_path: str, text: bytes) -> str:
    return hashlib.sha256(b"\0".join((os.fsencode(os.path.abspath(config_path)), COMMIT.encode(), text))).hexdigest()
