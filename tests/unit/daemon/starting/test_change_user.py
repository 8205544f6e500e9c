"""The user that the daemon runs as, and the warnings and errors about this user."""

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from structlog.testing import capture_logs

from balancer.config.load import load
from balancer.daemon.privileges.privileges import Account
from balancer.daemon.starting.change_user import change_user

CONFIG = load(b'listeners: {w: {bind: "127.0.0.1:80"}}\nroutes: [{name: a, respond: {}}]\n', "f", {}).config


@pytest.fixture(autouse=True)
def as_root(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(os, "getegid", lambda: 0)


def test_the_warning_for_root_without_a_configured_user_has_the_remedy() -> None:
    with capture_logs() as logged:
        change_user(CONFIG, None)
    assert logged == [
        {
            "event": "daemon.runs_as_root",
            "log_level": "warning",
            "remedy": "set user to an account without rights, or to root if this is meant",
        }
    ]


def test_root_as_the_configured_user_causes_no_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    """The daemon also makes no system call that a container may forbid, such as setgroups."""
    monkeypatch.setattr(os, "initgroups", lambda *_: pytest.fail("there is nothing to give up"))
    with capture_logs() as logged:
        change_user(CONFIG, Account("root", 0, 0))
    assert logged == []


@pytest.mark.ci
@pytest.mark.skipif(os.getuid() != 0, reason="only root can change its user")
def test_the_error_names_the_folder_that_blocks_access_to_the_installation() -> None:
    """Usually, this is not the folder of the installation, but a folder to which a link in the installation leads."""
    script = (
        "import os, sys\nfrom balancer.daemon.privileges.permissions import what_is_closed\n"
        "from balancer.daemon.privileges.privileges import become, find_account\nbecome(find_account('nobody', None))\n"
        "print(*(what_is_closed(path, os.X_OK) for path in sys.argv[1:]))"
    )
    with TemporaryDirectory() as name:
        base = Path(name)
        base.chmod(0o755)
        for folder, mode in (("open", 0o755), ("home", 0o700)):
            (base / folder).mkdir(mode)
            (base / folder / "python").touch(0o755)
        (base / "open" / "link").symlink_to(base / "home" / "python")
        (base / "open" / "private").touch(0o700)
        paths = [str(base / "open" / file) for file in ("python", "link", "private")]
        done = subprocess.run([sys.executable, "-c", script, *paths], capture_output=True, text=True, check=True)
        assert done.stdout.split() == ["None", str(base / "home"), paths[2]]
