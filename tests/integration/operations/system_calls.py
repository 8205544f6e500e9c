"""Makes the unusual system calls of the daemon, and writes the result of each as JSON into the file of its argument."""

import ctypes
import errno
import json
import mmap
import os
import resource
import socket
import struct
import subprocess
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from balancer.python_process import URGENT
from balancer.transport.sockets import linux

_OPENAT2, _CACHESTAT = 437, 451  # on all architectures
_AT_FDCWD = -100
_NETLINK_SOCK_DIAG = 4
_IP_FREEBIND = 15
_SO_ATTACH_REUSEPORT_CBPF = 51
_NOBODY = 65534
_READ = ("/proc/sys/kernel/random/boot_id", "/proc/self/mountinfo", "/proc/self/cgroup", "/proc/self/net/tcp")
_WRITTEN = ("/proc/self/mem", "/proc/thread-self/comm", os.devnull)


def call_libc(name: str, *arguments: int | bytes) -> None:
    values = [ctypes.c_long(each) if isinstance(each, int) else each for each in arguments]
    if ctypes.CDLL(None, use_errno=True)[name](*values) < 0:
        raise OSError(ctypes.get_errno(), "")


def count_cached_pages() -> None:
    counts = ctypes.create_string_buffer(40)
    call_libc("syscall", _CACHESTAT, os.open(__file__, os.O_RDONLY), bytes(16), ctypes.addressof(counts), 0)


def steer_datagrams() -> None:
    program = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))  # return 0
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        sock.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
        sock.bind(("127.0.0.1", 0))
        sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_REUSEPORT_CBPF, struct.pack("HP", 1, ctypes.addressof(program)))


def share_memory() -> None:
    descriptor = linux.memfd_create("test")
    os.ftruncate(descriptor, mmap.PAGESIZE)
    mmap.mmap(descriptor, mmap.PAGESIZE).close()
    linux.punch_hole(descriptor, 0, mmap.PAGESIZE)


def buffer_for_another_user() -> None:
    with tempfile.TemporaryFile(dir="/var/tmp") as file:
        os.fchown(file.fileno(), _NOBODY, _NOBODY)


def change_user_and_return() -> None:
    os.setgroups([])
    linux.set_thread_euid(_NOBODY)
    linux.set_thread_euid(0)


CALLS: dict[str, Callable[[], object]] = {
    "openat2": lambda: call_libc("syscall", _OPENAT2, _AT_FDCWD, b"/", bytes(24), 24),
    "cachestat": count_cached_pages,
    "preadv2": lambda: call_libc("preadv2", os.open(__file__, os.O_RDONLY), 0, 0, 0, 0),
    "memfd": share_memory,
    "O_TMPFILE and chown": buffer_for_another_user,
    "pidfd": lambda: linux.exit_descriptor(os.getpid()),
    "prctl": lambda: [linux.prctl(option, 1) for option in (linux.PR_SET_DUMPABLE, linux.PR_SET_CHILD_SUBREAPER)],
    "threads": lambda: ThreadPoolExecutor().submit(os.getpid).result(),
    "processes": lambda: subprocess.run(["true"], check=True),
    "priority": lambda: os.setpriority(os.PRIO_PROCESS, 0, URGENT),
    "batch scheduling": lambda: os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0)),
    "descriptor limit": lambda: resource.setrlimit(resource.RLIMIT_NOFILE, resource.getrlimit(resource.RLIMIT_NOFILE)),
    "netlink": lambda: socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG).close(),
    "steering": steer_datagrams,
    "reading /proc": lambda: [Path(path).read_bytes() for path in _READ],
    "writing /proc": lambda: [os.open(path, os.O_RDWR) for path in _WRITTEN],
    "setresuid": change_user_and_return,
    "capset": linux.drop_capabilities,  # last, because other calls need the capabilities
}


def result_of(call: Callable[[], object]) -> str:
    try:
        call()
    except OSError as error:
        return errno.errorcode[error.errno or 0]
    return "ok"


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(json.dumps({name: result_of(call) for name, call in CALLS.items()}))
