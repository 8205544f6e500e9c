"""Processes of a run: started on one core, measured through /proc, ended by their own pid."""

import math
import os
import signal
import socket
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

TICK = 1.0 / os.sysconf("SC_CLK_TCK")  # seconds per unit of utime and stime in /proc/PID/stat
_STOP_SECONDS = 10.0
_QUIET_SECONDS = 0.01  # the clock of a running process can stand still for a tick of the kernel
_QUIET_SHARE = 0.3  # of a core; timers need far less, and requests far more
_QUIET_LOOKS = 100
_HIGH_PRIORITY = -15  # as for nice(1)
_SYSTEM_FOLDERS = "/usr/local/sbin:/usr/sbin:/sbin"  # Debian keeps daemons where a user's PATH does not look


class RunError(Exception):
    """A run cannot go on: a program is missing, does not start, or answers wrongly."""


def environment() -> dict[str, str]:
    """Our environment with the system's sbin folders at the end of PATH."""
    return {**os.environ, "PATH": f"{os.environ.get('PATH', os.defpath)}:{_SYSTEM_FOLDERS}"}


@contextmanager
def on_core(core: int | None) -> Iterator[None]:
    """Children that start inside inherit the pin to `core`, if any; our own affinity comes back afterwards."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, before if core is None else {core})
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


def come_first() -> bool:
    """Give this process and all that it starts real-time priority. Other programs then hardly delay them.

    Returns False without the right to do so.
    """
    with suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
        return True
    return False


def prefer(root: int) -> bool:
    """Give a high priority to all threads of `root` and its descendants. Unlike with `come_first`, a busy one of them
    cannot block the others.

    Returns False without the right to do so.
    """
    try:
        for pid in tree(root):
            with suppress(FileNotFoundError, ProcessLookupError):  # it has ended, or the kernel has no such groups
                for thread in Path(f"/proc/{pid}/task").iterdir():
                    os.setpriority(os.PRIO_PROCESS, int(thread.name), _HIGH_PRIORITY)
                # The kernel shares the cores among sessions first, and `running` starts a session.
                Path(f"/proc/{pid}/autogroup").write_text(str(_HIGH_PRIORITY), encoding="ascii")
    except PermissionError:
        return False
    return True


@contextmanager
def running(
    argv: Sequence[str],
    *,
    core: int | None,
    folder: Path,
    stdout: Path | IO[bytes] | int,
    env: Mapping[str, str] | None = None,
) -> Iterator[subprocess.Popen[bytes]]:
    """`argv` on one core, or on any if `core` is None; ended with SIGTERM, then SIGKILL, with all its descendants. Its
    stderr goes to a file in `folder`.

    Raises RunError when the program is missing. A session of its own keeps Ctrl-C for us, so that we end it in order.
    `env`: its whole environment; None = `environment()`.
    """
    errors = folder / f"{Path(argv[0]).name}-{time.monotonic_ns()}.err"
    with errors.open("wb") as error_file:
        opened = stdout.open("ab") if isinstance(stdout, Path) else stdout
        try:
            with on_core(core):
                process = subprocess.Popen(
                    argv, cwd=folder, stdin=subprocess.DEVNULL, stdout=opened, stderr=error_file,
                    env=environment() if env is None else env, start_new_session=True, bufsize=0,
                )  # fmt: skip
        except FileNotFoundError as missing:
            raise RunError(
                f"{argv[0]} is not installed: apt-get install nginx-light haproxy wrk nghttp2-client"
            ) from missing
        finally:
            if isinstance(stdout, Path) and not isinstance(opened, int):
                opened.close()
    try:
        yield process
    finally:
        _end(process)
        if process.stdout is not None:
            process.stdout.close()


def _end(process: subprocess.Popen[bytes]) -> None:
    family = tree(process.pid)
    if process.poll() is None:
        process.terminate()
        try:
            process.wait(_STOP_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
    for pid, started in family.items():
        # A pid counts as ours only while its start time is the one that we saw: pids are used again.
        if pid != process.pid and _start_time(pid) == started:
            os.kill(pid, signal.SIGKILL)


def _stat(pid: int) -> list[str] | None:
    try:
        text = Path(f"/proc/{pid}/stat").read_text(encoding="ascii", errors="replace")
    except FileNotFoundError, ProcessLookupError:
        return None
    return text[text.rindex(")") + 2 :].split()  # from field 3, the state: a name may hold blanks


def _start_time(pid: int) -> int | None:
    fields = _stat(pid)
    return None if fields is None or fields[0] == "Z" else int(fields[19])


def tree(root: int) -> dict[int, int]:
    """pid -> start time of `root` and all its living descendants. O(processes of the machine)."""
    children: dict[int, list[tuple[int, int]]] = {}
    found: dict[int, int] = {}
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        fields = _stat(int(entry.name))
        if fields is None or fields[0] == "Z":
            continue
        pid, parent, started = int(entry.name), int(fields[1]), int(fields[19])
        children.setdefault(parent, []).append((pid, started))
        if pid == root:
            found[pid] = started
    queue = list(found)
    while queue:
        for pid, started in children.get(queue.pop(), ()):
            found[pid] = started
            queue.append(pid)
    return found


def cpu_seconds(root: int) -> float:
    """User + system seconds of `root` and its descendants so far, including those that ended and were reaped."""
    return math.fsum(cpu_seconds_by_process(root).values())


def cpu_seconds_by_process(root: int) -> dict[int, float]:
    """`cpu_seconds` by the pid of each living process. Ended children belong to their parent."""
    found: dict[int, float] = {}
    for pid in tree(root):
        fields = _stat(pid)
        with suppress(OSError):  # the process has ended
            own = _cpu_clock(pid)
            found[pid] = own + (sum(map(int, fields[13:15])) * TICK if fields else 0.0)  # cutime, cstime
    return found


def _cpu_clock(pid: int) -> float:
    """/proc has ticks of 10 ms, which is too coarse for a short run. This is exact: see clock_getcpuclockid(3)."""
    return time.clock_gettime((~pid << 3) | 2)


def wait_quiet(pids: Sequence[int]) -> None:
    """Wait until the processes have done the work that they have, but at most about a second."""

    def spent() -> float:
        seconds = 0.0
        for pid in pids:
            with suppress(OSError):  # the process has ended
                seconds += _cpu_clock(pid)
        return seconds

    for _ in range(_QUIET_LOOKS):
        before = spent()
        time.sleep(_QUIET_SECONDS)
        if spent() - before < _QUIET_SHARE * _QUIET_SECONDS:
            return


def resident_bytes(root: int, field: str = "Rss") -> int:
    """Resident memory of `root` and its descendants, exact (smaps_rollup; VmRSS lags behind on new kernels).

    With the `field` "Pss", a shared page is divided among its processes.
    """
    total = 0
    for pid in tree(root):
        for line in Path(f"/proc/{pid}/smaps_rollup").read_text(encoding="ascii").splitlines():
            if line.startswith(f"{field}:"):
                total += int(line.split()[1]) * 1024
    return total


def core_busy_seconds(core: int) -> float:
    """Seconds in which `core` did something, for whomever, since boot."""
    for line in Path("/proc/stat").read_text(encoding="ascii").splitlines():
        name, *fields = line.split()
        if name == f"cpu{core}":
            user, nice, system, _idle, _iowait, irq, softirq, steal = (int(field) for field in fields[:8])
            return (user + nice + system + irq + softirq + steal) * TICK
    raise RunError(f"this machine has no core {core}: two cores are needed, one for the proxy, one for the load")


def free_port(kind: socket.SocketKind = socket.SOCK_STREAM) -> int:
    """A port of 127.0.0.1 that was free a moment ago."""
    with socket.socket(type=kind) as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port


@contextmanager
def reserved_port() -> Iterator[int]:
    """A TCP port of 127.0.0.1 that the kernel gives to no other socket meanwhile. A server can still listen on it."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        yield holder.getsockname()[1]


def wait_listening(port: int, process: subprocess.Popen[bytes], folder: Path, seconds: float = 10.0) -> None:
    """Returns once `port` accepts; raises RunError with the program's own words when it ends or stays silent."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if process.poll() is not None:
            break
        with socket.socket() as probe:
            probe.settimeout(1.0)
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        time.sleep(0.02)
    raise RunError(f"{process.args!r} does not listen on port {port}: {said(folder)}")


def said(folder: Path) -> str:
    """The last lines of every stderr in `folder`."""
    lines: list[str] = []
    for path in sorted(folder.glob("*.err")):
        lines += path.read_text(encoding="utf-8", errors="replace").splitlines()[-8:]
    return " | ".join(lines) or "it wrote nothing to stderr"
