"""Real containers by Podman, with an API on a Unix socket and with images and state in a folder of its own."""

import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path
from types import TracebackType

import pytest

from tests.support.containers import container_application
from tests.support.daemons.daemon import wait_until
from tests.support.real_parts.programs import require_program

PORT = 8000
APPLICATION = container_application.__file__
_IMAGE = "application:1"
_PATIENCE = 60.0
_CONTAINERS = """
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1000:1000"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
"""
_STORAGE = """
[storage]
driver = "overlay"
graphroot = "{folder}/store"
runroot = "{folder}/run"
"""


def settings(folder: Path) -> dict[str, str]:
    """Return the environment in which `podman` keeps images and state in `folder`, and needs little of the machine."""
    (folder / "containers.conf").write_text(_CONTAINERS)
    (folder / "storage.conf").write_text(_STORAGE.format(folder=folder))
    files = {"CONTAINERS_CONF": "containers.conf", "CONTAINERS_STORAGE_CONF": "storage.conf"}
    return {variable: str(folder / name) for variable, name in files.items()}


class Podman:
    """`run` starts an application that answers its name, and finishes its requests after SIGTERM.

    The image is empty: containers see the Python of this machine.
    """

    def __init__(self) -> None:
        self._program = str(require_program("podman"))
        require_program("runc")
        if os.geteuid():
            pytest.skip("containers with a network of their own need root")
        self._folder = folder = Path(tempfile.mkdtemp(prefix="pod"))  # Podman refuses the long paths of pytest
        self._environ = os.environ | settings(folder)
        self.socket = folder / "podman.sock"
        self._log = (folder / "service.log").open("wb")
        self._service: subprocess.Popen[bytes] | None = None
        self._call("import", str(_root(folder / "root.tar")), _IMAGE)
        self.open()

    # ---- the API

    def open(self) -> None:
        """Start the API."""
        address = f"unix://{self.socket}"
        command = [self._program, "system", "service", "--time=0", address]
        self._service = subprocess.Popen(command, env=self._environ, stdout=self._log, stderr=self._log)
        assert wait_until(self.socket.exists, _PATIENCE)

    def close_api(self) -> None:
        """End the API. The containers go on."""
        if self._service is not None:
            self._service.terminate()
            self._service.wait(_PATIENCE)
            self._service = None
        self.socket.unlink(missing_ok=True)

    # ---- containers

    def run(self, name: str, *labels: str) -> None:
        """Start a container."""
        python = Path(sys.executable).resolve()
        folders = {"/usr", "/etc/ld.so.cache", os.path.realpath(sys.base_prefix), str(Path(APPLICATION).parent)}
        self._call(
            *("run", "--detach", "--name", name, "--hostname", name, "--expose", str(PORT)),
            *(word for folder in sorted(folders) for word in ("--volume", f"{folder}:{folder}:ro")),
            *(word for label in ("traefik.enable=true", *labels) for word in ("--label", label)),
            *(_IMAGE, str(python), "-I", APPLICATION, str(PORT)),
        )

    def stop(self, name: str) -> None:
        """Stop a container as `docker stop` does, and remove it."""
        self._call("stop", "--time", "20", name)
        self._call("rm", name)

    def _call(self, *words: str) -> None:
        command = [self._program, *words]
        done = subprocess.run(command, env=self._environ, capture_output=True, timeout=_PATIENCE, check=False)
        assert done.returncode == 0, done.stderr.decode()

    def __enter__(self) -> Podman:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._call("rm", "--all", "--force", "--time", "0")
        self.close_api()
        self._log.close()
        shutil.rmtree(self._folder, ignore_errors=True)


def _root(path: Path) -> Path:
    """An archive with the folders of an empty system, whose programs lie in /usr."""
    with tarfile.open(path, "w") as archive:
        for name in ("usr", "etc", "tmp", "proc", "sys", "dev"):
            folder = tarfile.TarInfo(name)
            folder.type, folder.mode, folder.mtime = tarfile.DIRTYPE, 0o755, int(time.time())
            archive.addfile(folder)
        for name in ("bin", "lib", "lib64"):
            link = tarfile.TarInfo(name)
            link.type, link.linkname = tarfile.SYMTYPE, f"usr/{name}"
            archive.addfile(link)
    return path
