"""A real `balancer run` for tests: `with Daemon(configuration, tmp_path) as daemon: ...`."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from pathlib import Path
from types import TracebackType
from typing import Any
from urllib.parse import urlsplit

import yaml

from balancer.daemon.privileges.runtime_dir import GENERATED_TOKEN
from tests.support.cluster.engines import with_engine
from tests.support.daemons.generated_token import generated_token

READY_SECONDS = 100.0
STOP_SECONDS = 60.0
_WRITER_SECONDS = _KILL_SECONDS = 5.0
_MEMBER = "balancer.daemon.member"
_FUTEX = (b"202", b"98")  # the number of the system call on x86-64 and on ARM
_FIRST_PAUSE, _LONGEST_PAUSE = 0.01, 0.05  # seconds between two checks of a condition


class DaemonFailedError(AssertionError):
    """The daemon ended before it was ready, or did not become ready in time. Carries what it said."""


class AdminAddress(tuple[str, int]):
    """Host and port. `queries.get` sends the generated token to such an address."""

    daemon: Daemon


class Daemon:
    """`balancer run` with a configuration written to `folder`, ready when the constructor returns.

    `configuration` is a mapping, or YAML text. Unless it says otherwise the admin address is a free port, the
    runtime folder lies in `folder`, nothing waits at the stop (`shutdown_delay`) and the access log is off. A
    member of a cluster has the engine of this test run.
    `listening` has the URLs of each listener by its name. `launcher`: a command that starts the one behind it, and
    `descriptors` what that inherits. `output` is a descriptor that replaces the files for stdout and stderr.
    """

    expects_internal_errors = False

    def __init__(
        self,
        configuration: Mapping[str, Any] | str,
        folder: Path,
        *,
        environ: Mapping[str, str] | None = None,
        current_folder: Path | None = None,
        launcher: Sequence[str] = (),
        program: Sequence[str] = (),
        descriptors: Collection[int] = (),
        output: int | None = None,
        ready_within: float = READY_SECONDS,
    ) -> None:
        self.folder = folder
        self.config_path = folder / "balancer.yaml"
        self.runtime_dir = folder / "run"
        self._out, self._err = folder / "stdout", folder / "stderr"
        self.write(configuration)
        # Appended: a second daemon in the same folder must not wipe what the first one said.
        with self._out.open("ab") as out, self._err.open("ab") as err:
            self._said_before = out.tell()
            self.process = subprocess.Popen(
                [*launcher, *(program or (sys.executable, "-m", "balancer")), "run", str(self.config_path)],
                pass_fds=descriptors,
                stdin=subprocess.DEVNULL,
                stdout=out if output is None else output,
                stderr=err if output is None else output,
                env={**os.environ, **(environ or {})},
                cwd=current_folder,
            )
        self._log_start = self._log_read = 0
        self._events: list[dict[str, Any]] = []
        self.listening: dict[str, list[str]] = {}
        self.admin = ""
        if ready_within:
            try:
                self._wait_ready(ready_within)
            except BaseException:
                self.kill()
                raise

    def write(self, configuration: Mapping[str, Any] | str) -> None:
        """Write the file, with the defaults of the constructor. With `runtime_dir` None, it has no such key."""
        text = configuration if isinstance(configuration, str) else as_yaml(configuration)
        self.config_path.write_text(self.with_defaults(text).replace("\nruntime_dir: null\n", "\n"))

    def with_defaults(self, text: str) -> str:
        """The text of a configuration file with the defaults of the constructor."""
        given = yaml.load(text, yaml.CSafeLoader)
        given = given if isinstance(given, dict) else {}
        defaults = {
            "runtime_dir": str(self.runtime_dir),
            "admin": {"bind": "127.0.0.1:0"},
            "shutdown_delay": "10ms",
            "log": {"access": "off"},
        }
        if os.geteuid() == 0:  # otherwise routes send only the files that every account can read
            defaults["user"] = "root"
        missing = {key: value for key, value in defaults.items() if key not in given}
        return with_engine(text).rstrip("\n") + "\n" + (yaml.safe_dump(missing) if missing else "")

    def _wait_ready(self, seconds: float) -> None:
        if not wait_until(lambda: self.is_ready() or self.process.poll() is not None, seconds):
            raise DaemonFailedError(f"not ready after {seconds:g} s:\n{self.stderr}")
        if not self.is_ready():
            raise DaemonFailedError(f"ended with {self.process.returncode} before it was ready:\n{self.stderr}")

    def is_ready(self) -> bool:
        """It has said where it listens; `listening` and `admin` are set then."""
        listening: dict[str, list[str]] = {}
        for line in self.stdout.splitlines():
            match line.split(" "):
                case ["listening", name, url]:
                    listening.setdefault(name, []).append(url)
                case ["admin", url]:
                    self.listening, self.admin = listening, url
                    return True
        return False

    # ---- what it says

    @property
    def stdout(self) -> str:
        """What this daemon has written to standard output so far."""
        self.wait_for_writers()
        return self._out.read_bytes()[self._said_before :].decode()

    @property
    def stderr(self) -> str:
        """What daemons in this folder have written to standard error so far, or since `forget`."""
        self.wait_for_writers()
        return self._err.read_bytes()[self._log_start :].decode()

    def forget(self) -> None:
        """Leave out of `stderr` and `events` what was logged until now."""
        self.wait_for_writers()
        self._log_start = self._log_read = self._err.stat().st_size
        self._events = []

    def events(self, name: str | None = None, **expected: object) -> list[dict[str, Any]]:
        """The events logged so far, all or those of one name. Only for `log.format` json or auto.

        A shared daemon also has the events of earlier tests. `expected` has values of fields that exclude them.
        """
        self.wait_for_writers()
        with self._err.open("rb") as file:
            file.seek(self._log_read)
            new = file.read()
        lines = new[: new.rfind(b"\n") + 1].splitlines(keepends=True)  # the last line may be half written
        self._log_read += sum(map(len, lines))
        self._events += [json.loads(line) for line in lines if line.startswith(b"{")]
        named = (event for event in self._events if name is None or event["event"] == name)
        return [event for event in named if all(event.get(key) == value for key, value in expected.items())]

    def wait_for_writers(self) -> None:
        """Wait until the files have all lines that were logged before this call. Threads write them a moment later."""
        if self.process.returncode is None:
            for writer in _stream_writers(self.process.pid):
                wait_until(partial(_is_idle, writer), _WRITER_SECONDS)

    def address(self, listener: str) -> tuple[str, int]:
        """Host and port of a listener's first TCP bind."""
        parts = urlsplit(next(url for url in self.listening[listener] if not url.startswith("unix:")))
        assert parts.hostname is not None
        assert parts.port is not None
        return parts.hostname, parts.port

    @property
    def admin_address(self) -> AdminAddress:
        """Host and port of the admin address."""
        parts = urlsplit(self.admin)
        assert parts.hostname is not None
        assert parts.port is not None
        address = AdminAddress((parts.hostname, parts.port))
        address.daemon = self
        return address

    @property
    def token(self) -> str | None:
        """The generated token. None if the file names a token, or if the release generates none."""
        with suppress(FileNotFoundError):  # this also works while the supervisor is frozen
            return (self.runtime_dir / GENERATED_TOKEN).read_text().strip()
        return generated_token(self.admin)

    @property
    def admin_headers(self) -> dict[str, str]:
        """The headers of a script's request to the admin API."""
        token = self.token
        return {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})

    # ---- its processes

    @property
    def pid(self) -> int:
        """The supervisor, the newest where there are several; `process` is its keeper. 0 = it has ended."""
        return max(self.supervisors(), key=_started, default=0)

    def supervisors(self) -> list[int]:
        """The supervisor in charge, and those that step down."""
        return children_of(self.process.pid)

    def workers(self, supervisor: int | None = None) -> dict[int, int]:
        """Worker number -> pid, of the worker processes of a supervisor (that in charge) that live now."""
        return dict(self.worker_processes(supervisor))

    def worker_processes(self, supervisor: int | None = None) -> list[tuple[int, int]]:
        """Number and pid of each. A worker that is about to end may have the number of its successor."""
        found = []
        for pid in children_of(supervisor or self.pid):
            arguments = _arguments(pid)
            if arguments and arguments[0].startswith("balancer: worker "):
                found.append((int(arguments[0].split()[-1]), pid))
            elif "balancer.daemon.worker" in arguments:  # of an earlier release, or without a fork server
                found.append((int(json.loads(arguments[-1])["worker"]), pid))
        return found

    @property
    def fork_server(self) -> int:
        """That of the supervisor in charge. A new fork has the same title for a moment."""
        titled = [pid for pid in children_of(self.pid) if _arguments(pid) == ["balancer: fork server"]]
        return min(titled, key=_started)

    # ---- its end

    def stop(self, number: signal.Signals = signal.SIGTERM, timeout: float = STOP_SECONDS) -> int:
        """Ask the supervisor to stop, wait, and give its exit code."""
        if self.process.poll() is None:
            self.process.send_signal(number)
        return self.process.wait(timeout)

    def kill(self) -> None:
        """Leave no process of it, whatever state it is in."""
        supervisors = self.supervisors() if self.process.poll() is None else []
        processes = [*supervisors, *(pid for one in supervisors for pid in self.workers(one).values())]
        # A member stops by itself when its supervisor is gone, but still votes and writes until then.
        members = [pid for one in supervisors for pid in children_of(one) if _MEMBER in _arguments(pid)]
        self.process.kill()
        self.process.wait()
        for pid in processes:
            if any("balancer" in argument for argument in _arguments(pid)):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        processes += members
        wait_until(lambda: not any(map(is_alive, processes)), _KILL_SECONDS)  # the next daemon may need their ports
        self._assert_no_internal_error()

    def _assert_no_internal_error(self) -> None:
        """The daemon survives these errors, so nothing else would fail the test."""
        if not self.expects_internal_errors and self._err.is_file():
            lines = self._err.read_bytes().splitlines()
            errors = [
                line for line in lines if b'"event": "task.failed"' in line or b'"event": "daemon.crashed"' in line
            ]
            assert not errors, errors[0].decode()

    def __enter__(self) -> Daemon:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.kill()


def as_yaml(configuration: Mapping[str, Any]) -> str:
    return yaml.dump(dict(configuration), Dumper=yaml.CSafeDumper, sort_keys=False)


def wait_until(condition: Callable[[], object], seconds: float) -> bool:
    """Check `condition` until it holds, for about `seconds`. Returns whether it held.

    The last check begins after that time, so a stall of this process cannot use up the time with one old result.
    The pauses grow, because many checks cost CPU time: a request for all metrics, or a whole command.
    """
    until, pause = time.monotonic() + seconds, _FIRST_PAUSE
    while True:
        is_last = time.monotonic() >= until
        if condition():
            return True
        if is_last:
            return False
        time.sleep(pause)
        pause = min(pause * 1.2, _LONGEST_PAUSE)


def children_of(pid: int) -> list[int]:
    """The living child processes of `pid`."""
    listed = _listed_children(pid)
    while listed != (again := _listed_children(pid)):  # while one child ends, the kernel's list can skip another
        listed = again
    return list(filter(is_alive, listed))


def _listed_children(pid: int) -> list[int]:
    return sorted({int(child) for thread in _threads(pid) for child in _read(f"{thread}/children").split()})


def _threads(pid: int) -> list[str]:
    """Their folders in /proc."""
    try:
        return [f"/proc/{pid}/task/{task}" for task in os.listdir(f"/proc/{pid}/task")]
    except OSError:
        return []


def _stream_writers(pid: int) -> Iterator[str]:
    """The folders in /proc of the threads that write the standard streams of a process and its descendants."""
    for thread in _threads(pid):
        if _read(f"{thread}/comm").startswith(b"log-std"):
            yield thread
    for child in _read(f"/proc/{pid}/task/{pid}/children").split():
        yield from _stream_writers(int(child))


def _is_idle(thread: str) -> bool:
    """The writer waits for lines, is paused, or has ended. Its wait for lines has no timeout."""
    call = _read(f"{thread}/syscall").split()
    if not call or (call[0] in _FUTEX and call[4] == b"0x0" and not _is_static(thread, int(call[1], 16))):
        return True
    return _read(f"{thread}/stat").rpartition(b")")[2][1:2] in (b"T", b"t", b"Z", b"")


@lru_cache
def _is_static(thread: str, address: int) -> bool:
    """The address lies in the data of a program file. So do the locks at which a busy thread hands over the GIL."""
    with suppress(OSError), open(f"{thread}/maps", "rb") as mappings:
        for line in mappings:
            start, end = (int(number, 16) for number in line.split()[0].split(b"-"))
            if start <= address < end:
                return b"/" in line
    return False


def _read(path: str) -> bytes:
    try:
        with open(path, "rb", buffering=0) as file:
            return file.read(4096)
    except OSError:
        return b""


def is_alive(pid: int) -> bool:
    """The process exists and is no zombie."""
    fields = _stat(pid)
    return bool(fields) and fields[0] != "Z"


def _stat(pid: int) -> list[str]:
    """The fields of /proc/PID/stat from the state on; empty when there is no such process."""
    try:
        with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:  # much cheaper than `Path.read_text`
            return file.read(4096).rpartition(b")")[2].decode().split()
    except OSError:
        return []


def _started(pid: int) -> int:
    """When a process started, in clock ticks."""
    fields = _stat(pid)
    return int(fields[19]) if fields else 0


def _arguments(pid: int) -> list[str]:
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes().decode().rstrip("\0").split("\0")
    except OSError:
        return []
