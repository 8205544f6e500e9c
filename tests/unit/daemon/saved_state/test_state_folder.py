"""Where the lasting files are, and how they follow the daemon into other folders."""

import os
import shutil
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from balancer.daemon.privileges.runtime_dir import ADMIN_URL, LIVE_CHANGES, SESSION_SECRET
from balancer.daemon.saved_state import given_path, state_folder
from balancer.daemon.saved_state.state_folder import StateFolder, default_path


def started(root: Path, runtime: str = "run", predecessor: Path | None = None) -> StateFolder:
    (root / runtime).mkdir(0o700, exist_ok=True)
    state = StateFolder(root / "disk/state", root / runtime, root / "run")
    state.restore(predecessor)
    state.own()
    return state


def with_secret(root: Path) -> StateFolder:
    state = started(root)
    (root / "run" / SESSION_SECRET).write_text("secret")
    state.keep(SESSION_SECRET, b"secret")
    return state


@pytest.mark.parametrize(
    ("environ", "uid", "base"),
    [
        ({"HOME": "/root", "XDG_STATE_HOME": "/home/ann/state"}, 0, "/var/lib/balancer-state"),
        ({"STATE_DIRECTORY": "/a:/b"}, 0, "/a"),
        ({"STATE_DIRECTORY": "/a:/b/balancer-state"}, 7, "/b/balancer-state"),
        ({"XDG_STATE_HOME": "/state"}, 7, "/state/balancer"),
        ({"XDG_STATE_HOME": "relative", "HOME": "/home/ann"}, 7, "/home/ann/.local/state/balancer"),
    ],
)
def test_each_file_has_its_folder_in_the_usual_place(environ: dict[str, str], uid: int, base: str) -> None:
    first, second = (default_path(name, environ, uid) for name in ("/a.yaml", "/b.yaml"))
    assert first != second
    assert first.parent == second.parent == Path(base)


def test_a_link_keeps_its_folder_when_it_gets_another_target(tmp_path: Path) -> None:
    link = tmp_path / "current"
    link.symlink_to("release-1")
    before = default_path(f"{link}/balancer.yaml", {}, 0)
    link.unlink()
    link.symlink_to("release-2")
    assert default_path(f"{link}/balancer.yaml", {}, 0) == before


def test_a_relative_path_keeps_the_links_of_the_current_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    release, link = tmp_path / "releases/1", tmp_path / "current"
    release.mkdir(parents=True)
    link.symlink_to(release)
    monkeypatch.chdir(link)
    shell = {"PWD": str(link)}
    expected = default_path(f"{link}/a.yaml", {}, 0)
    assert default_path("./a.yaml", shell, 0) == expected
    assert default_path("../../a.yaml", shell, 0) == default_path(f"{tmp_path}/a.yaml", {}, 0)
    assert default_path("a.yaml", {"PWD": "/"}, 0) == default_path(f"{release}/a.yaml", {}, 0)
    given_path.remember("a.yaml", shell)
    link.unlink()
    assert default_path(f"{release}/a.yaml", shell, 0) == expected, "a successor"


def test_ended_changes_do_not_return_with_the_earlier_target_of_a_link(tmp_path: Path) -> None:
    def start(runtime: Path) -> StateFolder:
        runtime.mkdir(0o700, exist_ok=True)
        state = StateFolder(tmp_path / "state", runtime, runtime)
        state.restore()
        state.own()
        return state

    first, second = tmp_path / "first", tmp_path / "second"
    state = start(first)
    (first / LIVE_CHANGES).write_text("drained")
    os.utime(first / LIVE_CHANGES, (1, 1))
    state.keep(LIVE_CHANGES, b"drained")
    state = start(second)
    (second / LIVE_CHANGES).unlink()
    state.keep(LIVE_CHANGES, None)
    state = start(first)
    assert not (first / LIVE_CHANGES).exists()
    (first / LIVE_CHANGES).write_text("deployed")
    state.keep(LIVE_CHANGES, b"deployed")
    start(second)
    assert (second / LIVE_CHANGES).read_text() == "deployed"


def test_a_daemon_without_state_creates_nothing(tmp_path: Path) -> None:
    assert not started(tmp_path).path.parent.exists()


def test_a_secret_survives_a_reboot_and_stays_private(tmp_path: Path) -> None:
    assert (with_secret(tmp_path).path / SESSION_SECRET).stat().st_mode & 0o777 == 0o600
    shutil.rmtree(tmp_path / "run")
    started(tmp_path)
    assert (tmp_path / "run" / SESSION_SECRET).read_text() == "secret"


@pytest.mark.parametrize("is_upgrade", [False, True])
def test_a_new_runtime_dir_becomes_the_only_home(tmp_path: Path, is_upgrade: bool) -> None:
    with_secret(tmp_path)
    started(tmp_path, "written", tmp_path / "run" if is_upgrade else None)
    assert list(tmp_path.rglob(SESSION_SECRET)) == [tmp_path / "written" / SESSION_SECRET]


def test_a_folder_that_cannot_be_created_gives_one_warning(tmp_path: Path) -> None:
    (tmp_path / "disk").touch()
    with capture_logs() as lines:
        with_secret(tmp_path).sync()
    assert ["STATE_DIRECTORY" in line["remedy"] for line in lines] == [True]


def test_a_folder_that_others_can_change_is_neither_trusted_nor_emptied(tmp_path: Path) -> None:
    with_secret(tmp_path).path.chmod(0o777)
    shutil.rmtree(tmp_path / "run")
    assert "chmod 700" in started(tmp_path).problem
    assert list(tmp_path.rglob(SESSION_SECRET)) == [tmp_path / "disk/state" / SESSION_SECRET]


@pytest.mark.parametrize("way", ["restart", "upgrade", "upgrade after a reboot"])
def test_changes_that_an_older_release_has_ended_do_not_return(tmp_path: Path, way: str) -> None:
    state = started(tmp_path)
    runtime = tmp_path / "run"
    (runtime / LIVE_CHANGES).write_text("drained")
    state.keep(LIVE_CHANGES, b"drained")
    (runtime / LIVE_CHANGES).unlink()
    if way == "upgrade after a reboot":
        shutil.rmtree(runtime)
        runtime.mkdir(0o700)
    (runtime / ADMIN_URL).touch()
    started(tmp_path, predecessor=None if way == "restart" else runtime)
    assert not list(tmp_path.rglob(LIVE_CHANGES))


def test_a_start_behind_a_hidden_link_names_the_path_to_use(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "releases/1").mkdir(parents=True)
    (tmp_path / "live").symlink_to("releases/1")
    monkeypatch.chdir(tmp_path / "live")
    with capture_logs() as lines:
        state_folder.warn_of_hidden_link("a.yaml", {"PWD": "/"})
        state_folder.warn_of_hidden_link("a.yaml", {"PWD": f"{tmp_path}/live"})
        state_folder.warn_of_hidden_link(f"{tmp_path}/live/a.yaml", {})
    [line] = lines
    assert f"balancer run {tmp_path}/live/a.yaml" in line["remedy"]


def test_an_upgrade_reads_a_copy_that_the_start_could_not_use(tmp_path: Path) -> None:
    state = started(tmp_path)
    state.keep(LIVE_CHANGES, b"deployed")
    state.path.chmod(0o777)
    assert started(tmp_path).problem
    (tmp_path / "run" / ADMIN_URL).touch()
    state.path.chmod(0o700)
    started(tmp_path, predecessor=tmp_path / "run")
    assert (tmp_path / "run" / LIVE_CHANGES).read_text() == "deployed"
