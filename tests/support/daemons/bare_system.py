"""Debian systems in folders, with nothing but the essential packages. Programs run in them as on a new machine.

The mounts of a system exist only in the mount namespaces of the programs that run in it, so they end with them.
"""

import ctypes
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.daemons.real_systemd import RealSystemd
from tests.support.real_parts.programs import require_program

_PATIENCE = 600.0  # seconds, for a download of packages
_ENVIRON = {
    "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/root",
    "LC_ALL": "C.UTF-8",
    "DEBIAN_FRONTEND": "noninteractive",
}
_CLONE_NEWNET = 0x40000000

_ENTER = """
mount -t overlay overlay -o "$0" "$1" && mount -t proc proc "$1/proc" && mount --rbind /dev "$1/dev" && exec chroot "$@"
"""
# The programs and settings of the system replace those of this machine. The commands of its package scripts reach
# systemd as that of the whole system, which has only the units that packages install from now on.
_BOOT = """
ip link set lo up && mount -t overlay overlay -o "{options}" "{root}" &&
mount -t tmpfs -o mode=755 tmpfs /run && mkdir /run/systemd /run/lock &&
for name in root opt var etc usr; do mount --bind "{root}/$name" "/$name" || exit 77; done
mount --bind "$UNITS" /etc/systemd/system && mount -t tmpfs tmpfs /usr/lib/systemd/system
export SYSTEMD_UNIT_PATH="$UNITS:/usr/lib/systemd/user:/usr/lib/systemd/system"
# From version 254 on, a user instance answers these settings with a user namespace, which has no account but root.
if [ "$(systemctl --version | head -n 1 | cut -d ' ' -f 2)" -ge 254 ]; then
    printf '%s\\n' '[Service]' ProtectSystem=no PrivateDevices=no ProtectClock=no ProtectKernelModules=no \\
        >"$UNITS/service.d/accounts.conf"
fi
"""


class BareSystem:
    """A system that consists of the files in the folders `below` and of its changes to them, which are in `folder`.

    Run one program at a time in it.
    """

    def __init__(self, folder: Path, *below: Path) -> None:
        self._below = below
        self._changes, self._work, self._root = (folder / name for name in ("changes", "work", "root"))
        for path in (self._changes, self._work, self._root):
            path.mkdir(parents=True)

    @classmethod
    def new(cls, folder: Path, suite: str) -> BareSystem:
        """Create a system of this release of Debian, such as bookworm."""
        command = [str(require_program("debootstrap")), "--variant=minbase", suite, str(folder / "debian")]
        done = subprocess.run(command, capture_output=True, text=True, timeout=_PATIENCE, check=False)
        assert done.returncode == 0, done.stdout[-2000:] + done.stderr
        system = cls(folder, folder / "debian")
        system.run("apt-get update")
        return system

    def another(self, folder: Path) -> BareSystem:
        """Create a system that has the files of this one. Do not change this one afterwards."""
        return BareSystem(folder, self._changes, *self._below)

    def path(self, name: str) -> Path:
        """Return where to write a file of the system while no program runs in it."""
        path = self._changes / name.lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        return path

    def command(self, *words: str, **environ: str) -> list[str]:
        """Return a command line that runs `words` in the system. Its process becomes that of the program."""
        variables = [f"{name}={value}" for name, value in {**_ENVIRON, **environ}.items()]
        enter = ["unshare", "--mount", "--propagation", "private", "sh", "-c", _ENTER, self._options, str(self._root)]
        return [*enter, "env", "-i", *variables, *words]

    def run(self, script: str, **environ: str) -> str:
        """Run shell commands as root, which have to succeed. Returns what they print."""
        done = subprocess.run(
            self.command("sh", "-exc", script, **environ),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=_PATIENCE,
            check=False,
        )
        assert done.returncode == 0, done.stdout[-5000:]
        return done.stdout

    def boot(self) -> RealSystemd:
        """Start the systemd that is installed in the system. Its services have a network of their own."""
        return RealSystemd(_BOOT.format(options=self._options, root=self._root), own_network=True)

    @property
    def _options(self) -> str:
        below = ":".join(map(str, self._below))
        return f"lowerdir={below},upperdir={self._changes},workdir={self._work}"


@contextmanager
def network_of(process: int) -> Iterator[None]:
    """Let this thread, and the threads and processes that it starts, use the network of another process."""
    with open("/proc/thread-self/ns/net") as ours, open(f"/proc/{process}/ns/net") as theirs:
        _enter_network(theirs.fileno())
        try:
            yield
        finally:
            _enter_network(ours.fileno())


def _enter_network(descriptor: int) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.setns(descriptor, _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "setns")
