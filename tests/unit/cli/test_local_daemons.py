"""Which daemon a command without `--admin` means, and which token it may send there."""

import os
import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from balancer.cli import local_daemons
from balancer.cli.admin_settings import admin_settings
from balancer.cli.local_daemons import LocalDaemons, NoDaemonError
from balancer.cli.local_tokens import LocalTokens
from balancer.daemon.privileges.daemon_record import DaemonRecord
from balancer.transport.api.blocking_client import Connection

SITE, TRIAL = "http://127.0.0.1:1", "http://127.0.0.1:2"
DEAD = 2**22 + 1  # above the highest process id of Linux
FILE = Path("balancer.yaml")


def leave_folder(folder: str, url: str, config: str = "", *token_files: str, pid: int = 0) -> None:
    """Without `config`, the folder has no record."""
    Path(folder).mkdir(parents=True)
    Path(folder, "admin.url").write_text(f"{url}\n")
    Path(folder, "lock").write_text(f"{pid or os.getpid()}\n")
    if config:
        DaemonRecord(url, os.path.abspath(config), token_files, runtime_dir=folder).save(Path(folder))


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


def test_the_daemon_of_the_system_file_counts_with_any_runtime_directory(local: LocalDaemons) -> None:
    Path("system.yaml").write_text("runtime_dir: run")
    leave_folder("run", TRIAL, "system.yaml")
    with pytest.raises(NoDaemonError, match="choose one"):
        local.choose()
    Path("base/balancer-site/admin.url").unlink()
    assert local.choose() == TRIAL


@pytest.fixture
def connection() -> Iterator[Connection]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with closing(Connection(f"http://127.0.0.1:{listener.getsockname()[1]}", 10)) as made:
            yield made


def tokens(local: LocalDaemons, connection: Connection) -> tuple[str, ...]:
    return LocalTokens(local).find(connection).tokens


def test_the_best_readable_token_comes_first(local: LocalDaemons, connection: Connection) -> None:
    leave_folder("base/balancer-other", connection.peer_url, "other.yaml", "full", "read")
    assert tokens(local, connection) == ("full-token", "read-token")
    Path("full").unlink()
    os.mkfifo("full")
    assert tokens(local, connection) == ("read-token",)


def test_no_token_is_found_for_a_dead_daemon_or_another_address(local: LocalDaemons, connection: Connection) -> None:
    leave_folder("base/balancer-dead", connection.peer_url, "other.yaml", "full", pid=DEAD)
    leave_folder("base/balancer-beside", connection.peer_url.replace("127.0.0.1", "127.0.0.2"), "other.yaml", "full")
    assert tokens(local, connection) == ()


def test_a_link_in_place_of_the_generated_token_is_not_followed(local: LocalDaemons, connection: Connection) -> None:
    leave_folder("base/balancer-other", connection.peer_url, "other.yaml")
    generated = Path("base/balancer-other/generated-token")
    generated.write_text("generated\n")
    assert tokens(local, connection) == ("generated",)
    generated.unlink()
    generated.symlink_to(Path("full").absolute())
    assert tokens(local, connection) == ()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
def test_another_account_can_name_only_its_own_token(local: LocalDaemons, connection: Connection) -> None:
    leave_folder("base/balancer-other", connection.peer_url, "other.yaml", "full")
    os.chown("base/balancer-other/daemon.json", 12345, 12345)
    assert tokens(local, connection) == ()
    os.chown("full", 12345, 12345)
    assert tokens(local, connection) == ("full-token",)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")
@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_UNIX])
def test_the_listener_of_the_daemons_user_gets_no_token(local: LocalDaemons, family: socket.AddressFamily) -> None:
    is_unix = family == socket.AF_UNIX
    with as_account(12345):
        listener = socket.socket(family)
    with listener:
        listener.bind("admin.sock" if is_unix else ("127.0.0.1", 0))
        with as_account(12345):
            listener.listen()
        url = "unix:admin.sock" if is_unix else f"http://127.0.0.1:{listener.getsockname()[1]}"
        leave_folder("base/balancer-other", url, "other.yaml", "full")
        os.chown("base/balancer-other", 12345, 12345)
        with closing(Connection(url, 10)) as connection:
            assert tokens(local, connection) == ()


@contextmanager
def as_account(uid: int) -> Iterator[None]:
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)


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
