"""The real logrotate rotates an access log, with the `postrotate` lines that packages of other servers ship."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from pwd import getpwnam
from tempfile import TemporaryDirectory

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE, get
from tests.support.real_parts.programs import require_program

pytestmark = [pytest.mark.ci, pytest.mark.real_part("logrotate")]


@pytest.fixture
def folder() -> Iterator[Path]:
    """A folder that all users may enter. The folders of pytest are closed to other users."""
    with TemporaryDirectory() as name:
        for each in (Path(name), Path(name, "etc"), Path(name, "log")):
            each.mkdir(exist_ok=True)
            each.chmod(0o755)
        yield Path(name)


def configuration(log: Path, **more: object) -> dict[str, object]:
    routes = [{"name": "all", "respond": {"body": "hello"}}]
    listeners = {"web": {"bind": "127.0.0.1:0"}}
    return {"workers": 1, "log": {"access": str(log)}, "listeners": listeners, "routes": routes, **more}


def rotate(daemon: Daemon, log: Path, option: str, postrotate: str = "") -> None:
    """Rotate the log, and check that the next line is the first one of the new file."""
    get(daemon.address("web"), "/before")
    assert wait_until(lambda: "/before" in log.read_text(), PATIENCE)
    reopened = len(daemon.events("access_log.reopened"))
    rules = log.parent.parent / "rules"
    rules.write_text(f"{log} {{\nrotate 1\n{option}\npostrotate\n{postrotate or 'true'}\nendscript\n}}\n")
    rules.chmod(0o644)
    command = [str(require_program("logrotate")), "--force", "--state", f"{rules}.state", str(rules)]
    subprocess.run(command, check=True, timeout=60)
    if postrotate:
        assert wait_until(lambda: len(daemon.events("access_log.reopened")) > reopened, PATIENCE), daemon.stderr
    get(daemon.address("web"), "/after")
    assert wait_until(lambda: "/after" in log.read_text(), PATIENCE), daemon.stderr
    assert (log.read_text()[0], log.read_text().count("\n")) == ("{", 1)


def test_signals_and_reloads_open_a_rotated_log_again(folder: Path) -> None:
    log = folder / "log" / "access.log"
    with Daemon(configuration(log), folder / "etc") as daemon:
        pid, (host, port) = daemon.process.pid, daemon.admin_address
        reload = f"{sys.executable} -m balancer reload --admin {host}:{port}"
        subprocess.run(reload.split(), check=True, timeout=60)
        rotate(daemon, log, "copytruncate")
        assert not daemon.events("access_log.reopened"), "a file that has not moved stays open"
        rotate(daemon, log, "create", f"kill -USR1 {pid}")
        rotate(daemon, log, "nocreate", f"kill -HUP {pid}")
        rotate(daemon, log, "create", reload)
        daemon.write(configuration(log, unknown_key=1))
        rotate(daemon, log, "create", f"kill -HUP {pid}")
        rotate(daemon, log, "create", f"! {reload}")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")
def test_the_daemon_takes_over_a_new_log_of_another_owner(folder: Path) -> None:
    try:
        subprocess.run([sys.executable, "-c", ""], user="nobody", group=1, extra_groups=(), check=False)
    except PermissionError:
        pytest.skip("this interpreter lies where only root can go")
    log = folder / "log" / "access.log"
    with Daemon(configuration(log, user="nobody", runtime_dir=str(folder / "run")), folder / "etc") as daemon:
        signal = f"kill -HUP {daemon.process.pid}"
        for owner in ("root", "daemon"):
            rotate(daemon, log, f"create 0640 {owner} daemon", signal)
            assert log.group() == "daemon"
        os.chown(log.parent, getpwnam("nobody").pw_uid, -1)
        rotate(daemon, log, "create 0640 root daemon", signal)
