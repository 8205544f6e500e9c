"""Who owns the file of the access log, and which files root does not change."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from pwd import getpwnam
from tempfile import TemporaryDirectory

import pytest

from balancer.daemon.workers.access_log_file import make_ready

AS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")
NOBODY = getpwnam("nobody").pw_uid


def made_ready(path: Path) -> str:
    """Return the error of a daemon that root started as `nobody`, or "" if it can use the file. `problem` must predict
    this error.
    """
    script = (
        "import sys\nfrom balancer.daemon.privileges.privileges import *\n"
        "from balancer.daemon.workers.access_log_file import make_ready, problem\n"
        "become(find_account('nobody', None))\n"
        "predicted, found = problem(sys.argv[1], by_root=True), ''\n"
        "try: make_ready(sys.argv[1], by_root=True)\nexcept PrivilegeError as error: found = str(error)\n"
        "assert found.removeprefix('log.access: ') == predicted, (found, predicted)\nprint(found, end='')"
    )
    done = subprocess.run(
        [sys.executable, "-c", script, str(path)], capture_output=True, text=True, check=True, timeout=30
    )
    return done.stdout


@pytest.fixture
def folder() -> Iterator[Path]:
    """A folder that all users may enter. The folders of pytest are closed to other users."""
    with TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


def test_a_missing_or_writable_log_file_is_not_changed(tmp_path: Path) -> None:
    for path in ("stdout", "off", str(tmp_path / "access.log")):
        make_ready(path)
    os.mkfifo(tmp_path / "fifo")
    make_ready(str(tmp_path / "fifo"))
    assert os.listdir(tmp_path) == ["fifo"]


@pytest.mark.ci
@AS_ROOT
def test_an_empty_log_of_root_is_replaced_by_one_of_the_user_with_its_group_and_mode(folder: Path) -> None:
    path = folder / "access.log"
    path.touch(0o604)
    os.chown(path, 0, 4)
    with path.open() as former:
        assert made_ready(path) == ""
        assert os.fstat(former.fileno()).st_uid == 0
    assert (path.stat().st_uid, path.stat().st_gid, path.stat().st_mode & 0o777) == (NOBODY, 4, 0o604)


@pytest.mark.ci
@AS_ROOT
@pytest.mark.parametrize("how", ["symlink", "link", "another's", "filled"])
def test_an_existing_file_keeps_its_owner(folder: Path, how: str) -> None:
    secret = folder / "secret"
    secret.touch(0o600)
    path = folder / "access.log"
    if how == "symlink":
        path.symlink_to(secret)
    elif how == "link":
        path.hardlink_to(secret)
    elif how == "filled":
        path.write_text("a line of root")
    else:
        secret.rename(path)
        os.chown(path, 12345, 12345)
    before = path.stat().st_uid
    assert f"log.access: user nobody may not write to {path}; " in made_ready(path)
    assert path.stat().st_uid == before


@pytest.mark.ci
@AS_ROOT
@pytest.mark.parametrize(("content", "owner"), [("", NOBODY), ("lines of another program", 12345)])
def test_after_a_rotation_only_an_empty_file_of_another_user_is_taken_over(
    folder: Path, content: str, owner: int
) -> None:
    path = folder / "access.log"
    path.write_text(content)
    os.chown(path, 12345, 12345)
    script = (
        "import sys\nfrom balancer.daemon.privileges.privileges import *\n"
        "from balancer.daemon.workers.access_log_file import make_ready\n"
        "become(find_account('nobody', None))\n"
        "try: make_ready(sys.argv[1], by_root=True, rotated=True)\nexcept PrivilegeError: pass"
    )
    subprocess.run([sys.executable, "-c", script, str(path)], check=True, timeout=30)
    assert (path.stat().st_uid, path.read_text()) == (owner, content)


@pytest.mark.ci
@AS_ROOT
def test_a_read_only_log_file_is_refused(folder: Path) -> None:
    path = folder / "access.log"
    path.touch(0o444)
    assert "may not write to" in made_ready(path)


@pytest.mark.ci
@AS_ROOT
@pytest.mark.parametrize("where", ["his", "his/roots", "his/link", "shared"])
def test_no_file_changes_its_owner_if_the_user_can_replace_a_parent_folder(where: str, folder: Path) -> None:
    """The user could have replaced one of these folders by a link to a folder of root."""
    for name, mode in {"etc": 0o755, "his": 0o755, "his/roots": 0o755, "shared": 0o1777}.items():
        (folder / name).mkdir()
        (folder / name).chmod(mode)
    os.chown(folder / "his", NOBODY, -1)
    (folder / "his" / "link").symlink_to(folder / "etc")
    path = folder / where / "access.log"
    path.touch(0o600)
    assert "may not write to" in made_ready(path)
    path.unlink()
    made_ready(path)
    assert not path.exists()


@pytest.mark.ci
@AS_ROOT
def test_a_symbolic_link_owned_by_root_is_followed_to_the_folder_of_the_log(folder: Path) -> None:
    (folder / "disk" / "log").mkdir(parents=True)
    (folder / "log").symlink_to("disk/log/")
    assert made_ready(folder / "log" / "access.log") == ""
    assert (folder / "disk" / "log" / "access.log").stat().st_uid == NOBODY
