"""The runtime folder is private, belongs to one daemon at a time, and shows whether the last daemon crashed."""

import errno
import os
import stat
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from pwd import getpwnam
from tempfile import TemporaryDirectory

import pytest

from balancer.daemon.privileges.runtime_dir import (
    ADMIN_URL,
    LIVE_CHANGES,
    RuntimeDir,
    RuntimeDirError,
    default_path,
    is_guarded,
)

AS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")
NOBODY = getpwnam("nobody").pw_uid


def test_only_the_owner_can_use_the_runtime_folder_and_its_files(tmp_path: Path) -> None:
    runtime = RuntimeDir.take(tmp_path / "deep" / "run")
    runtime.write(ADMIN_URL, "http://127.0.0.1:1\n")
    assert stat.S_IMODE(runtime.path.stat().st_mode) == 0o700
    assert {stat.S_IMODE(file.stat().st_mode) for file in runtime.path.iterdir()} == {0o600}
    assert (runtime.path / ADMIN_URL).read_text() == "http://127.0.0.1:1\n"
    runtime.close()


def test_the_error_of_a_second_daemon_names_the_first_process(tmp_path: Path) -> None:
    first = RuntimeDir.take(tmp_path / "run")
    with pytest.raises(RuntimeDirError, match=rf"another balancer uses it \(process {os.getpid()}\)"):
        RuntimeDir.take(tmp_path / "run")
    first.close()
    RuntimeDir.take(tmp_path / "run").close()


def test_a_daemon_that_ends_in_an_orderly_way_leaves_only_the_lock_file(tmp_path: Path) -> None:
    runtime = RuntimeDir.take(tmp_path / "run")
    runtime.write(ADMIN_URL, "x")
    runtime.close()
    assert os.listdir(tmp_path / "run") == ["lock"]
    again = RuntimeDir.take(tmp_path / "run")
    assert not again.after_crash
    again.close()


def test_a_temporary_folder_is_deleted_unless_it_contains_kept_files(tmp_path: Path) -> None:
    for kept in ([], [LIVE_CHANGES]):
        runtime = RuntimeDir.take(tmp_path / "run")
        runtime.temporary = True
        for name in kept:
            runtime.write(name, "x")
        runtime.close()
        assert (tmp_path / "run").exists() is bool(kept)


def test_a_daemon_that_starts_during_the_deletion_gets_its_own_folder(tmp_path: Path) -> None:
    """One daemon ends while another one starts. Whatever the order of their steps, the new daemon holds the lock that
    later daemons check.
    """
    path = tmp_path / "run"
    deadline = time.monotonic() + 1

    def starts_and_ends() -> None:
        while time.monotonic() < deadline:
            try:
                runtime = RuntimeDir.take(path)
            except RuntimeDirError:
                continue  # the other daemon runs
            runtime.temporary = True
            assert os.path.samestat(os.fstat(runtime.lock), os.stat(path / "lock"))
            with pytest.raises(RuntimeDirError, match="another balancer uses it"):
                RuntimeDir.take(path)
            runtime.close()

    with ThreadPoolExecutor(2) as pool:
        for daemon in [pool.submit(starts_and_ends) for _ in range(2)]:
            daemon.result()


def test_a_daemon_that_was_killed_is_noticed(tmp_path: Path) -> None:
    pid = os.fork()
    if pid == 0:
        RuntimeDir.take(tmp_path / "run")
        os._exit(0)  # the kernel releases the lock, but nothing else is cleaned up
    os.waitpid(pid, 0)
    runtime = RuntimeDir.take(tmp_path / "run")
    assert runtime.after_crash
    runtime.close()


def test_a_folder_that_other_users_can_write_to_is_refused(tmp_path: Path) -> None:
    folder = tmp_path / "run"
    folder.mkdir()
    folder.chmod(0o777)
    with pytest.raises(RuntimeDirError, match=r"others may write to it \(mode 777\); chmod 700 it"):
        RuntimeDir.take(folder)


def test_a_file_or_a_link_in_place_of_the_runtime_folder_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(RuntimeDirError, match="it is not a folder"):
        RuntimeDir.take(tmp_path / "file")
    (tmp_path / "real").mkdir(mode=0o700)
    (tmp_path / "link").symlink_to(tmp_path / "real")
    with pytest.raises(RuntimeDirError, match="links are not followed"):
        RuntimeDir.take(tmp_path / "link")
    (tmp_path / "real" / "lock").symlink_to(tmp_path / "file")
    with pytest.raises(RuntimeDirError):
        RuntimeDir.take(tmp_path / "real")


def test_the_default_folder_depends_only_on_the_user_and_the_configuration_file(tmp_path: Path) -> None:
    environ = {"XDG_RUNTIME_DIR": str(tmp_path)}
    path = default_path("a.yaml", environ, 7)
    assert path.parent == tmp_path
    assert path == default_path(os.path.abspath("a.yaml"), environ, 7)
    assert path != default_path("b.yaml", environ, 7)
    assert path != default_path("a.yaml", environ, 8)


def test_the_default_folder_is_temporary_if_the_user_has_no_runtime_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    assert default_path("a.yaml", {"XDG_RUNTIME_DIR": str(tmp_path / "gone")}, 987_654).parent == tmp_path


@pytest.mark.skipif(os.geteuid() != 0, reason="only root's folders are root's")
def test_only_root_can_create_the_default_folder_of_root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    system, session, temporary = (tmp_path / name for name in ("system", "session", "temporary"))
    for folder in (system, session, temporary):
        folder.mkdir(mode=0o755)
    monkeypatch.setattr("balancer.daemon.privileges.runtime_dir.SYSTEM", str(system))
    monkeypatch.setattr("tempfile.tempdir", str(temporary))
    environ = {"XDG_RUNTIME_DIR": str(session)}
    assert default_path("a.yaml", environ, 0).parent == system
    assert default_path("a.yaml", environ, 7).parent == session
    system.chmod(0o1777)
    assert default_path("a.yaml", environ, 0).parent == session
    system.rmdir()
    assert default_path("a.yaml", environ, 0).parent == session


# ---- started as root with `user`


@pytest.fixture
def base() -> Iterator[Path]:
    """A folder of root that all users may enter. The folders of pytest are closed to other users."""
    with TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


def taken(path: Path, then: str = "") -> str:
    """Return the error of a daemon that root started as `nobody`, or "" if it uses the folder."""
    script = (
        "import sys\nfrom pathlib import Path\nfrom balancer.daemon.privileges.privileges import *\n"
        "from balancer.daemon.privileges.runtime_dir import *\nbecome(find_account('nobody', None))\n"
        f"try:\n runtime = RuntimeDir.take(Path(sys.argv[1]))\n {then}\nexcept RuntimeDirError as error: print(error)"
    )
    command = [sys.executable, "-c", script, str(path)]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=30).stdout


@pytest.mark.ci
@AS_ROOT
def test_in_a_root_owned_folder_only_the_files_of_the_daemon_get_a_new_owner(base: Path) -> None:
    folder = base / "run"
    folder.mkdir(mode=0o755)
    kept = ("cluster-deployments.json", "registered-backends.json")
    secrets = ("generated-token", "session-secret", "live-changes.json", "cluster-changes.json")
    for name in ("lock", *kept, *secrets, "precious"):
        (folder / name).touch(0o600)
    (folder / "admin.url").symlink_to("precious")
    (folder / "history.json").hardlink_to(folder / "precious")
    assert taken(folder) == ""
    owners = {file.name: file.lstat().st_uid for file in (folder, *folder.iterdir())}
    ours = dict.fromkeys(("run", "running", "lock", *kept), NOBODY)
    assert owners == ours | dict.fromkeys(("precious", "admin.url", "history.json", *secrets), 0)


@pytest.mark.ci
@AS_ROOT
def test_a_temporary_folder_inside_a_root_owned_folder_is_also_deleted(base: Path) -> None:
    assert taken(base / "run", then="runtime.temporary = True; runtime.close()") == ""
    assert not (base / "run").exists()


@pytest.mark.ci
@AS_ROOT
def test_no_file_changes_its_owner_if_the_user_can_replace_a_parent_folder(base: Path) -> None:
    """The user could have replaced this folder by a link to a folder of root."""
    (base / "etc" / "run").mkdir(parents=True)
    (base / "his").mkdir()
    os.chown(base / "his", NOBODY, -1)
    (base / "his" / "link").symlink_to(base / "etc")
    assert "this user may not write to it" in taken(base / "his" / "link" / "run")
    assert (base / "etc" / "run").stat().st_uid == 0
    assert os.listdir(base / "etc" / "run") == []
    assert taken(base / "his" / "new" / "run") == "", "he makes it himself"


@pytest.mark.ci
@AS_ROOT
def test_the_folder_of_an_earlier_user_is_reused_if_only_root_could_create_it(base: Path) -> None:
    folder = base / "run"
    folder.mkdir(mode=0o700)
    os.chown(folder, 12345, 12345)
    assert is_guarded(base, 0)
    RuntimeDir.take(folder).close()
    assert folder.stat().st_uid == 12345
    assert taken(folder) == ""
    assert folder.stat().st_uid == NOBODY
    os.chown(folder, 12345, 12345)
    base.chmod(0o1777)
    assert "it belongs to another user" in taken(folder)
    with pytest.raises(RuntimeDirError, match="it belongs to another user"):
        RuntimeDir.take(folder)


def test_the_successor_daemon_inherits_the_lock_of_the_runtime_folder(tmp_path: Path) -> None:
    first = RuntimeDir.take(tmp_path / "run", pid=os.getpid())
    second = RuntimeDir.inherit(first.path, os.dup(first.lock))
    first.leave()
    second.own()
    with pytest.raises(RuntimeDirError, match="another balancer uses it"):
        RuntimeDir.take(tmp_path / "run")
    second.write(ADMIN_URL, "x")
    first.close()
    assert (tmp_path / "run" / ADMIN_URL).exists(), "the files are the successor's"
    second.close()
    RuntimeDir.take(tmp_path / "run").close()


def test_a_successor_that_ends_early_keeps_the_files_of_the_running_daemon(tmp_path: Path) -> None:
    first = RuntimeDir.take(tmp_path / "run")
    first.write(ADMIN_URL, "x")
    before = sorted(os.listdir(first.path))
    RuntimeDir.inherit(first.path, os.dup(first.lock)).close()
    assert sorted(os.listdir(first.path)) == before
    with pytest.raises(RuntimeDirError, match="another balancer uses it"):
        RuntimeDir.take(first.path)
    first.close()


def test_a_successor_with_the_same_admin_address_needs_no_free_disk_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = RuntimeDir.take(tmp_path / "run")
    first.write(ADMIN_URL, "http://127.0.0.1:1\n")
    second = RuntimeDir.inherit(first.path, os.dup(first.lock))
    with monkeypatch.context() as full:
        full.setattr(os, "replace", _no_room)
        second.write(ADMIN_URL, "http://127.0.0.1:1\n")
        with pytest.raises(OSError, match="No space left"):
            second.write(ADMIN_URL, "http://127.0.0.1:2\n")
    first.close()


def _no_room(*_: object) -> None:
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def test_a_successor_of_another_user_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The successor could not write there, and would notice this only after the old daemon has ended."""
    first = RuntimeDir.take(tmp_path / "run")
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(RuntimeDirError, match="to change `user`, restart the daemon"):
        RuntimeDir.inherit(first.path, os.dup(first.lock))


@pytest.mark.ci
def test_a_new_daemon_waits_for_the_lock_if_the_recorded_holder_is_dead(tmp_path: Path) -> None:
    dead = subprocess.Popen(["true"])
    dead.wait()
    first = RuntimeDir.take(tmp_path / "run", pid=dead.pid)
    threading.Timer(0.2, first.close).start()
    RuntimeDir.take(tmp_path / "run").close()


def test_a_full_disk_gives_a_clear_error_and_leaves_no_lock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", fail)
        with pytest.raises(RuntimeDirError, match="No space left on device; make room"):
            RuntimeDir.take(tmp_path / "run")
    RuntimeDir.take(tmp_path / "run").close()
