"""Lets `subprocess.Popen` fork our Python programs from zygotes, because imports are most of the cost of a start.

Invariant: a start is real unless a fork can have all that a new process would get from its caller.
"""

import inspect
import json
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from balancer.cli.main import main as commands
from tests.support.forking import zygote
from tests.support.forking.linux import COMMAND_LINE_MAX, fits_command_line
from tests.support.network.readable import is_readable

PROJECT = Path(__file__).resolve().parents[3]
HELPERS = ("tests.support.origins.", "tests.support.cluster.", "tests.support.forking.self_report")
"""How the modules begin that may be forked, besides `balancer`."""

_READ_AT_START = (
    *("PYTHON", "LD_", "MALLOC_", "GLIBC_", "LANG", "LC_", "TZ"),
    *("SSL_", "OPENSSL_", "PYDANTIC_", "COVERAGE_", "BALANCER_NO_"),
)
"""How the variables begin that the interpreter, a library or an import reads."""
_INHERITED_STATUS = ("Tgid", "Umask", "Uid", "Gid", "Groups", "NSpgid", "NSsid", "SigBlk", "SigIgn", "Cap", "Cpus")
_USUAL_OPTIONS = {
    **dict.fromkeys(("executable", "preexec_fn", "gid", "gids", "uid")),
    "shell": False,
    "close_fds": True,
    "restore_signals": True,
    "umask": -1,
    "process_group": -1,
}
_PIPE_ENDS = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")

execute_child = subprocess.Popen._execute_child
"""The step of `Popen` that creates the process. Pipes, waits and signals need only its pid."""
_SIGNATURE = inspect.signature(execute_child)


class Request(NamedTuple):
    words: list[str]
    folder: str
    environ: dict[str, str]
    new_session: bool
    streams: list[int]

    def encode(self) -> bytes:
        return json.dumps(self._asdict()).encode()


def _request_of(call: Mapping[str, Any]) -> Request | None:
    """Return None if the call of `execute_child` has options that a zygote does not offer."""
    if call["pass_fds"] or any(call[name] != usual for name, usual in _USUAL_OPTIONS.items()):
        return None
    if not isinstance(call["args"], list | tuple) or list(call["args"][:2]) != [sys.executable, "-m"]:
        return None
    environ = os.environ if call["env"] is None else call["env"]
    given = (call["p2cread"], call["c2pwrite"], call["errwrite"])
    return Request(
        words=list(map(os.fsdecode, call["args"])),
        folder=os.path.realpath(call["cwd"] or "."),
        environ={os.fsdecode(name): os.fsdecode(value) for name, value in environ.items()},
        new_session=call["start_new_session"],
        streams=[number if descriptor == -1 else descriptor for number, descriptor in enumerate(given)],
    )


def _program_of(request: Request) -> str | None:
    """Return the name of the zygote that has the code which a real start would find."""
    folder = Path(request.folder)
    match request.words[2:]:
        case ["balancer", command, *_] if command in commands.list_commands(None) and folder.is_dir():
            has_package = (folder / "balancer").exists() or (folder / "balancer.py").exists()
            return f"balancer {command}" if folder == PROJECT or not has_package else None
        case [module, *_] if module.startswith(HELPERS) and folder == PROJECT:
            return module
    return None


def _may_have_member(request: Request) -> bool:
    file = Path(request.folder, request.words[-1])
    return not file.is_file() or b"embedded" in file.read_bytes()


def _inheritance(environ: Mapping[str, str]) -> object:
    """What a child of this thread would get at its start, and a fork gets from its zygote."""
    thread = Path("/proc/thread-self")
    return (
        sys.executable,
        {name: value for name, value in environ.items() if name.startswith(_READ_AT_START)},
        [line for line in (thread / "status").read_text().splitlines() if line.startswith(_INHERITED_STATUS)],
        [os.readlink(thread / "ns" / kind) for kind in ("net", "mnt")],
        (thread / "limits").read_text(),
        os.getpriority(os.PRIO_PROCESS, 0),
    )


class Zygote:
    def __init__(self, program: str, environ: Mapping[str, str]) -> None:
        self._requests, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-m", zygote.__name__, str(theirs.fileno()), program, " " * COMMAND_LINE_MAX],
                cwd=PROJECT,
                env=environ,
                pass_fds=[theirs.fileno()],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
            )
        if self._requests.recv(zygote.MESSAGE_MAX) != zygote.READY:
            raise RuntimeError(f"the zygote of `{program}` has failed; --real-starts needs none:\n{self.close()}")
        self.has_warned = is_readable(self._process.stdout, 0)

    def fork(self, request: Request) -> int:
        """Return the pid of a new child of this process."""
        ours, theirs = socket.socketpair()
        with ours:
            with theirs:
                socket.send_fds(self._requests, [request.encode()], [theirs.fileno(), *request.streams])
            answer = ours.recv(zygote.MESSAGE_MAX)
        if not answer:
            raise RuntimeError(f"the fork of {request.words} has failed; --real-starts needs none")
        return int(answer)

    def close(self) -> str:
        """Return what it has printed. Its forks go on."""
        self._requests.close()
        self._process.kill()
        return self._process.communicate()[0].decode(errors="replace")


class Zygotes:
    """Each begins at the first start of its program, and serves later test files too."""

    def __init__(self) -> None:
        self._running: dict[tuple[str, int], Zygote] = {}
        self._lock = threading.Lock()
        self._usual: object = None
        self._daemons: list[tuple[str, list[str]]] = []

    @contextmanager
    def forking(self) -> Iterator[None]:
        """The present state of this process counts as usual. Starts in another state are real."""

        def execute(popen: subprocess.Popen[Any], *arguments: Any) -> None:
            call = _SIGNATURE.bind(popen, *arguments).arguments
            request = _request_of(call)
            found = request and self._zygote_for(request)
            if found is None:
                execute_child(popen, *arguments)
                return
            popen.pid = found.fork(request)
            popen._child_created = True
            popen._close_pipe_fds(*(call[name] for name in _PIPE_ENDS))

        if self._usual != (present := _inheritance(os.environ)):
            self.close()
            self._usual = present
        self._daemons.clear()
        subprocess.Popen._execute_child = execute
        try:
            yield
        finally:
            subprocess.Popen._execute_child = execute_child

    def _zygote_for(self, request: Request) -> Zygote | None:
        program = _program_of(request)
        if program is None or any(map(os.isatty, request.streams)) or _inheritance(request.environ) != self._usual:
            return None
        if not fits_command_line(request.words) or len(request.encode()) > zygote.MESSAGE_MAX:
            return None
        with self._lock:
            restarts = self._count_restarts(request) if program == "balancer run" else 0
            if restarts and _may_have_member(request):
                return None  # such a restart relies on the time of the imports: its member starts meanwhile
            key = (program, restarts % 2)  # saved state must not depend on the seed of `hash`
            if key not in self._running:
                self._running[key] = Zygote(program, request.environ)
        found = self._running[key]
        return None if found.has_warned else found  # the test must see what the imports print

    def _count_restarts(self, request: Request) -> int:
        daemon = (request.folder, request.words)
        self._daemons.append(daemon)
        return self._daemons.count(daemon) - 1

    def close(self) -> None:
        while self._running:
            self._running.popitem()[1].close()
