"""A deployment on a disk that fails."""

import os
import shutil
from pathlib import Path

import pytest

from balancer.daemon.handover.upgrade import UpgradeFailedError
from balancer.daemon.saved_state.earlier_files import PredecessorFolders
from tests.support.virtual.daemon import virtual_daemon
from tests.support.virtual.deploying import BLUE, GREEN, RED, Terminal, file


@pytest.mark.parametrize(("folder", "event"), [("state", "state.not_saved"), ("written", "live.not_saved")])
def test_a_deployment_is_saved_when_the_disk_works_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, folder: str, event: str
) -> None:
    text = file() + ("\nruntime_dir: written" if folder == "written" else "")
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(text)
        terminal = Terminal(virtual, monkeypatch)
        assert terminal.deploy(GREEN) == 0
        obstacle = tmp_path / folder / "live-changes.new"
        obstacle.mkdir()
        assert terminal.deploy(RED) == 0
        virtual.advance(20)
        assert "deployments are not saved" in str(virtual.admin("/api/v1/status")["problems"])
        assert len(virtual.events(event)) == 1
        obstacle.rmdir()
        virtual.advance(10)
        assert "deployments are not saved" not in str(virtual.admin("/api/v1/status")["problems"])
    shutil.rmtree(tmp_path / "run", ignore_errors=True)
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(text)
        assert Terminal(virtual, monkeypatch).addresses() == [RED]


@pytest.mark.parametrize(("folder", "event"), [("state", "a reboot"), ("written", "a restart")])
def test_drain_and_status_say_that_nothing_is_saved_as_long_as_it_lasts(
    tmp_path: Path, folder: str, event: str
) -> None:
    def change(**fields: object) -> str:
        return str(virtual.admin(f"/api/v1/pools/app/backends/{BLUE}", "PATCH", fields))

    def problems() -> list[str]:
        return [each["text"] for each in virtual.admin("/api/v1/status")["problems"] if each["kind"] == "not_saved"]

    with virtual_daemon(tmp_path) as virtual:
        virtual.start(file() + ("\nruntime_dir: written" if folder == "written" else ""))
        assert "saved" not in change(weight=2)
        obstacle = tmp_path / folder / "live-changes.new"
        obstacle.mkdir()
        warning = f"cannot be saved, so {event} loses it: {tmp_path / folder}"
        assert warning in change(state="drain")
        assert [warning in text for text in problems()] == [True]
        obstacle.rmdir()
        virtual.advance(10)
        assert problems() == []


def test_later_changes_keep_a_deployment_safe_from_a_power_loss(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    saved = tmp_path / "state/live-changes.json"
    synced: list[int] = []
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(file())
        assert Terminal(virtual, monkeypatch).deploy(GREEN) == 0
        monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
        before = saved.stat().st_ino
        virtual.reload(file(keys="health_check: /up"))
        assert (saved.stat().st_ino, synced) == (before, [])
        virtual.admin(f"/api/v1/pools/app/backends/{GREEN}", "PATCH", {"weight": 3})
        assert saved.stat().st_ino in synced


@pytest.mark.parametrize("is_upgrade", [False, True])
def test_a_deleted_runtime_folder_loses_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_upgrade: bool
) -> None:
    text = file(keys="sticky: cookie")
    runtime = tmp_path / "run"
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(text)
        assert Terminal(virtual, monkeypatch).deploy(GREEN, "--move-sessions") == 0
        secret = (tmp_path / "state/session-secret").read_text()
        shutil.rmtree(runtime)
        virtual.admin(f"/api/v1/pools/app/backends/{GREEN}", "PATCH", {"weight": 3})
        virtual.components.save_for_successor()
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(text, inherits=PredecessorFolders(runtime, tmp_path / "state") if is_upgrade else None)
        [backend] = Terminal(virtual, monkeypatch).pool()["backends"]
        assert (backend["address"], backend["weight"]) == (GREEN, 3)
        assert (tmp_path / "state/session-secret").read_text() == secret


def test_a_discarded_deployment_does_not_return(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(file())
        assert Terminal(virtual, monkeypatch).deploy(GREEN) == 0
        virtual.run(virtual.components.reloader.reload(discard_live=True))
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(file())
        assert Terminal(virtual, monkeypatch).addresses() == [BLUE]


def test_an_upgrade_is_refused_while_it_would_lose_a_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(file() + "\nruntime_dir: run")
        obstacle = tmp_path / "run/live-changes.new"
        obstacle.mkdir()
        virtual.components.save_for_successor()
        assert Terminal(virtual, monkeypatch).deploy(GREEN) == 0
        with pytest.raises(UpgradeFailedError, match="would lose deployments"):
            virtual.components.save_for_successor()
        obstacle.rmdir()
        virtual.components.save_for_successor()
        assert (tmp_path / "run/live-changes.json").exists()


@pytest.mark.parametrize("content", ["{broken", '{"version": 99}'])
def test_an_unreadable_file_is_kept(tmp_path: Path, content: str) -> None:
    (tmp_path / "state").mkdir(0o700)
    (tmp_path / "state/live-changes.json").write_text(content)
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(file())
        [event] = virtual.events("live.unreadable")
    assert (tmp_path / "state/live-changes.unreadable").read_text() == content
    assert Path(event["kept_as"]).read_text() == content


def test_an_unreadable_file_is_a_problem_until_it_is_deleted(tmp_path: Path) -> None:
    (tmp_path / "state").mkdir(0o700)
    (tmp_path / "state/live-changes.json").touch()
    kept = tmp_path / "state/live-changes.unreadable"
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(file())
        virtual.advance(10)
        assert f"delete {kept}" in str(virtual.admin("/api/v1/status")["problems"])
        kept.unlink()
        virtual.advance(10)
        assert "could not be read" not in str(virtual.admin("/api/v1/status")["problems"])


@pytest.mark.parametrize(("uptime", "status"), [(0, 3), (61, 0)])
def test_sessions_from_before_a_restart_are_awaited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, uptime: int, status: int
) -> None:
    text = file(keys="sticky: {ends_after: 60s}")
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(text)
        assert virtual.ask().field("set-cookie")
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(text)
        virtual.advance(uptime)
        terminal = Terminal(virtual, monkeypatch)
        terminal.rate = 0
        assert terminal.deploy(GREEN, "--drain-timeout", "5") == status
