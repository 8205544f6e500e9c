"""Lets a forked daemon fork its members and its later supervisors. A zygote cannot give them their parents."""

import atexit
import os
import runpy
import signal
import subprocess
import sys
import traceback
import warnings
from collections.abc import Collection, Iterable, Mapping, Sequence
from types import SimpleNamespace
from typing import Any, NoReturn

from balancer import python_process
from balancer.daemon.handover import keeper
from balancer.daemon.member_process import early_member
from balancer.daemon.processes import fork_server
from balancer.telemetry import standard_streams
from tests.support.cluster.small_segments import use_small_segments
from tests.support.forking.linux import fits_command_line, set_command_line

ENTRY = "balancer.daemon.member"
_STREAMS = {name: vars(sys)[name] for name in ("stdout", "stderr", "__stdout__", "__stderr__")}
_PREFIX = python_process.command("")[:-1]


def install() -> None:
    use_small_segments()
    start = fork_server.start
    fork_server.start = lambda mains: start({**mains, ENTRY: _run_member})
    vars(early_member)["subprocess"] = SimpleNamespace(**vars(subprocess) | {"Popen": _start_member})
    vars(keeper)["os"] = SimpleNamespace(**vars(os) | {"posix_spawn": _start_supervisor})


def _start_member(words: list[str], pass_fds: Sequence[int], **options: Any) -> fork_server.Child:
    has_lost_its_server = fork_server._server is None and standard_streams._installed  # and has threads by now
    if has_lost_its_server or not fits_command_line(words):
        return subprocess.Popen(words, pass_fds=pass_fds, **options)
    with open(os.devnull, "r+b") as nothing:
        if fork_server._server is not None:
            program = fork_server.Program(ENTRY, words[-1], ENTRY, tuple(pass_fds), streams={1: nothing.fileno()})
            return fork_server.spawn(program)
        if (pid := os.fork()) == 0:
            for number in (0, 1):
                os.dup2(nothing.fileno(), number)
            _become(words, options["env"], pass_fds)
    return fork_server.ForkedProcess(pid)


def _run_member(orders: str) -> int:
    return _run(python_process.command(ENTRY, orders))


def _start_supervisor(
    _path: str, words: list[str], environ: Mapping[str, str], *, setpgroup: int, setsigmask: Iterable[int]
) -> int:
    assert words[: len(_PREFIX)] == _PREFIX
    # Until the child has dropped the keeper's handlers, they would report its signals to the keeper.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    # Python warns of the keeper's thread. It writes standard error, and the child never uses its queue.
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        pid = os.fork()
    if pid == 0:
        os.setpgid(0, setpgroup)
        signal.set_wakeup_fd(-1)
        for number in signal.valid_signals():
            if callable(signal.getsignal(number)):
                signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, setsigmask)
        _become(words, environ, list(filter(os.get_inheritable, _descriptors())))
    os.setpgid(pid, setpgroup)
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
    return pid


def _descriptors() -> list[int]:
    listed = os.listdir("/proc/self/fd")  # with the descriptor of this listing
    return [int(number) for number in listed if os.path.lexists(f"/proc/self/fd/{number}")]


def _become(words: list[str], environ: Mapping[str, str], kept: Collection[int]) -> NoReturn:
    """Like `exec`. It never returns, because the callers' objects would close descriptors with other owners now."""
    code = 1
    try:
        standard_streams._installed.clear()
        vars(sys).update(_STREAMS)
        for number in _descriptors():
            if number > 2 and number not in kept:
                os.close(number)
        os.environ.clear()
        os.environ.update(environ)
        code = _run(words)
    finally:
        if error := sys.exception():
            traceback.print_exception(error)
        atexit._run_exitfuncs()
        os._exit(code)


def _run(words: list[str]) -> int:
    set_command_line(words)  # a successor reads the member's orders there
    sys.argv = words[len(_PREFIX) :]
    try:
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    except SystemExit as end:
        return int(end.code or 0)
    return 0
