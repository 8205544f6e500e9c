"""`balancer history` also has what went wrong, and a cluster lists each event once."""

import json
from pathlib import Path

import pytest

from balancer import __version__
from balancer.admin.authors import NOBODY
from balancer.daemon.admin import history_view
from balancer.fleet.saved import history
from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import virtual_daemon
from tests.support.virtual.deploying import GREEN, Terminal, file
from tests.support.virtual.fleet import Fleet


def listed(terminal: Terminal) -> list[tuple[bool, str, str]]:
    entries = json.loads(terminal.command("history", "--json").stdout)["entries"]
    return [(each["cluster"], each["what"], each["message"]) for each in entries]


@pytest.mark.parametrize("scope", ["--cluster", "--local"])
def test_a_rollback_is_listed_once_with_its_reason(tmp_path: Path, scope: str) -> None:
    with Fleet(tmp_path).machines(file(), ("n1", "n2")) as (first, second):
        first.virtual.traffic(4, 5)
        first.virtual.backend(GREEN).reply = Reply(500)
        assert first.deploy(GREEN, scope, "-m", "release 3") == 1
        first.virtual.advance(1)
        entry = scope == "--cluster", f"deploy app {GREEN}: rolled back", "release 3; the new backends are worse"
        assert listed(first) == [entry]
        assert listed(second) == [entry] * (scope == "--cluster")


def test_going_back_differs_from_other_deployments(tmp_path: Path) -> None:
    with Fleet(tmp_path).machine("n1") as machine:
        assert machine.deploy(GREEN, "--cluster") == machine.deploy("--back", "--cluster") == 0
        assert [message for _, _, message in listed(machine)] == ["", "--back"]


def test_a_start_of_another_version_is_an_upgrade(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for version in ("0.1", __version__, __version__):
        for module in (history, history_view):
            monkeypatch.setattr(module, "__version__", version)
        with virtual_daemon(tmp_path) as virtual:
            virtual.start(file())
            terminal = Terminal(virtual, monkeypatch)
            terminal.done("block", "203.0.113.7", "--for", "1h")
            upgrades = [what for _, what, _ in listed(terminal) if what.startswith("upgrade")]
    assert upgrades == [f"upgrade from 0.1 to {__version__}"]


def test_an_event_waits_for_the_cluster_also_through_a_restart(tmp_path: Path) -> None:
    fleet = Fleet(tmp_path)
    with fleet.machine("n1", is_cut_off=True) as machine:
        machine.virtual.components.history.share("name", NOBODY, "an event")
        assert listed(machine) == [(False, "an event", "")]
    with fleet.machine("n1") as machine:
        machine.virtual.advance(3)
        assert listed(machine) == [(True, "an event", "")]
