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
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import click
import pytest

from balancer.cli.main import main as commands
from tests.support.forking import zygote
from tests.support.forking.linux import COMMAND_LINE_MAX, fits_command_line
from tests.support.network.readable import is_readable

PROJECT = Path(__file__).resolve().parents[3]
TEST_PROGRAMS = (
    *("tests.support.origins.", "tests.support.cluster.", "tests.support.forking.self_report"),
    "tests.integration.coordination.real_member",
)
"""How the modules begin that may be forked, besides `balancer`."""

_COMMANDS = commands.list_commands(click.Context(commands))
_READ_AT_START = (
    *("PYTHON", "LD_", "MALLOC_", "GLIBC_", "LANG", "LC_", "TZ"),
    *("SSL_", "OPENSSL_", "PYDANTIC_", "COVERAGE_", "BALANCER_NO_"),
)
"""How the variables begin that the interpreter, a library or an import reads."""
_INHERITED_STATUS = ("Tgid", "Umask", "Uid", "Gid", "Groups", "NSpgid", "NSsid", "SigBlk", "SigIgn", "Cap", "Cpus")
_STREAMS = ("stdin", "stdout", "stderr")
_OFFERED = (
    *(*_STREAMS, "cwd", "env", "start_new_session", "pass_fds"),
    *("bufsize", "text", "universal_newlines", "encoding", "errors"),
)
"""The options of `Popen` that a fork can have."""

_real_start: Callable[..., None] = subprocess.Popen.__init__
_PARAMETERS = inspect.signature(_real_start).parameters


class Request(NamedTuple):
    words: list[str]
    folder: str
    environ: dict[str, str]
    new_session: bool
    passed: list[int]
    launcher: list[str]

    def encode(self) -> bytes:
        return json.dumps(self._asdict()).encode()


def _request_of(words: object, options: Mapping[str, Any]) -> Request | None:
    """Return None if this call of `Popen` asks for something that a zygote does not offer."""
    if not isinstance(words, list | tuple) or sys.executable not in words:
        return None
    begin = words.index(sys.executable)
    launcher, words = list(map(os.fsdecode, words[:begin])), list(map(os.fsdecode, words[begin:]))
    if words[1:2] != ["-m"] or not _changes_only_namespaces(launcher):
        return None
    if any(value != _PARAMETERS[name].default for name, value in options.items() if name not in _OFFERED):
        return None
    if any(map(os.isatty, _given_streams(options))):
        return None
    environ = os.environ if options.get("env") is None else options["env"]
    return Request(
        words=words,
        folder=os.path.realpath(options.get("cwd") or "."),
        environ={os.fsdecode(name): os.fsdecode(value) for name, value in environ.items()},
        new_session=options.get("start_new_session", False),
        passed=sorted({*options.get("pass_fds", ())} - {0, 1, 2}),
        launcher=launcher,
    )


def _changes_only_namespaces(launcher: list[str]) -> bool:
    match launcher:
        case [] | [_, "netns", "exec", _]:
            return True
        case [_, "netns", "exec", _, "sh", "-c", script, _]:
            *mounts, last = script.split(" && ")
            return last == 'exec "$@"' and all(command.startswith("mount ") for command in mounts)
    return False


@contextmanager
def _namespaces_of(launcher: list[str]) -> Iterator[list[int]]:
    """Yield the descriptors of the network and the mounts that a program behind `launcher` would get."""
    with ExitStack() as opened:
        files = []
        if launcher:
            with subprocess.Popen([*launcher, "cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as cat:
                assert cat.stdin is not None
                assert cat.stdout is not None
                cat.stdin.write(b".")
                assert cat.stdout.read(1), f"{launcher} has failed"
                files = [opened.enter_context(open(f"/proc/{cat.pid}/ns/{kind}", "rb")) for kind in ("net", "mnt")]
        yield [file.fileno() for file in files]


def _given_streams(options: Mapping[str, Any]) -> Iterator[int]:
    """For each standard stream, a descriptor or a constant such as PIPE."""
    for number, name in enumerate(_STREAMS):
        given = options.get(name)
        if given is None:
            yield number
        else:
            yield given if isinstance(given, int) else given.fileno()


@contextmanager
def _streams_for_fork(popen: subprocess.Popen[Any], options: Mapping[str, Any]) -> Iterator[list[int]]:
    """Yield the descriptors of the fork's standard streams. The pipes of `popen` now lead to them."""
    streams = list(_given_streams(options))
    with ExitStack() as opened:
        for number, name in enumerate(_STREAMS):
            if streams[number] == subprocess.STDOUT:
                streams[number] = streams[1]
            elif streams[number] == subprocess.DEVNULL:
                streams[number] = os.open(os.devnull, os.O_RDWR)
                opened.callback(os.close, streams[number])
            elif streams[number] == subprocess.PIPE:
                reading, writing = os.pipe()
                opened.callback(os.close, reading)
                opened.callback(os.close, writing)
                ours, streams[number] = (writing, reading) if name == "stdin" else (reading, writing)
                os.dup2(ours, getattr(popen, name).fileno(), inheritable=False)
        yield streams


def _program_of(request: Request) -> str | None:
    """Return the name of the zygote that has the code which a real start would find."""
    folder = Path(request.folder)
    match request.words[2:]:
        case ["balancer", command, *_] if command in _COMMANDS and folder.is_dir():
            has_package = (folder / "balancer").exists() or (folder / "balancer.py").exists()
            return f"balancer {command}" if folder == PROJECT or not has_package else None
        case [module, *_] if module.startswith(TEST_PROGRAMS) and folder == PROJECT:
            return module
    return None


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
        assert self._process.stdout is not None
        self.has_warned = is_readable(self._process.stdout, 0)

    def fork(self, request: Request, descriptors: list[int]) -> int:
        """Return the pid of a new child of this process."""
        ours, theirs = socket.socketpair()
        with ours:
            with theirs:
                socket.send_fds(self._requests, [request.encode()], [theirs.fileno(), *descriptors])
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

        def start(popen: subprocess.Popen[Any], args: Any, *positional: Any, **options: Any) -> None:
            request = None if positional else _request_of(args, options)
            if request is None or (found := self._zygote_for(request)) is None:
                _real_start(popen, args, *positional, **options)
                return
            # A stand-in completes the object. Its waits and signals then need only the pid of another child.
            _real_start(popen, ["/bin/true"], **options)
            os.waitpid(popen.pid, 0)
            popen.args = args
            with _streams_for_fork(popen, options) as streams, _namespaces_of(request.launcher) as namespaces:
                popen.pid = found.fork(request, [*streams, *request.passed, *namespaces])

        if self._usual != (present := _inheritance(os.environ)):
            self.close()
            self._usual = present
        self._daemons.clear()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(subprocess.Popen, "__init__", start)
            yield

    @staticmethod
    @contextmanager
    def real_starts() -> Iterator[None]:
        """For a part of `forking`."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(subprocess.Popen, "__init__", _real_start)
            yield

    def _zygote_for(self, request: Request) -> Zygote | None:
        program = _program_of(request)
        if program is None or _inheritance(request.environ) != self._usual:
            return None
        if not fits_command_line(request.words) or len(request.encode()) > zygote.MESSAGE_MAX:
            return None
        with self._lock:
            restarts = self._count_restarts(request) if program == "balancer run" else 0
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
