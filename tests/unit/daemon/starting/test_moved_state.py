"""Saved state follows a moved configuration file. In doubt, the start refuses, and its commands work as printed."""

import os
import subprocess
from pathlib import Path

import pytest
from msgspec.structs import replace

from balancer.config.load import load
from balancer.daemon.privileges.runtime_dir import LIVE_CHANGES, SESSION_SECRET
from balancer.daemon.saved_state import state_folder
from balancer.daemon.saved_state.saved_decisions import to_bytes
from balancer.daemon.saved_state.site_mark import SiteMark, site_of
from balancer.daemon.saved_state.state_folder import default_path
from balancer.daemon.starting.moved_state import adopt_moved_state
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.record import DecisionRecord
from tests.released.interfaces import FOLDER

SITE = 'listeners: {web: {bind: "${BIND}", pool: web}}\npools: {web: {backends: ["a:1"]}}\n'
STICKY = SITE.replace("backends", "sticky: cookie, backends")
EDITED = SITE.replace("a:1", "b:1")
BIND = "127.0.0.1:80"
DEPLOYED = (FOLDER / "ea6340d/deployment/run" / LIVE_CHANGES).read_bytes()


@pytest.fixture(autouse=True)
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("STATE_DIRECTORY", f"{tmp_path}/it's state")
    monkeypatch.delenv("PWD", raising=False)
    monkeypatch.chdir(tmp_path)


def home(name: str) -> Path:
    return default_path(name, os.environ, os.geteuid())


def start(name: str, text: str | None = None, bind: str = BIND, *, keeps_running: bool = False) -> str:
    """Return the refusal, or else leave the mark as a daemon does."""
    if text is not None:
        Path(name).write_text(text)
    content = Path(name).read_bytes()
    config = load(content, name, {"BIND": bind}).config
    site = site_of(os.path.abspath(name), content, config)
    refusal = adopt_moved_state(site, config)
    if not refusal:
        mark = SiteMark(site)
        mark.save_in(home(name))
        if not keeps_running:
            assert mark._lock is not None
            os.close(mark._lock)
    return refusal


def deploy(name: str, text: str = SITE, bind: str = BIND, *, keeps_running: bool = False) -> None:
    assert start(name, text, bind, keeps_running=keeps_running) == ""
    (home(name) / LIVE_CHANGES).write_bytes(DEPLOYED)


def is_deployed(name: str) -> bool:
    return (home(name) / LIVE_CHANGES).exists()


def obey(refusal: str, choice: int) -> None:
    commands = [line for line in refusal.splitlines() if line.startswith("  ")]
    subprocess.run(commands[choice], shell=True, check=True)


@pytest.mark.parametrize("bind", [BIND, "127.0.0.1:0"])
def test_state_follows_a_file_there_and_back(bind: str) -> None:
    deploy("a.yml", bind=bind)
    for old, new in (("a.yml", "b/c.yaml"), ("b/c.yaml", "a.yml")):
        os.renames(old, new)
        assert start(new, bind=bind) == ""
        assert is_deployed(new)
        assert not home(old).exists()


def test_state_follows_a_link_to_the_same_file() -> None:
    deploy("a.yml")
    os.symlink("a.yml", "link.yml")
    for name in ("link.yml", "a.yml"):
        assert start(name, EDITED) == ""
        assert is_deployed(name)


def test_a_crash_between_the_move_and_the_new_mark_loses_nothing() -> None:
    deploy("a.yml")
    os.rename("a.yml", "b.yml")
    home("a.yml").rename(home("b.yml"))
    assert start("b.yml") == ""
    assert is_deployed("b.yml")


def test_a_file_that_replaces_another_one_brings_its_state() -> None:
    assert start("a.yml", SITE) == ""
    deploy("next.yml", EDITED)
    os.rename("next.yml", "a.yml")
    assert start("a.yml") == ""
    assert is_deployed("a.yml")


@pytest.mark.parametrize("choice", [0, 1], ids=["this site", "another site"])
@pytest.mark.parametrize("case", ["copy", "edited", "wildcard", "other port", "earlier release", "other base"])
def test_in_doubt_both_choices_work_as_printed(
    case: str, choice: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if case == "other base":
        monkeypatch.setattr(state_folder, "SYSTEM", home("a.yml").parent)
    deploy("a.yml")
    former, name = home("a.yml"), "b.yml"
    text = EDITED if case in ("edited", "wildcard") else SITE
    bind = {"wildcard": "0.0.0.0:80", "other port": "127.0.0.1:81"}.get(case, BIND)
    if case != "copy":
        os.unlink("a.yml")
    if case == "earlier release":
        (former / "config-file").unlink()
    if case == "other base":
        name = "a.yml"
        monkeypatch.setenv("STATE_DIRECTORY", f"{tmp_path}/new")
    refusal = start(name, text, bind)
    assert refusal == start(name, text, bind) != ""
    obey(refusal, choice)
    assert start(name, text, bind) == start(name, text, bind) == ""
    assert is_deployed(name) == (choice == 0)
    assert (former / LIVE_CHANGES).exists() == (choice == 1)


def test_two_known_sites_take_turns_at_one_port() -> None:
    assert start("a.yml", SITE) == ""
    deploy("b.yml", EDITED)
    assert start("a.yml", f"{SITE}# edited\n") == ""
    assert not is_deployed("a.yml")
    os.rename("b.yml", "c.yml")
    (home("a.yml") / LIVE_CHANGES).write_bytes(DEPLOYED)
    assert start("c.yml") == ""
    assert is_deployed("a.yml")
    assert is_deployed("c.yml")


@pytest.mark.parametrize("target", ["b.yml", "c.yml"])
def test_the_state_of_two_sites_is_never_chosen_or_replaced_unasked(target: str) -> None:
    assert start("a.yml", SITE) == start("b.yml", SITE) == ""
    for name in ("a.yml", "b.yml"):
        (home(name) / LIVE_CHANGES).write_bytes(DEPLOYED)
        os.rename(name, target)
    obey(start(target), 0)
    assert is_deployed(target)
    if refusal := start(target):  # about the second site
        obey(refusal, -1)
    assert start(target) == ""


def test_a_copy_that_does_not_know_its_addresses_is_in_doubt() -> None:
    deploy("a.yml")
    assert start("b.yml", SITE, "127.0.0.1:0") != ""


def test_a_running_daemon_keeps_its_state() -> None:
    deploy("a.yml", keeps_running=True)
    os.rename("a.yml", "b.yml")
    refusal = start("b.yml")
    assert "still runs" in refusal
    assert [line.split()[0] for line in refusal.splitlines() if line.startswith("  ")] == ["touch"]
    assert is_deployed("a.yml")


def test_the_neighbours_of_a_given_directory_are_not_searched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    deploy("a.yml")
    monkeypatch.setenv("STATE_DIRECTORY", f"{tmp_path}/second")
    assert start("a.yml") == ""


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory away")
def test_the_state_of_another_user_is_not_adopted() -> None:
    deploy("a.yml")
    os.chown(home("a.yml"), 12345, -1)
    os.rename("a.yml", "b.yml")
    assert "another user" in start("b.yml")


def test_only_state_that_the_new_file_would_miss_is_a_reason_to_refuse() -> None:
    assert start("a.yml", STICKY) == ""
    (home("a.yml") / SESSION_SECRET).write_text("secret")
    drain = Decision(kind="drain", pool="web", name="a:1")
    ended = (replace(drain, is_on=False), Decision(kind="block", name="192.0.2.1/32", until=1.0))
    (home("a.yml") / LIVE_CHANGES).write_bytes(to_bytes(DecisionRecord().with_decisions([drain])))
    assert start("b.yml", SITE) != ""
    (home("a.yml") / LIVE_CHANGES).write_bytes(to_bytes(DecisionRecord().with_decisions([drain, *ended])))
    assert start("b.yml", SITE) == ""
    assert start("c.yml", STICKY, "127.0.0.2:80") == ""
    assert start("d.yml", STICKY) != ""
