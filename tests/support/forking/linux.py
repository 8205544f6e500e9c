"""What a fork needs from Linux to pass for a program that its requester has started."""

import ctypes
import os
import signal
import threading
from collections.abc import Sequence

COMMAND_LINE_MAX = 4000  # bytes that a zygote reserves

_CLONE = {"x86_64": 56, "aarch64": 220}
_CLONE_PARENT, _CLONE_CHILD_CLEARTID, _CLONE_CHILD_SETTID = 0x8000, 0x200000, 0x1000000
_PR_GET_TID_ADDRESS = 40
_LIBC = ctypes.PyDLL(None, use_errno=True)  # its calls keep the GIL, as `os.fork` does


def _thread_id_address() -> int:
    """Where the C library keeps the id of this thread, or 0 if the kernel does not tell."""
    address = ctypes.c_ulong()
    _LIBC.prctl(_PR_GET_TID_ADDRESS, ctypes.byref(address), 0, 0, 0)
    return address.value


def can_fork_sibling() -> bool:
    address = _thread_id_address()
    if not address or os.uname().machine not in _CLONE:
        return False
    return ctypes.c_int.from_address(address).value == threading.get_native_id()


def fork_sibling() -> int:
    """Like `os.fork`, but our parent gets the child. Only for a process with one thread.

    After a double fork, the parent would have to adopt orphans, and would also get those of killed daemons.
    """
    flags = _CLONE_PARENT | _CLONE_CHILD_CLEARTID | _CLONE_CHILD_SETTID | signal.SIGCHLD
    address = _thread_id_address()  # x86-64 takes it from the fourth argument, and ARM from the fifth
    call = map(ctypes.c_ulong, (_CLONE[os.uname().machine], flags, 0, 0, address, address))
    ctypes.pythonapi.PyOS_BeforeFork()
    pid: int = _LIBC.syscall(*call)
    if pid == 0:
        ctypes.pythonapi.PyOS_AfterFork_Child()
    else:
        ctypes.pythonapi.PyOS_AfterFork_Parent()
    if pid < 0:
        raise OSError(ctypes.get_errno(), "clone has failed")
    return pid


def fits_command_line(words: Sequence[str]) -> bool:
    return len(os.fsencode(" ".join(words))) < COMMAND_LINE_MAX


def set_command_line(words: Sequence[str]) -> None:
    """Overwrite /proc/self/cmdline. It keeps its length, so empty words follow."""
    with open("/proc/self/stat", "rb") as stat:
        fields = stat.read().rpartition(b")")[2].split()
    start, end = map(int, fields[45:47])  # arg_start and arg_end in proc(5)
    line = os.fsencode("\0".join(words))
    ctypes.memmove(start, line.ljust(end - start, b"\0"), end - start)
