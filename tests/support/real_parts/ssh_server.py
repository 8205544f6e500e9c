"""An OpenSSH server of its own for tests, with keys that only this test has: `with SshServer(folder) as server`."""

import os
import subprocess
from contextlib import suppress
from pathlib import Path
from pwd import getpwuid
from types import TracebackType

from tests.support.daemons.daemon import wait_until
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program

_SETTINGS = """
ListenAddress 127.0.0.1
Port {port}
HostKey {folder}/host
AuthorizedKeysFile {folder}/user.pub
PidFile none
StrictModes no
UsePAM no
PasswordAuthentication no
PermitRootLogin yes
"""


class EchoSession:
    """A login in which a `cat` sends each line back."""

    def __init__(self, command: list[str]) -> None:
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def answers(self, line: str) -> bool:
        """Whether the line comes back."""
        stdin, stdout = self._process.stdin, self._process.stdout
        assert stdin is not None
        assert stdout is not None
        stdin.write(f"{line}\n")
        return stdout.readline() == f"{line}\n"

    def close(self) -> int:
        """End the login. Returns the exit code of ssh."""
        self._process.communicate(timeout=30)
        return self._process.returncode


class SshServer:
    """A running sshd. The user of the test may log in."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        (self.port,) = free_ports(1)
        for name in ("host", "user"):
            command = [str(require_program("ssh-keygen")), "-q", "-t", "ed25519", "-N", "", "-f", str(folder / name)]
            subprocess.run(command, check=True, timeout=30)
        (folder / "sshd.conf").write_text(_SETTINGS.format(port=self.port, folder=folder))
        if os.geteuid() == 0:  # Debian creates this empty folder when it starts its own sshd
            with suppress(FileExistsError):
                os.mkdir("/run/sshd", 0o755)
        self._log = folder / "sshd.log"
        with self._log.open("wb") as log:
            command = [str(require_program("sshd")), "-D", "-e", "-f", str(folder / "sshd.conf")]
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=log)
        assert wait_until(lambda: b"listening on" in self._log.read_bytes(), 30), self._log.read_text()

    def session(self, address: tuple[str, int]) -> EchoSession:
        """Log in at `address`."""
        host, port = address
        options = ("UserKnownHostsFile=/dev/null", "StrictHostKeyChecking=no", "IdentitiesOnly=yes", "LogLevel=ERROR")
        command = [str(require_program("ssh")), "-F", "none", "-i", str(self._folder / "user"), "-p", str(port)]
        command += [word for option in options for word in ("-o", option)]
        user = getpwuid(os.geteuid()).pw_name
        return EchoSession([*command, f"{user}@{host}", "cat"])

    def __enter__(self) -> SshServer:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._process.terminate()
        self._process.wait(30)
