"""A daemon whose worker runs under callgrind, and the count of the instructions that the worker executes.

What depends on the clock is kept out of the count: the worker's loop has no timers (see startup/sitecustomize.py), the
supervisor is stopped while a load runs, and the access log is not read, so that its writer sleeps in a write.
"""

import os
import re
import select
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from loadtest.harness.load import PROXY_CORE
from loadtest.harness.processes import RunError, environment, free_port, running, said, tree
from loadtest.harness.templates import fill

_READY_SECONDS = 120.0  # Python starts slowly under valgrind
_CONTROL_SECONDS = 60.0
_PYTHON = """\
#!/bin/sh
case "$*" in
  *'{{"worker":'*)
    echo "$$ $PPID" >> {folder}/pids
    export MEASURED_WORKER=1
    exec valgrind --tool=callgrind --instr-atstart=no --separate-threads=yes \\
      --toggle-collect=find_name_in_mro --collect-atstart=yes --log-file={folder}/valgrind.log \\
      --callgrind-out-file={folder}/counts --vgdb-prefix={folder}/vgdb {python} "$@" ;;
esac
exec {python} "$@"
"""
"""The Python of the measured daemon: valgrind runs the worker, everything else runs as usual.

A worker is recognised by its orders, the last argument. The name of its module differs between versions.
"""
_HTTP2 = 'http2: {{bind: "127.0.0.1:{}", http2: true, limits: {{max_requests_per_connection: 1000000000}}}}'
_KEPT = ("HOME", "LANG", "PATH")  # the size of the environment moves the stack, and with it some counts


@dataclass(frozen=True, slots=True)
class CountedWorker:
    """The worker of a running daemon. `pid` is of the worker, and `folder` holds callgrind's files."""

    pid: int
    supervisor: int
    keeper: int
    folder: Path

    def isolate(self) -> None:
        """Stop the supervisor, so that it sends no messages to the worker."""
        os.kill(self.keeper, signal.SIGSTOP)  # or it would replace the supervisor
        os.kill(self.supervisor, signal.SIGSTOP)

    def begin(self) -> None:
        """Count from now on."""
        self._control("instrumentation", "on")
        self.take()

    def take(self, keep_as: str = "") -> int:
        """Instructions of the event loop's thread since `begin` or the last `take`. `keep_as` renames the profile."""
        before = set(self.folder.glob("counts.*-01"))
        self._control("dump")
        written = set(self.folder.glob("counts.*-01")) - before
        if len(written) != 1:
            raise RunError(f"callgrind wrote no counts: {(self.folder / 'valgrind.log').read_text()[-500:]}")
        profile = written.pop()
        total = re.search(r"^totals: (\d+)$", profile.read_text(encoding="utf-8"), re.MULTILINE)
        if total is None:
            raise RunError("callgrind wrote counts without their total")
        if keep_as:
            profile.rename(self.folder / keep_as)
        return int(total[1])

    def _control(self, *command: str) -> None:
        argv = ["vgdb", f"--pid={self.pid}", f"--vgdb-prefix={self.folder / 'vgdb'}", *command]
        try:
            subprocess.run(argv, capture_output=True, check=True, timeout=_CONTROL_SECONDS, env=environment())
        except subprocess.CalledProcessError as failed:
            raise RunError(f"valgrind cannot be controlled: {failed.stderr.decode(errors='replace')}") from failed


def require_valgrind() -> None:
    """Raise RunError where valgrind is missing."""
    if shutil.which("valgrind", path=environment()["PATH"]) is None:
        raise RunError("valgrind is not installed: apt-get install valgrind")


def has_key(source: Path, key: str) -> bool:
    """Whether the configuration of the version in `source` has this key. Modules move between versions; keys stay."""
    field = re.compile(rf"^ +{key}: ", re.MULTILINE)
    return any(field.search(path.read_text(encoding="utf-8")) for path in source.glob("balancer/config/**/*.py"))


def write_configuration(
    source: Path, folder: Path, ports: Sequence[int], certificate: tuple[Path, Path], *, traced: bool = False
) -> dict[str, int]:
    """Write balancer.yaml into `folder`, for backends at `ports`. Returns the ports of its listeners.

    A version without HTTP/2 has no listener `http2`. With `traced`, one request in a hundred is traced. No trace is
    sent, because the supervisor is stopped.
    """
    names = ("plain", "secure", "limited", *(("http2",) if has_key(source, "http2") else ()))
    listeners = {name: free_port() for name in names}
    values: dict[str, object] = {f"PORT{number + 1}": port for number, port in enumerate(ports)}
    values |= {name.upper(): port for name, port in listeners.items()}
    values |= {"CERT": certificate[0], "KEY": certificate[1], "RUNTIME": folder / "run"}
    has_limits = has_key(source, "rate_limits")
    values["LIMITS"] = "rate_limits: {many: {requests: 1000000/s}}" if has_limits else ""
    values["USELIMITS"] = "rate_limits: many" if has_limits else ""
    values["TRACING"] = f'tracing: {{collector: "http://127.0.0.1:{ports[0]}", sample: 1%}}' if traced else ""
    values["HTTP2LISTENER"] = _HTTP2.format(listeners["http2"]) if "http2" in listeners else ""
    fill("proxy/instructions/balancer.yaml", folder / "balancer.yaml", values)
    return listeners


@contextmanager
def counted_worker(python: str, source: Path, folder: Path, listeners: int) -> Iterator[CountedWorker]:
    """Start the balancer of `source` with balancer.yaml of `folder`; all of it is killed on leaving."""
    argv = [python, "-m", "balancer", "run", str(folder / "balancer.yaml")]
    reader, writer = os.pipe()
    with open(reader, "rb", buffering=0) as output, open(writer, "wb", buffering=0) as stdout:
        env = _environment(python, source, folder)
        with running(argv, core=PROXY_CORE, folder=folder, stdout=stdout, env=env) as process:
            try:
                _wait_ready(process, output.fileno(), listeners, folder)
                worker, supervisor = _pids(folder)
                _fill_pipe(stdout.fileno())
                yield CountedWorker(worker, supervisor, process.pid, folder)
                if _pids(folder) != (worker, supervisor):
                    raise RunError(f"the worker ended during the measurement: {said(folder)}")
            finally:
                for pid in tree(process.pid):  # it has nothing to finish, and without timers it could not
                    with suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)


def _environment(interpreter: str, source: Path, folder: Path) -> dict[str, str]:
    """The whole environment of the daemon. Makes the script that starts its processes."""
    python = folder / "python"
    python.write_text(_PYTHON.format(folder=folder, python=interpreter), encoding="utf-8")
    python.chmod(0o755)
    return {name: value for name, value in environment().items() if name in _KEPT} | {
        "PYTHONPATH": f"{Path(__file__).with_name('startup')}{os.pathsep}{source}",
        "PYTHONHASHSEED": "0",
        "MEASURED_PYTHON": str(python),
    }


def _wait_ready(process: subprocess.Popen[bytes], output: int, listeners: int, folder: Path) -> None:
    """Return once `balancer run` has printed its addresses."""
    deadline = time.monotonic() + _READY_SECONDS
    printed = b""
    while printed.count(b"listening ") < listeners or not printed.endswith(b"\n"):
        readable, _, _ = select.select([output], [], [], 0.1)
        if readable:
            printed += os.read(output, 65536)
        elif process.poll() is not None or time.monotonic() > deadline:
            raise RunError(f"`balancer run` ended or was not ready within {_READY_SECONDS:.0f} s: {said(folder)}")


def _pids(folder: Path) -> tuple[int, int]:
    """The worker's process and its parent, the supervisor: the latest that was started."""
    try:
        worker, supervisor = (folder / "pids").read_text(encoding="ascii").split()[-2:]
    except FileNotFoundError as missing:
        raise RunError(
            "no worker was started under valgrind: this version gives its workers other arguments"
        ) from missing
    return int(worker), int(supervisor)


def _fill_pipe(descriptor: int) -> None:
    """Leave no room in stdout: the access log's writer would wake up by the clock, and the loop would wake it."""
    while select.select([], [descriptor], [], 0)[1]:
        os.write(descriptor, b"\n" * select.PIPE_BUF)
