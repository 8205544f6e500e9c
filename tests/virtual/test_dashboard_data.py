"""What the daemon tells the dashboard about an operator's changes."""

from pathlib import Path

from tests.support.virtual.deploying import GREEN
from tests.support.virtual.fleet import Fleet, Machine


def entries(machine: Machine) -> list[tuple[bool, bool]]:
    rows = machine.virtual.admin("/api/v1/overview")["backends"]["rows"]
    return [(entry["cluster"], entry["is_last"]) for row in rows for entry in row["entries"]]


def test_the_dialog_gets_the_default_scope_and_a_restored_drain_is_no_event(tmp_path: Path) -> None:
    fleet = Fleet(tmp_path)
    with fleet.machine("n1") as machine:
        assert entries(machine) == [(False, True)]
        assert machine.deploy(GREEN, "--cluster") == 0
        assert entries(machine) == [(True, True)]
        before = len(machine.virtual.events("backend.drain_began"))
        machine.virtual.admin(f"/api/v1/pools/app/backends/{GREEN}", "PATCH", {"state": "drain", "cluster": False})
        assert len(machine.virtual.events("backend.drain_began")) == before + 1
    with fleet.machine("n1") as machine:
        machine.virtual.advance(3)
        assert machine.pool()["backends"][0]["drained"]
        assert machine.virtual.events("backend.drain_began") == []
