"""System calls and constants of Linux that some builds of Python lack.

Python has such a name only if the C headers of its build machine had it. The builds of conda-forge, and older ones of
uv, use the headers of an old glibc. So other modules take these names from here, and never from `os`, `fcntl` or
`socket`.
"""

import errno
import functools
import os
import sys
import threading
from contextlib import suppress
from typing import Any, Final

# From linux/fcntl.h, linux/memfd.h, linux/falloc.h, linux/prctl.h, linux/capability.h, linux/tcp.h and asm/socket.h.
# They are the same on all usual architectures.
F_ADD_SEALS: Final = 1033
F_SEAL_SEAL: Final = 1
F_SEAL_SHRINK: Final = 2
F_SEAL_GROW: Final = 4
PR_SET_DUMPABLE: Final = 4
PR_SET_KEEPCAPS: Final = 8
PR_SET_CHILD_SUBREAPER: Final = 36
PR_SET_NO_NEW_PRIVS: Final = 38
CAP_NET_ADMIN: Final = 12
SO_PEERNAME: Final = 28
TCP_NOTSENT_LOWAT: Final = 25
_LINUX_CAPABILITY_VERSION_3: Final = 0x20080522
_MFD_CLOEXEC: Final = 1
_MFD_ALLOW_SEALING: Final = 2
_FALLOC_FL_KEEP_SIZE: Final = 1
_FALLOC_FL_PUNCH_HOLE: Final = 2
# From asm/unistd.h, for programs with 64 bits.
_SYS_SETRESUID: Final = {"x86_64": 117, "aarch64": 147}
_SYS_SETRESGID: Final = {"x86_64": 119, "aarch64": 149}
_SYS_SETGROUPS: Final = {"x86_64": 116, "aarch64": 159}


def memfd_create(name: str) -> int:
    """Create an empty file in memory, and return its descriptor. It can be sealed, and is closed on exec."""
    flags = _MFD_CLOEXEC | _MFD_ALLOW_SEALING
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, flags)
    return _call("memfd_create", name.encode(), flags)


def punch_hole(fd: int, offset: int, size: int) -> None:
    """Return the pages in a range of a file to the kernel. The range then reads as zeros."""
    from ctypes import c_int64, c_long, sizeof

    name = "fallocate" if sizeof(c_long) == sizeof(c_int64) else "fallocate64"
    _call(name, fd, _FALLOC_FL_PUNCH_HOLE | _FALLOC_FL_KEEP_SIZE, c_int64(offset), c_int64(size))


def exit_descriptor(pid: int) -> int:
    """Return a descriptor that becomes readable when the child process `pid` has ended. The child is not reaped."""
    if hasattr(os, "pidfd_open"):
        try:
            return os.pidfd_open(pid)
        except OSError as error:
            # Linux before 5.3 lacks the call, and the seccomp filters of older container engines refuse it.
            if error.errno not in (errno.ENOSYS, errno.EPERM):
                raise
    read_end, write_end = os.pipe()
    try:
        threading.Thread(target=_report_exit, args=(pid, write_end), name=f"exit of {pid}", daemon=True).start()
    except RuntimeError as error:
        os.close(read_end)
        os.close(write_end)
        raise OSError(errno.EAGAIN, str(error)) from error
    return read_end


def set_thread_euid(uid: int) -> None:
    """Set the effective user id of the calling thread. Except on x86-64 and ARM64, it changes for all threads.

    `os.seteuid` waits until each thread has changed its id, so a thread that waits for a hung disk would stop it.
    """
    from ctypes import c_long

    number = _SYS_SETRESUID.get(os.uname().machine)
    if number is None or sys.maxsize < 2**32:
        os.seteuid(uid)
    else:
        _call("syscall", *map(c_long, (number, -1, uid, -1)))


def set_thread_account(uid: int, gid: int, groups: list[int]) -> None:
    """Like `set_thread_euid`, for the real and effective ids and the groups. The saved user id must be 0, and stays."""
    from ctypes import c_long, c_uint32

    set_thread_euid(0)
    machine = os.uname().machine
    if machine not in _SYS_SETRESUID or sys.maxsize < 2**32:
        os.setgroups(groups)
        os.setresgid(gid, gid, -1)
        os.setresuid(uid, uid, -1)
        return
    _call("syscall", c_long(_SYS_SETGROUPS[machine]), c_long(len(groups)), (c_uint32 * len(groups))(*groups))
    _call("syscall", *map(c_long, (_SYS_SETRESGID[machine], gid, gid, -1)))
    _call("syscall", *map(c_long, (_SYS_SETRESUID[machine], uid, uid, -1)))


def prctl(option: int, value: int) -> None:
    """Set an option of this process. Raises OSError."""
    from ctypes import c_ulong

    _call("prctl", *map(c_ulong, (option, value, 0, 0, 0)))


def drop_capabilities(keep: int = 0) -> None:
    """Empty the effective, permitted and inheritable capabilities of this thread, and with them the ambient ones.

    `keep` has a bit for each of the first 32 capabilities that stays permitted and effective.
    """
    from ctypes import c_uint32

    header = (c_uint32 * 2)(_LINUX_CAPABILITY_VERSION_3, 0)
    sets = (c_uint32 * 6)(keep, keep)
    _call("capset", header, sets)


def _report_exit(pid: int, write_end: int) -> None:
    with suppress(ChildProcessError):  # the child was reaped already
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    os.close(write_end)


def _call(name: str, *arguments: object) -> int:
    """Call a function of the C library that returns -1 for an error. Raises OSError."""
    from ctypes import get_errno

    function = getattr(_libc(), name, None)
    if function is None:
        raise OSError(errno.ENOSYS, f"the C library lacks {name}; the balancer needs glibc 2.27 or newer")
    while (result := function(*arguments)) == -1:
        if (number := get_errno()) != errno.EINTR:
            raise OSError(number, os.strerror(number))
    return int(result)


@functools.cache
def _libc() -> Any:
    import ctypes  # imported here, because it takes 15 ms and 0.5 MB, and most processes do not need it

    return ctypes.CDLL(None, use_errno=True)
