"""`python -m tests.support.network.ring_trial OBSTACLE`: busy turns in a process that makes io_uring fail.

A seccomp filter cannot be removed, so each obstacle needs a process. It prints whether the ring was open before and
after the turns, and fails if a byte is lost.
"""

import asyncio
import ctypes
import errno
import os
import resource
import socket
import struct
import sys
import threading
from collections.abc import Callable
from functools import partial

from balancer.transport.sockets.layer import _layer

SETUP, ENTER = 425, 426  # the numbers of the system calls on x86-64 and arm64
KILL, TRAP, ERROR, ALLOW = 0x8000_0000, 0x3_0000, 0x5_0000, 0x7FFF_0000  # linux/seccomp.h
_LOAD, _IF_EQUAL, _RETURN = 0x20, 0x15, 0x06  # linux/bpf_common.h
_PR_SET_SECCOMP, _PR_SET_NO_NEW_PRIVS, _MODE_FILTER = 22, 38, 2
_NOBODY = 65534
_CONNECTIONS = 40  # more than one batch


def add_filter(call: int, action: int) -> None:
    steps = [(_LOAD, 0, 0, 0), (_IF_EQUAL, 0, 1, call), (_RETURN, 0, 0, action), (_RETURN, 0, 0, ALLOW)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = ctypes.create_string_buffer(struct.pack("HP", len(steps), ctypes.addressof(code)))
    for words in ((_PR_SET_NO_NEW_PRIVS, 1, 0), (_PR_SET_SECCOMP, _MODE_FILTER, ctypes.addressof(program))):
        assert ctypes.CDLL(None).prctl(*map(ctypes.c_ulong, (*words, 0, 0))) == 0


def drop_root() -> None:
    if os.geteuid() == 0:
        os.setuid(_NOBODY)


def forbid_locked_memory() -> None:
    resource.setrlimit(resource.RLIMIT_MEMLOCK, (0, 0))
    drop_root()


def echo_in_child() -> None:
    if (child := os.fork()) == 0:
        had_ring = _layer.has_ring()
        echo()
        os._exit(had_ring)
    assert os.waitpid(child, 0)[1] == 0


def echo_in_thread() -> None:
    thread = threading.Thread(target=echo)
    thread.start()
    thread.join()


BEFORE: dict[str, Callable[[], None]] = {
    "harmless filter": partial(add_filter, 0xFFFF, KILL),
    "setup is refused": partial(add_filter, SETUP, ERROR | errno.EPERM),
    "setup kills": partial(add_filter, SETUP, KILL),
    "enter kills": partial(add_filter, ENTER, KILL),
    "enter traps": partial(add_filter, ENTER, TRAP),
    "no locked memory": forbid_locked_memory,
}
AFTERWARDS: dict[str, Callable[[], None]] = {
    "enter is interrupted": partial(add_filter, ENTER, ERROR | errno.EINTR),
    "enter takes nothing": partial(add_filter, ENTER, ERROR),
    "other user": drop_root,
    "other thread": echo_in_thread,
    "fork": echo_in_child,
}


class Echo(asyncio.Protocol):
    def __init__(self, transport: _layer.Transport) -> None:
        self.transport = transport
        transport.start(self)

    def data_received(self, data: bytes) -> None:
        self.transport.write(data)


def echo() -> None:
    poller = _layer.Poller(lambda _: None, print)
    pairs = [socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) for _ in range(_CONNECTIONS)]
    for ours, _ in pairs:
        Echo(poller.adopt(ours.detach(), socket.AF_UNIX))
    for turn in range(3):
        messages = [(theirs, b"%d in turn %d" % (theirs.fileno(), turn)) for _, theirs in pairs]
        for theirs, message in messages:
            theirs.send(message)
        poller.turn()
        for theirs, message in messages:
            assert theirs.recv(100) == message


def main(obstacle: str) -> None:
    if obstacle in BEFORE:
        BEFORE[obstacle]()
    _layer.use_ring(True)
    print(_layer.has_ring(), flush=True)
    if obstacle in AFTERWARDS:
        AFTERWARDS[obstacle]()
    echo()
    print(_layer.has_ring())


if __name__ == "__main__":
    main(sys.argv[1])
