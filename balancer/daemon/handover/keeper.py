"""The keeper: the parent process of the supervisors.

Service managers, containers and operators know only one process id of the daemon, which is the id of the keeper. The
keeper lives as long as the daemon runs, but supervisors are replaced. An upgrade starts a new supervisor with the newly
installed code, while the old supervisor still runs. The keeper also forwards signals, reports to systemd, and reaps
orphaned processes if it is PID 1.

If a supervisor that serves dies or freezes, its workers go on, and the keeper starts a replacement with its sockets.
The replacement gets a SIGHUP that nobody has handled. In a restart, the sockets go to the service manager instead.

Invariant: one supervisor is in charge. All other supervisors only finish the work that they have begun. If it ends and
is not replaced, the keeper ends with its exit status. In an orderly stop, the keeper first waits until all supervisors
and orphans have ended. If the keeper dies, its supervisors end at once.

Only a signal to the keeper asks for a stop. Any other end is a failure, and leaves no socket with the service manager.

A keeper may start supervisors of any later version. So future versions may only add kinds and keys to the messages
below, and the keeper ignores kinds that it does not know. The keeper uses only the standard library, because everything
that it imports stays in memory as long as the daemon runs.
"""

import array
import json
import os
import selectors
import signal
import socket
import sys
from collections.abc import Iterable, Mapping, MutableMapping, Sequence
from contextlib import suppress
from typing import NoReturn

from balancer import python_process
from balancer.clock import cpu_time, monotonic
from balancer.daemon.handover.replacement import Orphans, Replacements
from balancer.daemon.handover.service_manager import ServiceManager
from balancer.daemon.handover.watchdog import Watchdog
from balancer.daemon.privileges.descriptor_limit import raise_descriptor_limit
from balancer.telemetry import standard_streams

KEEPER_FD = "BALANCER_KEEPER_FD"
"""The environment variable that gives a supervisor the descriptor of its channel to the keeper."""
PREDECESSOR_FD = "BALANCER_PREDECESSOR_FD"
"""The environment variable that gives a successor the descriptor of its channel to the supervisor in charge."""
REPLACES = "BALANCER_REPLACES"
"""The environment variable of a replacement: JSON with the held `descriptors`, the `cause`, and its `number`."""
ANNOUNCES_STOPS = "BALANCER_KEEPER_ANNOUNCES_STOPS"
"""The environment variable that tells a supervisor that its keeper sends STOP_ASKED."""

# Messages of a supervisor: {"kind": ..., ...}. Some of them come with descriptors.
READY = "ready"  # the daemon serves; `status` is a text for the service manager
# Start a successor. The message carries one descriptor: the successor's end of the channel to this supervisor.
START_SUCCESSOR = "start_successor"
STOP_SUCCESSOR = "stop_successor"  # the successor has failed or took too long, so the keeper must end it
IN_CHARGE = "in_charge"  # the sender is a successor that serves now; it replaces the supervisor in charge
FAILED = "failed"  # the sender is about to end; `why` is the reason as text
KEEP_SOCKETS = "keep_sockets"  # the message carries sockets; the service manager keeps them open during a restart
OWN_SOCKETS = "own_sockets"  # asks the service manager to close the sockets that it has kept
# Asks the keeper to end, so that the service manager can start the next daemon. The sender finishes its work without a
# keeper.
LEAVE = "leave"
STOPPING = "stopping"  # the daemon begins to stop, which takes at most `seconds`
HEARTBEAT = "heartbeat"  # the sender runs; `patience` is as in `Watchdog`
LIFELINE = "lifeline"  # carries the keeper's end of the lifeline to the sender's workers
# Carries descriptors for the sender's replacement: those from the index `first` on, of `total`. From the index 1 on,
# `listening` of them are the sockets of listeners.
HOLD = "hold"
# Messages of the keeper.
SUCCESSOR_ENDED = "successor_ended"  # a successor ended before it was in charge; `how` describes the end
STOP_ASKED = "stop_asked"  # the keeper has got a stop signal, and passes it on next
KEEPER_LEAVES = "keeper_leaves"  # the keeper ends for a restart, and the receiver finishes its work without it

MESSAGE_MAX = 64 * 1024
DESCRIPTORS_MAX = 253  # SCM_MAX_FD of Linux
CRASHED = 3  # the exit status if the supervisor has ended unasked, and without a failure status of its own
START_PATIENCE = 60  # for a supervisor that starts, and may wait for a slow disk

_TICK = 1.0
_STORED_AS = "listening"  # the service manager stores the sockets under this name
# Before the keeper ends, it waits at most this many seconds until the service manager has read its messages.
_PROCESSED_WITHIN = 2.0
_STOPS = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGPWR)
_REQUESTS = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)  # they would end a supervisor that has no handlers yet
_PASSED_ON = (*_STOPS, *_REQUESTS)


def send(sock: socket.socket, kind: str, descriptors: Sequence[int] = (), **values: object) -> None:
    """Send one message. Raises OSError if the receiver has closed its end, or does not read."""
    rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))] if descriptors else []
    sock.sendmsg([json.dumps({"kind": kind, **values}).encode()], rights)


def receive(sock: socket.socket) -> tuple[dict[str, object], list[int]] | None:
    """Return the next message and its descriptors, or None if the channel is closed.

    Raises BlockingIOError if no message has arrived.
    """
    try:
        data, descriptors, _, _ = socket.recv_fds(sock, MESSAGE_MAX, DESCRIPTORS_MAX, socket.MSG_CMSG_CLOEXEC)
    except ConnectionResetError:  # the sender has left our messages unread; Linux says so once, before its last ones
        data, descriptors, _, _ = socket.recv_fds(sock, MESSAGE_MAX, DESCRIPTORS_MAX, socket.MSG_CMSG_CLOEXEC)
    if not data:
        return None
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)  # `recv_fds` can ignore its flags
    return json.loads(data), descriptors


def divide(command: Sequence[str], service: ServiceManager, sockets: Iterable[int] = ()) -> socket.socket:
    """Split this process into two. The child continues as the first supervisor, and the parent becomes its keeper.

    In the supervisor, this function returns the supervisor's end of the channel to the keeper. In the keeper, this
    function does not return, because the keeper ends when the daemon ends.

    The keeper runs `command` to start a successor. `sockets` are descriptors of listening sockets, which the keeper
    closes. If the keeper kept copies, the kernel would still accept connections at addresses that the daemon has
    closed. Call this function while the process has only one thread.
    """
    os.environ[ANNOUNCES_STOPS] = "1"  # for the first supervisor and all later ones
    ours, theirs = _channel()
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {*_PASSED_ON, signal.SIGCHLD})
    pid = os.fork()
    if pid:
        standard_streams.install()
        theirs.close()
        for descriptor in sockets:
            os.close(descriptor)
        _end_as(Keeper(command, service, _Supervisor(pid, ours)).run())
    ours.close()
    # Ctrl-C sends a signal to the whole process group. With its own group, the supervisor gets the signal only once,
    # from the keeper.
    os.setpgid(0, 0)
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
    return theirs


def from_environ(environ: MutableMapping[str, str], name: str) -> socket.socket | None:
    """Return the channel whose descriptor is in the environment variable `name`, or None if there is none.

    This removes the variable from `environ`, because child processes do not have this descriptor.
    """
    text = environ.pop(name, "")
    if not text.isdigit():
        return None
    sock = socket.socket(fileno=int(text))
    sock.set_inheritable(False)
    return sock


class _Supervisor:
    """One supervisor process.

    After it has ended, `code` is its exit code, or the negated number of the fatal signal.
    """

    def __init__(self, pid: int, channel: socket.socket) -> None:
        self.pid = pid
        self.channel = channel
        self.code: int | None = None
        self.why = ""  # the reason for the end of the supervisor, if the supervisor has sent one
        self.is_lost = False  # it has died or frozen while it served
        self.is_killed = False  # its last messages may still arrive
        self.watchdog = Watchdog()
        self.lifeline: socket.socket | None = None
        self.held: list[int] = []  # a supervisor without these is not replaced
        self.listening: list[int] = []  # a part of `held`
        self._arriving: list[int] = []
        channel.setblocking(False)

    def hold(self, descriptors: list[int], message: Mapping[str, object]) -> None:
        """Take the descriptors out of the list. The earlier ones stay until all parts have arrived."""
        if message.get("first") == 0:
            _close(self._arriving)
        _move(descriptors, self._arriving)
        if len(self._arriving) == message.get("total"):
            _close(self.held)
            _move(self._arriving, self.held)
            count = message.get("listening")
            self.listening = self.held[1 : 1 + count] if isinstance(count, int) else []

    def release_sockets(self) -> None:
        _close(self.held)
        _close(self._arriving)


class Keeper:
    """The program of the keeper process. Call only `run`."""

    def __init__(self, command: Sequence[str], service: ServiceManager, first: _Supervisor) -> None:
        self._command = list(command)
        self._service = service
        self._in_charge = first
        self._successor: _Supervisor | None = None
        self._retired: list[_Supervisor] = []
        self._selector = selectors.DefaultSelector()
        self._signals: list[int] = []
        self._stopping = self._left = False
        self._restarts = False  # the service manager starts the next daemon, and keeps sockets for it
        self._owes_reload = False  # a SIGHUP has come, and no heartbeat of a serving supervisor since
        self._waits_for_orphans = True
        self._orphans = Orphans()
        self._replacements = Replacements()
        self._vacant_sockets: list[int] = []  # what the lost supervisor had given us to hold
        self._vacant_listening: list[int] = []  # a part of these
        self._next_tick = 0.0

    def run(self) -> int:
        """Run until the daemon ends, or until the supervisor in charge sends LEAVE. Returns the exit code."""
        raise_descriptor_limit()  # we hold a socket for each address and worker
        woken, wakes = socket.socketpair()
        for sock in (woken, wakes):
            sock.setblocking(False)
        signal.set_wakeup_fd(wakes.fileno(), warn_on_full_buffer=False)
        for number in (*_PASSED_ON, signal.SIGCHLD):
            signal.signal(number, self._caught)
        self._selector.register(woken, selectors.EVENT_READ)
        self._selector.register(self._in_charge.channel, selectors.EVENT_READ, self._in_charge)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {*_PASSED_ON, signal.SIGCHLD})
        code = self._watch(woken)
        if self._stopping:
            return code
        # The service manager may retry for ever. Meanwhile, stored sockets would accept clients that nobody answers.
        if self._service.remove(_STORED_AS):
            self._service.wait_processed(_PROCESSED_WITHIN)
        return code if code > 0 else CRASHED  # systemd restarts nothing after status 0, or after a stop signal

    def _watch(self, woken: socket.socket) -> int:
        while not self._left and not self._is_over():
            for key, _ in self._selector.select(max(self._next_tick - monotonic(), 0.0)):
                if key.data is None:
                    with suppress(BlockingIOError):
                        woken.recv(4096)
                else:
                    self._receive_one(key.data)
            self._pass_signals_on()
            self._reap()
            self._tick()
            self._orphans.forget_ended()
            if self._restarts and self._replacements.cause:
                self._leave_in_vacancy()
            if self._stopping:
                _close(self._vacant_sockets)
                self._orphans.stop_all()
            elif reason := self._replacements.reason_to_give_up(orphans_serve=self._orphans.serve):
                sys.stderr.write(f"balancer: {reason}, so the daemon ends\n")
                self._kill(self._in_charge)
                return CRASHED
            elif self._in_charge.code is not None and self._replacements.is_due:
                self._start_replacement()
        return 0 if self._left or self._replacements.cause else self._in_charge.code or 0

    def _is_over(self) -> bool:
        """Only an orderly stop waits for all processes. Otherwise, the service manager must start the next daemon."""
        if self._in_charge.code is None:
            return False
        if self._stopping:
            return not self._retired and not (self._waits_for_orphans and self._orphans.exist)
        return not self._replacements.cause

    # ---- replacing a supervisor

    def _tick(self) -> None:
        if monotonic() < self._next_tick:
            return
        self._next_tick = monotonic() + _TICK
        self._replacements.tick()
        for supervisor in (self._in_charge, *self._retired):
            if supervisor.code is None:
                self._kill_if_frozen(supervisor)

    def _kill_if_frozen(self, supervisor: _Supervisor) -> None:
        try:
            used = cpu_time(supervisor.pid)
        except OSError:  # a sandbox may hide it
            used = 0.0
        supervisor.watchdog.tick(used)
        if supervisor.watchdog.is_frozen:
            sys.stderr.write("balancer: the supervisor is frozen, and is killed\n")
            supervisor.watchdog = Watchdog()
            self._kill(supervisor)
            self._begin_vacancy(supervisor, "it was frozen")  # now, because a hanging disk can delay its end

    def _begin_vacancy(self, supervisor: _Supervisor, cause: str) -> None:
        if not supervisor.held or (self._stopping and not self._restarts):
            return
        _close(self._vacant_sockets)
        _move(supervisor.held, self._vacant_sockets)
        self._vacant_listening = supervisor.listening
        self._replacements.begin_vacancy(cause)
        supervisor.is_lost = True
        self._service.notify(f"STATUS=replacing the supervisor, because {cause}")

    def _start_replacement(self) -> None:
        replacements = self._replacements
        orders = {"descriptors": self._vacant_sockets, "cause": replacements.cause, "number": replacements.total}
        try:
            self._in_charge = self._spawn({REPLACES: json.dumps(orders)}, self._vacant_sockets)
        except OSError as error:  # for example, pip is replacing the command
            sys.stderr.write(f"balancer: cannot start {self._command[0]}: {error.strerror}\n")
            replacements.delay_next_start()
        else:
            self._in_charge.watchdog = Watchdog(START_PATIENCE)
            if self._owes_reload:
                os.kill(self._in_charge.pid, signal.SIGHUP)

    def _end_vacancy(self) -> None:
        _close(self._vacant_sockets)
        self._replacements.end_vacancy()
        self._orphans.dismiss_all()

    def _leave_in_vacancy(self) -> None:
        """No supervisor can leave the sockets to the next daemon, so the keeper does it."""
        self._service.store(_STORED_AS, self._vacant_listening)
        last = self._in_charge
        self._kill(last)
        if last.code is None and last.lifeline is not None:  # otherwise, `_ended` has done this
            self._orphans.adopt(last.lifeline)
        self._orphans.dismiss_all()
        self._leave()

    def _leave(self) -> None:
        """End without waiting for other processes. They finish their work beside the next daemon."""
        for retired in self._retired:
            self._send_to(retired, KEEPER_LEAVES)
        self._orphans.announce_leave()
        self._service.wait_processed(_PROCESSED_WITHIN)
        self._left = True

    # ---- signals and ends of processes

    def _caught(self, number: int, _frame: object) -> None:
        self._signals.append(number)

    def _pass_signals_on(self) -> None:
        while self._signals:
            number = self._signals.pop(0)
            if number == signal.SIGCHLD:
                continue
            if self._successor is not None:
                self._receive_all(self._successor)  # it may be in charge already
            if number == signal.SIGHUP:
                self._receive_all(self._in_charge)  # earlier heartbeats confirm nothing
                self._owes_reload = True
            supervisors = [self._in_charge, *self._retired]
            for supervisor in supervisors if number in (*_STOPS, signal.SIGUSR1) else [self._in_charge]:
                if supervisor.code is not None:
                    continue
                if number in _STOPS:
                    self._send_to(supervisor, STOP_ASKED)
                os.kill(supervisor.pid, number)
            if number in _STOPS:
                self._waits_for_orphans = not self._stopping  # a second signal asks for an end at once
                self._restarts = not self._stopping and number == signal.SIGPWR and self._service.keeps_sockets
                self._stopping = True
                self._stop_successor()

    def _reap(self) -> None:
        """Reap every child that has ended. If this process is PID 1, orphaned processes are its children, too."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return
            if pid == 0:
                return
            code = os.waitstatus_to_exitcode(status)
            for supervisor in (self._in_charge, self._successor, *self._retired):
                if supervisor is not None and supervisor.pid == pid:
                    # First process the last messages of the supervisor, because they may put another supervisor in
                    # charge.
                    self._receive_all(supervisor)
                    self._ended(supervisor, code)
                    break

    def _ended(self, supervisor: _Supervisor, code: int) -> None:
        supervisor.code = code
        self._forget_channel(supervisor)
        why = f": {supervisor.why}" if supervisor.why else ""
        how = f"{_describe_end(code)}{why}"
        if supervisor is self._successor:
            self._successor = None
            self._send_to(self._in_charge, SUCCESSOR_ENDED, how=how)
        elif supervisor is self._in_charge:
            self._stop_successor()
            is_crash = code < 0 and -code not in _STOPS
            is_unexplained = code <= 0 and not self._stopping  # a supervisor that fails prints the reason itself
            if is_crash or is_unexplained or why:
                sys.stderr.write(f"balancer: the supervisor ended with {how}\n")
            self._begin_vacancy(supervisor, f"it ended with {how}")
            if not supervisor.is_lost:
                self._replacements.delay_next_start()
        else:
            self._retired.remove(supervisor)
        supervisor.release_sockets()
        if supervisor.lifeline is None:
            return
        if supervisor is self._in_charge:
            self._orphans.adopt(supervisor.lifeline)
        else:
            self._orphans.dismiss(supervisor.lifeline)

    # ---- messages of supervisors

    def _receive_all(self, supervisor: _Supervisor) -> None:
        while supervisor.channel.fileno() >= 0 and self._receive_one(supervisor):
            pass

    def _receive_one(self, supervisor: _Supervisor) -> bool:
        """Receive and process one message of `supervisor`. Returns False if there is no message."""
        try:
            received = receive(supervisor.channel)
        except BlockingIOError:
            return False
        if received is None:
            self._forget_channel(supervisor)
            return False
        message, descriptors = received
        self._carry_out(supervisor, message, descriptors)
        _close(descriptors)
        return True

    def _carry_out(self, supervisor: _Supervisor, message: Mapping[str, object], descriptors: list[int]) -> None:
        kind = message.get("kind")
        if kind == HEARTBEAT and isinstance(patience := message.get("patience"), int | float):
            supervisor.watchdog = Watchdog(patience)
            if supervisor is self._in_charge and not self._replacements.cause:
                self._owes_reload = False
        elif kind == LIFELINE and descriptors:
            supervisor.lifeline = socket.socket(fileno=descriptors.pop())
        elif kind == HOLD and supervisor not in self._retired:
            supervisor.hold(descriptors, message)
        elif kind == IN_CHARGE and self._may_take_charge(supervisor):
            self._in_charge.release_sockets()
            self._retired.append(self._in_charge)
            self._in_charge, self._successor = supervisor, None
        elif kind == FAILED:
            supervisor.why = str(message.get("why", ""))
        elif supervisor is not self._in_charge:
            return  # only the supervisor in charge may send the other messages
        elif kind == READY:
            self._end_vacancy()
            self._service.notify("READY=1", f"STATUS={message.get('status', '')}")
        elif kind == STOPPING:
            supervisor.release_sockets()
            seconds = message.get("seconds", 0)
            extended = [f"EXTEND_TIMEOUT_USEC={seconds * 1_000_000:.0f}"] if isinstance(seconds, int | float) else []
            self._service.notify("STOPPING=1", *extended)
        elif kind == START_SUCCESSOR and self._successor is None and len(descriptors) == 1:
            self._start_successor(descriptors[0])
        elif kind == STOP_SUCCESSOR:
            self._stop_successor()
        elif kind == KEEP_SOCKETS:
            self._service.store(_STORED_AS, descriptors)
        elif kind == OWN_SOCKETS:
            self._service.remove(_STORED_AS)
        elif kind == LEAVE:
            self._leave()

    def _may_take_charge(self, supervisor: _Supervisor) -> bool:
        return supervisor is self._successor and not supervisor.is_killed and self._in_charge.code is None

    def _start_successor(self, predecessor: int) -> None:
        try:
            self._successor = self._spawn({PREDECESSOR_FD: str(predecessor)}, [predecessor])
        except OSError as error:
            self._send_to(self._in_charge, SUCCESSOR_ENDED, how=f"cannot start {self._command[0]}: {error.strerror}")

    def _spawn(self, variables: Mapping[str, str], descriptors: Sequence[int]) -> _Supervisor:
        """Start a supervisor of the installed version. Raises OSError."""
        ours, theirs = _channel()
        environ = {**python_process.environ(), KEEPER_FD: str(theirs.fileno()), **variables}
        for descriptor in (theirs.fileno(), *descriptors):
            os.set_inheritable(descriptor, True)
        try:
            pid = os.posix_spawn(self._command[0], self._command, environ, setpgroup=0, setsigmask=_REQUESTS)
        except OSError:
            ours.close()
            raise
        finally:
            theirs.close()
        supervisor = _Supervisor(pid, ours)
        self._selector.register(ours, selectors.EVENT_READ, supervisor)
        return supervisor

    def _stop_successor(self) -> None:
        if self._successor is not None:
            self._kill(self._successor)

    def _kill(self, supervisor: _Supervisor) -> None:
        if supervisor.code is None:
            supervisor.is_killed = True
            os.kill(supervisor.pid, signal.SIGKILL)

    def _send_to(self, supervisor: _Supervisor, kind: str, **values: object) -> None:
        with suppress(OSError):  # the supervisor is ending and does not need the message
            send(supervisor.channel, kind, (), **values)

    def _forget_channel(self, supervisor: _Supervisor) -> None:
        if supervisor.channel.fileno() >= 0:
            self._selector.unregister(supervisor.channel)
            supervisor.channel.close()


def _close(descriptors: list[int]) -> None:
    while descriptors:
        os.close(descriptors.pop())


def _move(source: list[int], target: list[int]) -> None:
    target += source
    source.clear()


def _channel() -> tuple[socket.socket, socket.socket]:
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)


def _describe_end(code: int) -> str:
    if code >= 0:
        return f"exit status {code}"
    try:
        return signal.Signals(-code).name
    except ValueError:
        return f"signal {-code}"


def _end_as(code: int) -> NoReturn:
    """End this process with the exit code of the supervisor, or with the stop signal that ended the supervisor."""
    standard_streams.flush()
    if code < 0 and -code in _STOPS:
        signal.signal(-code, signal.SIG_DFL)
        os.kill(os.getpid(), -code)  # PID 1 ignores this signal; then the next line ends the process
        os._exit(128 - code)
    os._exit(CRASHED if code < 0 else code)
