"""Which daemon a command without `--admin` means, and which token it may send there."""

import os
from pathlib import Path

import pytest

from balancer.cli import local_daemons
from balancer.cli.admin_settings import admin_settings
from balancer.cli.local_daemons import LocalDaemons, NoDaemonError
from balancer.daemon.privileges.daemon_record import DaemonRecord

SITE, TRIAL = "http://127.0.0.1:1", "http://127.0.0.1:2"
DEAD = 2**22 + 1  # above the highest process id of Linux
FILE = Path("balancer.yaml")


def leave_folder(folder: str, url: str, config: str = "", *token_files: str, pid: int = 0) -> None:
    """Without `config`, the folder has no record."""
    Path(folder).mkdir(parents=True)
    Path(folder, "admin.url").write_text(f"{url}\n")
    Path(folder, "lock").write_text(f"{pid or os.getpid()}\n")
    if config:
        DaemonRecord(url, os.path.abspath(config), token_files).save(Path(folder))


@pytest.fixture
def local(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LocalDaemons:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(local_daemons, "SYSTEM_FILE", str(tmp_path / "system.yaml"))
    Path("base").mkdir(mode=0o700)
    for name in ("full", "read"):
        Path(name).write_text(f"{name}-token\n")
    leave_folder("base/balancer-site", SITE, "site.yaml", "full", "read")
    return LocalDaemons({"RUN": "run"}, os.geteuid(), ["base"])


@pytest.mark.parametrize(
    ("text", "folder"),
    [
        ("{broken", "base/balancer-trial"),
        ("runtime_dir: run", "run"),
        ("runtime_dir: run\ntypo: [", "run"),
        ("runtime_dir: ${RUN}\nwrong: ${UNSET}", "run"),
    ],
)
def test_the_daemon_of_this_folder_is_preferred(local: LocalDaemons, text: str, folder: str) -> None:
    FILE.write_text(text)
    leave_folder(folder, TRIAL, FILE.name)
    assert local.choose() == local.choose("stop") == TRIAL


@pytest.mark.parametrize(("config", "pid"), [("balancer.yaml", DEAD), ("original.yaml", 0)])
@pytest.mark.parametrize("text", ["runtime_dir: [", "admin: {bind: 127.0.0.1:1}", "runtime_dir: run"])
def test_a_file_without_its_daemon_refuses_only_a_stop(local: LocalDaemons, text: str, config: str, pid: int) -> None:
    assert local.choose("stop") == SITE
    FILE.write_text(text)
    leave_folder("run", TRIAL, config, pid=pid)
    assert (local.choose(), local.notes) == (SITE, [])
    assert local.choose("change") == SITE
    assert "site.yaml, and not with ./balancer.yaml" in local.notes[0]
    with pytest.raises(NoDaemonError, match=rf"no daemon of ./balancer.yaml.*\n  --admin {SITE} .*site.yaml"):
        local.choose("stop")


def test_the_file_of_the_system_is_the_last_resort(local: LocalDaemons) -> None:
    Path("system.yaml").write_text("runtime_dir: run")
    leave_folder("run", TRIAL, "system.yaml")
    assert local.choose() == SITE
    Path("base/balancer-site/admin.url").unlink()
    assert local.choose() == TRIAL


@pytest.mark.parametrize("folder", ["base/balancer-service", "run"])
def test_a_command_of_a_systemd_unit_goes_to_its_service(local: LocalDaemons, folder: str) -> None:
    Path("system.yaml").write_text("runtime_dir: run")
    leave_folder(folder, TRIAL, "system.yaml", pid=os.getppid())
    assert LocalDaemons({"MAINPID": str(os.getppid())}, os.geteuid(), ["base"]).choose("change") == TRIAL


def test_the_best_readable_token_is_taken(local: LocalDaemons) -> None:
    assert local.token_for(SITE).value == "full-token"
    Path("full").unlink()
    os.mkfifo("full")
    assert local.token_for(SITE).value == "read-token"


@pytest.mark.parametrize(("url", "pid"), [(TRIAL, DEAD), ("http://elsewhere.test:1", 0)])
def test_no_token_is_found_for_a_dead_daemon_or_another_machine(local: LocalDaemons, url: str, pid: int) -> None:
    leave_folder("base/balancer-other", url, "other.yaml", "full", pid=pid)
    assert local.token_for(url) is None


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
def test_another_account_can_name_only_its_own_token(local: LocalDaemons) -> None:
    os.chown("base/balancer-site/daemon.json", 12345, 12345)
    assert local.token_for(SITE) is None
    os.chown("full", 12345, 12345)
    assert local.token_for(SITE).value == "full-token"


@pytest.mark.parametrize(
    ("admin", "url"),
    [
        ("{}", "http://127.0.0.1:9901"),
        ("{listen: ['[::1]:5', 'unix:a']}", "http://[::1]:5"),
        ("{bind: 'unix:a'}", "unix:/etc/a"),
        ("{bind: [{path: a, mode: '0660'}]}", "unix:/etc/a"),
        ("{bind: '${UNSET}'}", ""),
    ],
)
def test_each_form_of_the_address_is_read(admin: str, url: str) -> None:
    assert admin_settings(f"admin: {admin}".encode(), "/etc/b.yaml", {}).url == url
