"""Where the lasting files are, and how they follow the daemon into other folders."""

import os
import shutil
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from balancer.daemon.privileges.runtime_dir import (
    EARLIER_MEMBER,
    LIVE_CHANGES,
    SESSION_SECRET,
    SHARED_CHANGES,
)
from balancer.daemon.saved_state import given_path, state_folder
from balancer.daemon.saved_state.earlier_files import PredecessorFolders
from balancer.daemon.saved_state.saved_decisions import to_bytes
from balancer.daemon.saved_state.state_folder import StateFolder, default_path
from balancer.fleet.decisions.record import DecisionRecord

HOME, COPY = "disk/balancer-abc", "disk/balancer-1234-abc"  # 0.6.0 kept the copy, under another uid
NO_CHANGES = to_bytes(DecisionRecord())
ALL = {LIVE_CHANGES: b"deployed", SHARED_CHANGES: b"drained", SESSION_SECRET: b"secret", EARLIER_MEMBER: b"/data"}


class KilledError(Exception):
    pass


def restored(root: Path, runtime: str = "run", predecessor: PredecessorFolders | None = None) -> StateFolder:
    """The runtime folder "written" stands for a `runtime_dir`."""
    (root / runtime).mkdir(0o700, exist_ok=True)
    state = StateFolder(root / (runtime if runtime == "written" else HOME), root / runtime)
    state.restore(root / HOME, [root / "run"] if runtime == "written" else [], predecessor)
    return state


def started(root: Path, runtime: str = "run", predecessor: PredecessorFolders | None = None) -> StateFolder:
    state = restored(root, runtime, predecessor)
    state.own()
    return state


def with_secret(root: Path) -> StateFolder:
    state = started(root)
    state.session_secret.save(b"secret")
    return state


def put(folder: Path, files: dict[str, bytes], time: int = 1) -> None:
    folder.mkdir(0o700, parents=True, exist_ok=True)
    for name, content in files.items():
        (folder / name).write_bytes(content)
        os.utime(folder / name, (time, time))


def files_below(root: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in root.rglob("*") if path.is_file()}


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
    assert first.name == default_path("/a.yaml", environ, uid + 1).name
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
    put(tmp_path / "first", {LIVE_CHANGES: b"drained"})
    put(tmp_path / COPY, {"live-changes.deleted": b""}, time=2)
    for runtime in ("second", "first"):
        assert started(tmp_path, runtime).decisions.content == NO_CHANGES


def test_a_daemon_without_state_creates_nothing(tmp_path: Path) -> None:
    assert not started(tmp_path).path.parent.exists()


@pytest.mark.parametrize("mode", [0o700, 0o2770], ids=["private", "fsGroup"])
def test_a_secret_has_one_private_file_that_survives_a_reboot(tmp_path: Path, mode: int) -> None:
    with_secret(tmp_path).path.chmod(mode)
    assert [path.stat().st_mode & 0o777 for path in files_below(tmp_path)] == [0o600]
    shutil.rmtree(tmp_path / "run")
    assert started(tmp_path).session_secret.content == b"secret"


@pytest.mark.parametrize("is_upgrade", [False, True])
def test_a_new_runtime_dir_becomes_the_only_home(tmp_path: Path, is_upgrade: bool) -> None:
    with_secret(tmp_path)
    started(tmp_path, "written", PredecessorFolders(tmp_path / "run", tmp_path / HOME) if is_upgrade else None)
    assert files_below(tmp_path) == {tmp_path / "written" / SESSION_SECRET: b"secret"}


def test_the_runtime_folder_stands_in_until_the_state_folder_can_be_created(tmp_path: Path) -> None:
    (tmp_path / "disk").touch()
    with capture_logs() as lines:
        with_secret(tmp_path).own()
    assert ["STATE_DIRECTORY" in line["remedy"] for line in lines] == [True]
    started(tmp_path)
    state = started(tmp_path, predecessor=PredecessorFolders(tmp_path / "run", tmp_path / HOME))
    (tmp_path / "disk").unlink()
    state.own()
    assert files_below(tmp_path) == {tmp_path / HOME / SESSION_SECRET: b"secret"}


@pytest.mark.parametrize("folder", [HOME, COPY])
@pytest.mark.parametrize("mode", [0o777, 0o770])
def test_a_folder_that_others_can_change_is_neither_trusted_nor_emptied(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, folder: str, mode: int
) -> None:
    put(tmp_path / folder, ALL)
    (tmp_path / folder).chmod(mode)
    monkeypatch.setattr(os, "getegid", lambda: (tmp_path / folder).stat().st_gid + 1)
    monkeypatch.setattr(os, "getgroups", list)
    state = started(tmp_path)
    assert "chmod 700" in state.unread
    assert state.decisions.content is None
    (tmp_path / folder).chmod(0o700)
    state.own()
    started(tmp_path, predecessor=PredecessorFolders(tmp_path / "run", tmp_path / HOME))
    assert files_below(tmp_path) == {tmp_path / HOME / name: content for name, content in ALL.items()}


def test_changes_that_an_older_release_has_ended_do_not_return(tmp_path: Path) -> None:
    put(tmp_path / COPY, {LIVE_CHANGES: b"drained"})
    put(tmp_path / "run", {"live-changes.deleted": b""})
    started(tmp_path)
    assert [path.read_bytes() for path in tmp_path.rglob("live-changes.*")] == [NO_CHANGES]


def is_killed(work: Callable[[], object], step: int) -> bool:
    """Let all calls that change the disk fail from this step on."""
    steps = count()

    def mortal(call: Callable[..., Any]) -> Callable[..., Any]:
        def counted(*arguments: Any, **options: Any) -> Any:
            if next(steps) >= step:
                raise KilledError
            return call(*arguments, **options)

        return counted

    with pytest.MonkeyPatch.context() as patch:
        for name in ("mkdir", "open", "fsync", "replace", "unlink", "rmdir"):
            patch.setattr(os, name, mortal(getattr(os, name)))
        try:
            work()
        except KilledError:
            return True
    return False


@pytest.mark.parametrize("runtime", ["run", "written"])
@pytest.mark.parametrize("is_upgrade", [False, True])
def test_a_kill_at_any_step_of_the_takeover_loses_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, runtime: str, is_upgrade: bool
) -> None:
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)  # a kill loses no page cache
    for step in count():
        root = tmp_path / str(step)
        put(root / COPY, {LIVE_CHANGES: b"outdated", SESSION_SECRET: b"secret"})
        put(root / "run", ALL | {"live-changes.deleted": b"", "not-restored": b""}, time=2)
        before = files_below(root)
        state = restored(root, runtime, PredecessorFolders(root / "run", root / HOME) if is_upgrade else None)
        assert files_below(root) == before, "the upgrade may still fail"
        was_killed = is_killed(state.own, step)
        started(root, runtime)
        assert files_below(root) == {state.path / name: content for name, content in ALL.items()}, step
        if not was_killed:
            break
    assert step > 4 * len(ALL)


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


def test_a_repair_overwrites_nothing_that_the_start_has_skipped(tmp_path: Path) -> None:
    put(tmp_path / HOME, ALL)
    (tmp_path / HOME).chmod(0o777)
    state = started(tmp_path)
    state.session_secret.save(b"for now")
    state.decisions.save(b"drained")
    state.path.chmod(0o700)
    state.save_for_successor()
    assert started(tmp_path).session_secret.content == b"secret"
    assert (state.path / "live-changes.unreadable").read_bytes() == b"deployed"


@pytest.mark.parametrize(("mode", "is_used"), [(0o2775, True), (0o1777, False)], ids=["volume", "open to all"])
def test_another_uid_gets_the_state_of_its_group(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: int, is_used: bool
) -> None:
    put(tmp_path / HOME, ALL)
    (tmp_path / HOME).chmod(0o2770)
    (tmp_path / "disk").chmod(mode)
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    assert (restored(tmp_path).session_secret.content == b"secret") == is_used
