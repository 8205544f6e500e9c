"""A real systemd that runs services of a test: a user instance with a view of control groups of its own.

It needs root, for a mount namespace. There it finds one hierarchy of control groups, which limits and accounts nothing,
and in which it has a group of its own. Everything else of the machine stays as it is.
"""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from types import TracebackType

import pytest

from tests.support.daemons.daemon import wait_until

_START_SECONDS = 100.0
# For services: what cannot be set up inside a sandbox, and where they write what else the journal would get.
_DROP_IN = """
[Service]
ProtectControlGroups=no
ProtectKernelLogs=no
ProtectKernelTunables=no
StandardOutput=append:{folder}/stdout
StandardError=append:{folder}/stderr
"""
_PROGRAM = "/lib/systemd/systemd"

# The shell stays outside the group, which it removes at the end. $2: what else the namespace needs.
_BEGIN = """
eval "$2" || exit 77
mount -t tmpfs tmpfs /sys/fs/cgroup && mkdir /sys/fs/cgroup/systemd || exit 77
mount -t cgroup -o none,name=systemd cgroup /sys/fs/cgroup/systemd || exit 77
mount -t tmpfs tmpfs /run/systemd && mkdir /run/systemd/system || exit 77  # else it says that systemd runs nothing here
ln -s "$XDG_RUNTIME_DIR/systemd/private" /run/systemd/private  # scripts of packages call systemctl without --user
group=/sys/fs/cgroup/systemd/test-$$
mkdir "$group" || exit 77
sh -c 'echo $$ >"$0/cgroup.procs" && exec "$1" --user --log-target=console' "$group" "$1"
find "$group" -depth -type d -exec rmdir {} + 2>/dev/null || true
"""


class RealSystemd:
    """`ctl` is systemctl; `folder` a place that services may use. Skips the test where it cannot run.

    `prepare` is shell code that makes further mounts before it starts; $HOME is `folder`, $UNITS where units belong.
    With `own_network`, services see no network but a loopback device, which `prepare` has to switch on.
    """

    def __init__(self, prepare: str = "", *, own_network: bool = False) -> None:
        if os.geteuid() != 0 or sys.platform != "linux" or not Path(_PROGRAM).exists():
            pytest.skip("a systemd of one's own needs root, Linux and the package systemd")
        self.folder = Path(tempfile.mkdtemp(prefix="sd-"))  # short: there are Unix sockets in it
        self.units = self.folder / "config" / "systemd" / "user"
        (self.units / "service.d").mkdir(parents=True)  # for all services
        (self.units / "service.d" / "test.conf").write_text(_DROP_IN.format(folder=self.folder))
        self._runtime = self.folder / "run"
        self._runtime.mkdir(0o700)
        self._environ = {
            **{name: value for name, value in os.environ.items() if name != "BALANCER_ADMIN"},
            "HOME": str(self.folder),
            "XDG_RUNTIME_DIR": str(self._runtime),
            "XDG_CONFIG_HOME": str(self.folder / "config"),
            "DBUS_SESSION_BUS_ADDRESS": f"unix:path={self._runtime}/none",
            "UNITS": str(self.units),
        }
        namespaces = ["--mount", "--net"] if own_network else ["--mount"]
        with (self.folder / "systemd.log").open("wb") as log:
            self._process = subprocess.Popen(
                ["unshare", *namespaces, "--propagation", "private", "sh", "-c", _BEGIN, "sh", _PROGRAM, prepare],
                env=self._environ,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
            )
        private = self._runtime / "systemd" / "private"
        wait_until(lambda: private.exists() or self._process.poll() is not None, _START_SECONDS)
        if not private.exists():
            said = (self.folder / "systemd.log").read_text(errors="replace").strip()
            self.close()
            pytest.skip(f"systemd does not run here: {said[-300:]}")

    @property
    def process(self) -> int:
        """A process that is in its namespaces."""
        return self._process.pid

    def ctl(self, *words: str) -> subprocess.CompletedProcess[str]:
        """`systemctl`, with what it says."""
        return subprocess.run(
            ["systemctl", "--user", *words],
            env=self._environ,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    def shell(self, script: str, folder: Path, path: str) -> str:
        """Run `script` in its namespace as a person would, with this PATH. What it says; it has to succeed."""
        done = subprocess.run(
            ["nsenter", f"--target={self._process.pid}", "--mount", f"--wd={folder}", "sh", "-ec", script],
            env={**self._environ, "PATH": path},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=900,
            check=False,
        )
        assert done.returncode == 0, done.stdout + self.errors()
        return done.stdout

    def errors(self) -> str:
        """The last that services wrote to standard error."""
        path = self.folder / "stderr"
        return path.read_text()[-3000:] if path.exists() else ""

    def close(self) -> None:
        """End it and what it runs."""
        if self._process.poll() is None:
            self.ctl("exit")
            try:
                self._process.wait(_START_SECONDS)
            except subprocess.TimeoutExpired:
                os.killpg(self._process.pid, signal.SIGKILL)
                self._process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)

    def __enter__(self) -> RealSystemd:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()
