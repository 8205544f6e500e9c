"""`balancer check` finds the problems that a start on this machine would have, and lists the checks that it cannot
make.
"""

import getpass
import json
import os
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.cli.check import command
from balancer.daemon.starting import start_checks

needs_root = pytest.mark.skipif(os.getuid() != 0, reason="only root can change its user")


@pytest.fixture
def folder() -> Iterator[Path]:
    with TemporaryDirectory() as name:
        base = Path(name)
        base.chmod(0o755)
        (base / "closed").mkdir(0o700)
        (base / "closed" / "site").mkdir()
        yield base


def check(folder: Path, **settings: Any) -> tuple[int, str]:
    config = {
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "respond": {}}],
        "admin": {"bind": "127.0.0.1:0"},
    }
    (folder / "f.yaml").write_text(json.dumps(config | settings))
    result = CliRunner().invoke(command, [str(folder / "f.yaml")])
    return result.exit_code, result.stdout


def test_an_unknown_user_is_an_error(folder: Path) -> None:
    status, text = check(folder, user="no-such-user")
    assert status == 1
    assert "user: there is no user 'no-such-user' on this machine" in text


@needs_root
def test_an_installation_that_the_user_may_not_run_is_an_error(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.executable", str(folder / "closed" / "python"))
    status, text = check(folder, user="nobody")
    assert status == 1
    assert f"user: nobody may not execute {folder}/closed/python: {folder}/closed is closed to that user" in text
    assert os.geteuid() == 0


@needs_root
def test_folders_that_the_user_may_not_use_are_found(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(start_checks, "check_installation", lambda account: None)
    second = {"name": "second", "files": {"root": ".", "fallback_root": "closed/site"}}
    routes = [{"name": "first", "match": {"path": "/"}, "files": "closed/site"}, second]
    log = {"access": "closed/access.log"}
    status, text = check(folder, user="nobody", routes=routes, log=log, runtime_dir="closed/run")
    assert status == 1
    assert f"runtime_dir: user nobody may not write to {folder}/closed/run: {folder}/closed is closed" in text
    assert f"log.access: user nobody may not write to {folder}/closed/access.log" in text
    assert f"routes[0].files: warning: {folder}/closed is closed to user nobody, so clients get no files" in text
    assert f"routes[1].files: warning: {folder}/closed is closed to user nobody" in text
    assert not (folder / "closed" / "access.log").exists()


@pytest.mark.parametrize("kind", ["link", "dangling", "file", "open"])
def test_a_path_that_cannot_be_the_runtime_dir_is_found(folder: Path, kind: str) -> None:
    (folder / "link").symlink_to("closed")
    (folder / "dangling").symlink_to("nothing")
    (folder / "file").touch()
    (folder / "open").mkdir()
    (folder / "open").chmod(0o777)
    status, text = check(folder, user=getpass.getuser(), runtime_dir=kind)
    reason = "others may write to it" if kind == "open" else "it is not a folder (links are not followed)"
    assert status == 1
    assert f"runtime_dir: {folder}/{kind}: {reason}" in text


def test_a_file_at_the_path_of_a_unix_socket_causes_a_warning(folder: Path) -> None:
    (folder / "file").touch()
    status, text = check(folder, listeners={"web": {"bind": "unix:file"}})
    assert status == 0
    assert "warning: `balancer run` fails here with unix:" in text
    assert "this file is not a socket" in text


@needs_root
def test_folders_that_root_creates_for_the_user_are_no_problem(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(start_checks, "check_installation", lambda account: None)
    assert check(folder, user="nobody", runtime_dir="new/run") == (0, f"{folder}/f.yaml: good\n")
    assert not (folder / "new").exists()


def test_a_note_names_the_checks_that_only_root_can_make(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 4711)
    status, text = check(folder, user="nobody")
    assert status == 0
    assert f"note: only root can check what the user nobody may read and run: sudo balancer check {folder}" in text


def test_missing_rights_cause_only_a_warning_if_the_file_names_no_user(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(start_checks.access_log_file, "problem", lambda path, by_root: "user ann may not write to it")
    status, text = check(folder, log={"access": "access.log"})
    assert status == 0
    assert "log.access: warning: user ann may not write to it" in text


def test_an_address_of_another_machine_causes_a_warning(folder: Path) -> None:
    status, text = check(folder, listeners={"web": {"bind": "203.0.113.1:80"}})
    assert status == 0
    assert "listeners.web.bind: warning: 203.0.113.1:80 cannot be used now: this machine does not" in text


def test_a_machine_with_many_cores_causes_a_note_about_workers(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(start_checks, "usable_cores", lambda: 16)
    assert "note: one process handles all traffic, but there are 16 CPU cores" in check(folder)[1]
    assert "CPU cores" not in check(folder, workers=1)[1]
