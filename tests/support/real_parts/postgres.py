"""A PostgreSQL of its own for tests: `with Postgres() as server: ...`."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from pwd import getpwnam
from types import TracebackType

from tests.support.daemons.daemon import wait_until
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program

USER = "tester"
_OTHER = "nobody"  # PostgreSQL refuses to run as root


class Postgres:
    """A running server with an empty database `postgres`, which `USER` may enter without a password."""

    def __init__(self) -> None:
        programs = require_program("postgres").parent
        self.folder = Path(tempfile.mkdtemp(prefix="balancer-postgres-"))
        account: dict[str, object] = {}
        if os.geteuid() == 0:
            other = getpwnam(_OTHER)
            os.chown(self.folder, other.pw_uid, other.pw_gid)
            account = {"user": other.pw_uid, "group": other.pw_gid, "extra_groups": ()}
        (self.port,) = free_ports(1)
        data = self.folder / "data"
        log = (self.folder / "log").open("wb")
        create = [str(programs / "initdb"), "-D", str(data), "-U", USER, "--auth=trust", "--no-sync", "--locale=C"]
        subprocess.run(create, check=True, stdout=log, stderr=log, cwd="/", timeout=60, **account)  # type: ignore[call-overload]
        options = {"port": self.port, "listen_addresses": "127.0.0.1", "unix_socket_directories": "", "fsync": "off"}
        settings = [word for name, value in options.items() for word in ("-c", f"{name}={value}")]
        self._process = subprocess.Popen(  # type: ignore[call-overload]
            [str(programs / "postgres"), "-D", str(data), *settings], stdout=log, stderr=log, cwd="/", **account
        )
        log.close()
        assert wait_until(lambda: b"ready to accept" in (self.folder / "log").read_bytes(), 60)

    def __enter__(self) -> Postgres:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._process.terminate()
        self._process.wait(30)
        shutil.rmtree(self.folder, ignore_errors=True)


def client(program: str, address: tuple[str, int], *arguments: str) -> list[str]:
    """The command for a client program that connects to `address`."""
    host, port = address
    return [str(require_program(program)), "-h", host, "-p", str(port), "-U", USER, "-d", "postgres", *arguments]


class Session:
    """A psql that stays connected. `ask` returns the lines of an answer."""

    def __init__(self, address: tuple[str, int]) -> None:
        self._process = subprocess.Popen(
            client("psql", address, "--no-psqlrc", "--quiet", "--no-align", "--tuples-only"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def ask(self, statement: str) -> list[str]:
        """Run statements, and return what they print."""
        stdin, stdout = self._process.stdin, self._process.stdout
        assert stdin is not None
        assert stdout is not None
        stdin.write(f"{statement}\n\\echo -- end\n")
        stdin.flush()
        lines: list[str] = []
        while (line := stdout.readline().rstrip("\n")) != "-- end":
            assert self._process.poll() is None, "\n".join(lines)
            lines.append(line)
        return lines

    def close(self) -> None:
        """Disconnect."""
        self._process.communicate("\\q\n", timeout=30)
