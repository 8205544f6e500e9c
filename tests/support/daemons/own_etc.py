"""An /etc/hosts of a test's own, which only the programs see that the test starts.

They run in a mount namespace of their own, in which this file and an nsswitch.conf that asks no name server lie over
those of the machine. Root can do that, and everybody else where the kernel gives ordinary users namespaces.
"""

import os
import shutil
import subprocess
from collections.abc import Sequence
from functools import cache
from pathlib import Path

import pytest

from tests.support.real_parts.programs import in_ci

_SIZE = 4096
_NAMESPACE = ("unshare", "--mount") if os.geteuid() == 0 else ("unshare", "--map-root-user", "--mount")


class OwnHosts:
    """`launcher`: a command that starts the one behind it so that it sees these hosts.

    Without namespaces the test is skipped, and fails when CI is set.
    """

    def __init__(self, folder: Path) -> None:
        if not _can_have_namespaces():
            reason = "no mount namespace can be had here"
            pytest.fail(reason, pytrace=False) if in_ci() else pytest.skip(reason)
        self._hosts = folder / "hosts"
        self._hosts.write_bytes(bytes(_SIZE))
        self.set()
        (folder / "nsswitch.conf").write_text("hosts: files\n")
        mounts = " && ".join(f'mount --bind "{folder / name}" /etc/{name}' for name in ("hosts", "nsswitch.conf"))
        self.launcher: Sequence[str] = (*_NAMESPACE, "sh", "-c", f'{mounts} && exec "$@"', "sh")

    def set(self, **addresses: Sequence[str]) -> None:
        """From now on these names have these addresses; localhost has both of its own."""
        known = {"localhost": ["::1", "127.0.0.1"], **addresses}
        text = "".join(f"{address} {name}\n" for name, found in known.items() for address in found)
        with self._hosts.open("r+b") as file:  # the same file, in one write: a reader sees the old or the new one
            file.write(text.encode().ljust(_SIZE, b"\n"))


@cache
def _can_have_namespaces() -> bool:
    command = (*_NAMESPACE, "sh", "-c", "mount --bind /etc/hosts /etc/hosts")
    if shutil.which("unshare") is None:
        return False
    return subprocess.run(command, capture_output=True, check=False).returncode == 0
