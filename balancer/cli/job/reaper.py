"""The reaper: a small process between a command and its job. It adopts the job's orphans, and ends after the last one.

Invariant: the job does not outlive its deadline by more than the grace time, even if the command is paused. If the
command dies, the job is killed at once.

The command writes the lines `signal NUMBER` and `deadline SECONDS` (monotonic) to a pipe. On another pipe, the reaper
reports one outcome: `exit RETURNCODE`, `expired`, or `error TEXT` if the program did not start.

At a terminal, the job stays in the command's process group, as under flock(1). Only one group can be in the foreground,
and the job shares it with its pipeline and the calling script. Elsewhere the job has its own group, so that a signal to
the command's group reaches it only once.
"""

import ctypes
import math
import os
import select
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from balancer import clock
from balancer.cli.job.processes import Process, freeze, job_processes, send_signal, thaw
from balancer.shell_fallback import through_shell

TERMINATING: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
FORWARDED: Final = (*TERMINATING, signal.SIGUSR1, signal.SIGUSR2)
BLOCKED: Final = (*FORWARDED, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)
"""The reaper starts with these signals blocked, so none of them ends or pauses it."""

_POLL = 0.5  # seconds; no signal tells that an orphan has become a daemon
_REPORT_AFTER = 5.0  # seconds from the program's end until the remaining processes are named
_PIPE_BYTES = 1 << 20  # a read empties the pipe, so it never splits a line
_PR_SET_PDEATHSIG = 1  # prctl(2)
_PR_SET_CHILD_SUBREAPER = 36
_SI_KERNEL = 0x80  # sigaction(2); the code of signals from a terminal


class Reaper:
    """Supervises a started program. `orders` is the pipe from the command."""

    def __init__(self, program: subprocess.Popen[bytes], orders: int, grace: float) -> None:
        self._program = program
        self._orders = orders
        self._grace = grace
        self._pinned = {program.pid}
        self._deadline = math.inf
        self._expired = False
        self._kill_at = math.inf
        self._report_at = math.inf
        self._child_ended = _sigchld_pipe()
        self._poller = select.poll()
        self._poller.register(self._child_ended, select.POLLIN)
        self._poller.register(orders, select.POLLIN)

    def run(self) -> str:
        """Return the outcome when the job's last process has ended."""
        while self._reap() and self._is_running():
            self._run_timers()
            self._wait()
        return "expired" if self._expired else f"exit {self._program.returncode}"

    def _reap(self) -> bool:
        """Collect ended children. Returns whether any child is left."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return False
            if not pid:
                return True
            self._pinned.discard(pid)
            if pid == self._program.pid and self._program.returncode is None:
                self._program.returncode = os.waitstatus_to_exitcode(status)
                self._report_at = clock.monotonic() + _REPORT_AFTER

    def _is_running(self) -> bool:
        return self._program.returncode is None or bool(job_processes(self._pinned))

    def _run_timers(self) -> None:
        now = clock.monotonic()
        if now >= self._deadline and not self._expired:
            self._expired = True
            self._kill_at = min(self._kill_at, now + self._grace)
            freeze(self._pinned)
            processes = self._pin_processes()
            send_signal(processes, signal.SIGTERM)
            thaw(processes)
        if now >= self._kill_at:
            self._kill_at = now + _POLL  # again, for a child that was forked after the scan
            send_signal(self._pin_processes(), signal.SIGKILL)
        if now >= self._report_at:
            self._report_at = math.inf
            names = ", ".join(f"{process.pid} ({process.name})" for process in job_processes(self._pinned))
            with suppress(OSError):  # a broken stderr must not end the supervision
                print(f"the command has ended; waiting for its processes: {names}", file=sys.stderr)

    def _wait(self) -> None:
        next_timer = self._kill_at if self._expired else self._deadline
        seconds = min(_POLL, max(0.0, next_timer - clock.monotonic()))
        for pipe, _ in self._poller.poll(1000 * seconds):
            data = os.read(pipe, _PIPE_BYTES)
            if pipe == self._orders:
                self._obey(data.decode())

    def _obey(self, orders: str) -> None:
        if not orders:  # the command has died
            self._poller.unregister(self._orders)
            self._kill_at = 0.0
        for order in orders.splitlines():
            match order.split():
                case ["signal", number]:
                    self._forward(int(number))
                case ["deadline", seconds]:
                    self._deadline = float(seconds)

    def _forward(self, number: int) -> None:
        """Signal the groups of our children. A program that makes further groups, as timeout(1), forwards to them."""
        own_copy = signal.sigtimedwait([number], 0)
        from_terminal = own_copy is not None and own_copy.si_code == _SI_KERNEL
        terminating = number in TERMINATING
        if terminating and not from_terminal:
            freeze(self._pinned)
        processes = self._pin_processes() if terminating else job_processes(self._pinned)
        groups = {process.group for process in processes if process.parent == os.getpid()}
        if from_terminal:
            groups.discard(os.getpgrp())  # it already has the signal, and a second Ctrl-C often means "abort"
        send_signal([process for process in processes if process.group in groups], number)
        if terminating:
            thaw(processes)  # also those that others have paused: they handle no signal

    def _pin_processes(self) -> list[Process]:
        """Return the job's processes before a signal. One whose parent the signal ends does not become a daemon."""
        processes = job_processes(self._pinned)
        self._pinned.update(process.pid for process in processes)
        return processes


def has_terminal() -> bool:
    """Whether this process has a controlling terminal. Prompts use it even if all standard streams are redirected."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


def _sigchld_pipe() -> int:
    reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    return reader


def _prctl(option: int, value: int) -> None:
    arguments = map(ctypes.c_ulong, (value, 0, 0, 0))
    if ctypes.CDLL(None, use_errno=True).prctl(option, *arguments):
        code = ctypes.get_errno()
        raise OSError(code, f"prctl: {os.strerror(code)}")


def _before_exec(reaper: int) -> None:
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != reaper:  # it died before prctl
        os._exit(1)
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # a Ctrl-C before exec must not raise an exception
    signal.pthread_sigmask(signal.SIG_UNBLOCK, BLOCKED)


def _start(words: Sequence[str]) -> subprocess.Popen[bytes]:
    """Start a program as execvp(3) does: the shell runs a script without `#!`. Raises OSError."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)
    signal.signal(signal.SIGCHLD, lambda *_: None)  # only a signal with a handler reaches the wakeup descriptor
    group = None if has_terminal() else 0
    before_exec = partial(_before_exec, os.getpid())

    def start(argv: Sequence[str]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(argv, close_fds=False, process_group=group, preexec_fn=before_exec)

    while signal.sigtimedwait(FORWARDED, 0):
        pass  # the program has missed these, so `_forward` must not skip them
    try:
        return start(words)
    except OSError as error:
        return start(through_shell(words, error))


def main(orders: int, report: int, grace: float, words: Sequence[str]) -> None:
    os.set_inheritable(orders, False)
    os.set_inheritable(report, False)
    try:
        program = _start(words)
    except OSError as error:
        outcome = f"error {error.strerror}"
    else:
        outcome = Reaper(program, orders, grace).run()
    with suppress(BrokenPipeError):  # the command has died
        os.write(report, outcome.encode())


if __name__ == "__main__":
    main(orders=int(sys.argv[1]), report=int(sys.argv[2]), grace=float(sys.argv[3]), words=sys.argv[4:])
