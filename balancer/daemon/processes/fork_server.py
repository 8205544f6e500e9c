"""The fork server: a copy of the supervisor, made after `preload` and before it loads the configuration.

Workers and loaders are forked from it. So they start without imports, share the memory of the code, and have the
supervisor's version even after pip has replaced the package. Without a fork server, `spawn` starts them from the files.

A fork has three steps:

1. The supervisor sends the server one end of a new socket pair.
2. The server forks twice, and the process in the middle exits. The supervisor adopts the orphan. So it reaps and kills
   the new process like any other child, and the death of the server harms nobody.
3. The new process reads its orders and descriptors from the socket, and takes the user that the orders name.

Invariant: the server has no thread, and never gets a configuration or a descriptor of the daemon.
"""

import errno
import fcntl
import os
import signal
import socket
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Final, NoReturn

import msgspec

from balancer import python_process
from balancer.daemon.privileges import privileges
from balancer.daemon.privileges.descriptor_limit import raise_descriptor_limit
from balancer.daemon.privileges.privileges import as_starter
from balancer.daemon.processes.exit_codes import CRASHED, OK
from balancer.daemon.processes.process_setup import HELD_BACK, ignore_signals, set_title
from balancer.telemetry import events, standard_streams
from balancer.telemetry.logs import get_logger
from balancer.transport.sockets.linux import PR_SET_CHILD_SUBREAPER, prctl

log = get_logger()

TIMEOUT = 5.0  # seconds for each step of a fork, which takes milliseconds; the supervisor blocks meanwhile
_MESSAGE_MAX: Final = 128 * 1024  # like an argument of a command in Linux
_STREAMS: Final = (0, 1, 2)

type Mains = Mapping[str, Callable[[str], int]]
"""For each entry module, the function that does the same. It gets the argument, and returns the exit code."""


class Program(msgspec.Struct, frozen=True):
    """A process to start. `module` is its entry, and `title` its name in `ps`.

    The process inherits `descriptors` with their numbers. `streams` replaces standard streams, by their numbers.
    With `privileged`, it runs as the user who started the daemon.
    """

    module: str
    argument: str
    title: str
    descriptors: tuple[int, ...] = ()
    streams: dict[int, int] = {}
    environ: dict[str, str] = {}
    privileged: bool = False


class _Orders(msgspec.Struct, frozen=True):
    """One message for each of `numbers` follows, with the descriptor that gets this number."""

    module: str
    argument: bytes  # a path need not be UTF-8
    title: str
    numbers: list[int]
    environ: dict[str, str]
    folder: str | None
    uid: int
    gid: int
    groups: list[int]


class ForkedProcess:
    """A child process, with the methods of `subprocess.Popen` that the supervisor uses."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._code: int | None = None

    def poll(self) -> int | None:
        if self._code is None and os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            self.wait()
        return self._code

    def wait(self) -> int:
        if self._code is None:
            _, status = os.waitpid(self.pid, 0)
            self._code = os.waitstatus_to_exitcode(status)
        return self._code

    def kill(self) -> None:
        if self._code is None:
            os.kill(self.pid, signal.SIGKILL)


type Child = ForkedProcess | subprocess.Popen[bytes]


class _Server(msgspec.Struct, frozen=True):
    process: ForkedProcess
    requests: socket.socket


class _ServerLostError(Exception):
    """The server has ended, hangs, or cannot work on this system."""


_server: _Server | None = None


# ---- in the supervisor


def start(mains: Mains) -> None:
    """Start the fork server of this process. Call this while the process has only one thread. Raises OSError."""
    global _server
    ours, theirs = _socket_pair()
    with theirs:
        pid = os.fork()
        if pid == 0:
            _exit_after(lambda: _serve(theirs, mains))
    _server = _Server(ForkedProcess(pid), ours)


def stop() -> None:
    """End the fork server. The processes that it has forked go on."""
    global _server
    if _server is not None:
        _server.requests.close()
        _discard(_server.process)
        _server = None


def spawn(program: Program) -> Child:
    """Start a child process. Raises OSError if the system cannot start another one."""
    uid = os.getresuid()[2] if program.privileged else os.getuid()
    # The current folder may belong to the daemon's user, so a process of root must load no code from there.
    folder = None if uid == os.getuid() else "/"
    if _server is not None:
        try:
            return _fork(_server, program, uid, folder)
        except _ServerLostError as error:
            log.warning(events.FORK_SERVER_LOST, error=str(error), remedy="`balancer upgrade` starts a new one")
            stop()
    if folder is None:
        return _execute(program, None, None)
    with as_starter():
        return _execute(program, uid, folder)


def _execute(program: Program, uid: int | None, folder: str | None) -> Child:
    # Block these signals until the child ignores them, because Ctrl-C signals the whole process group.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, HELD_BACK)
    try:
        return subprocess.Popen(
            python_process.command(program.module, program.argument),
            env=python_process.environ() | program.environ,
            stdin=program.streams.get(0, subprocess.DEVNULL),
            stdout=program.streams.get(1),
            stderr=program.streams.get(2),
            pass_fds=program.descriptors,
            user=uid,
            cwd=folder,
        )
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _fork(server: _Server, program: Program, uid: int, folder: str | None) -> Child:
    descriptors = {number: number for number in program.descriptors} | program.streams
    orders = _Orders(
        module=program.module,
        argument=os.fsencode(program.argument),
        title=program.title,
        numbers=list(descriptors),
        environ=program.environ,
        folder=folder,
        uid=uid,
        gid=os.getgid(),
        groups=os.getgroups(),
    )
    ours, theirs = _socket_pair()
    with ours, theirs:
        child = _request_child(server, ours, theirs)
        try:
            ours.send(msgspec.msgpack.encode(orders))
            for descriptor in descriptors.values():
                socket.send_fds(ours, [b"fd"], [descriptor])
            ours.recv(1)  # the child closes the socket when it has its user; before that, only root could kill it
        except OSError as error:
            _discard(child)
            raise OSError(error.errno, error.strerror or str(error)) from error
    return child


def _request_child(server: _Server, ours: socket.socket, theirs: socket.socket) -> ForkedProcess:
    """Return a new child, which waits for its orders at the other end of `ours`."""
    try:
        with _adopting_orphans():
            socket.send_fds(server.requests, [b"fork"], [theirs.fileno()])
            theirs.close()
            answer = server.requests.recv(_MESSAGE_MAX)
    except OSError as error:
        raise _ServerLostError(error) from error
    if not answer:
        raise _ServerLostError("it has ended")
    if number := int(answer):
        raise OSError(number, os.strerror(number))
    return ForkedProcess(int(ours.recv(_MESSAGE_MAX)))


@contextmanager
def _adopting_orphans() -> Iterator[None]:
    """Only for a moment, because nobody here would reap the orphans that a user's function leaves."""
    prctl(PR_SET_CHILD_SUBREAPER, 1)
    try:
        yield
    finally:
        prctl(PR_SET_CHILD_SUBREAPER, 0)


def _discard(process: ForkedProcess) -> None:
    with as_starter():
        process.kill()
    process.wait()


def _socket_pair() -> tuple[socket.socket, socket.socket]:
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    ours.settimeout(TIMEOUT)
    return ours, theirs


# ---- in the server and its forks


def _exit_after(main: Callable[[], int]) -> NoReturn:
    """A fork must never return: its callers would close descriptors whose numbers have other owners now."""
    code = CRASHED
    try:
        code = main()
    except BrokenPipeError:
        code = OK  # the supervisor has ended
    finally:
        try:
            if error := sys.exception():
                traceback.print_exception(error)
            standard_streams.flush()
        finally:
            os._exit(code)


def _serve(requests: socket.socket, mains: Mains) -> int:
    """Answer each request with 0 or an errno, until the supervisor ends."""
    ignore_signals()
    set_title("fork server")
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    for descriptor in set(map(int, os.listdir("/proc/self/fd"))) - {*_STREAMS, requests.fileno()}:
        with suppress(OSError):  # the listing contains its own descriptor
            os.close(descriptor)
    raise_descriptor_limit()
    while True:
        try:
            _, descriptors, _, _ = socket.recv_fds(requests, _MESSAGE_MAX, 1)
        except ConnectionResetError:  # the supervisor has ended with our answer unread
            return OK
        if not descriptors:
            return OK
        with socket.socket(fileno=descriptors[0]) as channel:
            requests.send(b"%d" % _fork_twice(requests, channel, mains))


def _fork_twice(requests: socket.socket, channel: socket.socket, mains: Mains) -> int:
    """Return 0 when the new process is an orphan, or an errno."""
    try:
        middle = os.fork()
    except OSError as error:
        return error.errno or errno.EAGAIN
    if middle == 0:
        requests.close()
        _exit_after(lambda: _leave_orphan(channel, mains))
    code = ForkedProcess(middle).wait()
    return errno.EINTR if code < 0 else code


def _leave_orphan(channel: socket.socket, mains: Mains) -> int:
    try:
        pid = os.fork()
    except OSError as error:
        return error.errno or errno.EAGAIN
    if pid == 0:
        _exit_after(lambda: _follow_orders(channel, mains))
    channel.send(b"%d" % pid)
    return OK


def _follow_orders(channel: socket.socket, mains: Mains) -> int:
    try:
        message = channel.recv(_MESSAGE_MAX)
    except ConnectionResetError:  # the other end was closed with our process id unread
        message = b""
    if not message:
        return OK  # the supervisor has ended, or waits no longer
    orders = msgspec.msgpack.decode(message, type=_Orders)
    set_title(orders.title)
    above_all = max(*_STREAMS, *orders.numbers) + 1
    with socket.socket(fileno=fcntl.fcntl(channel, fcntl.F_DUPFD, above_all)) as moved:
        channel.close()
        for number in orders.numbers:
            _receive_descriptor(moved, number)
        os.environ.update(orders.environ)
        if orders.folder is not None:
            os.chdir(orders.folder)
        privileges.become_for_good(orders.uid, orders.gid, orders.groups)
    return mains[orders.module](os.fsdecode(orders.argument))


def _receive_descriptor(channel: socket.socket, number: int) -> None:
    _, descriptors, _, _ = socket.recv_fds(channel, _MESSAGE_MAX, 1)
    if not descriptors:
        raise BrokenPipeError
    if descriptors[0] != number:
        os.dup2(descriptors[0], number)
        os.close(descriptors[0])
