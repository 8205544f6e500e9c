"""What the daemon tells the dashboard about an operator's changes."""

from pathlib import Path
from typing import get_args

from balancer.fleet.decisions.decision import Kind
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.deploying import BLUE, GREEN, RED, file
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


def test_status_and_the_dashboard_list_each_kind_of_decision(tmp_path: Path) -> None:
    site = f"routes: [{{name: shop, pool: app}}]\npools: {{app: {{backends: [{BLUE}]}}, api: {{backends: [{BLUE}]}}}}"
    with Fleet(tmp_path).machines(site, ("n1", "n2")) as (first, second):
        ways = {
            "deployment": lambda: first.deploy(GREEN, "--cluster"),
            "backend": lambda: first.virtual.admin("/api/v1/pools/api/backends", "POST", {"address": RED}),
            "drain": lambda: first.done("drain", "api", BLUE, "--cluster"),
            "weight": lambda: first.done("weight", "api", RED, "3"),
            "block": lambda: first.done("block", "203.0.113.7", "--for", "1d"),
            "maintenance": lambda: first.done("maintenance", "shop", "--for", "10m", "--local"),
        }
        assert ways.keys() >= set(get_args(Kind.__value__))
        for total, decide in enumerate(ways.values(), start=1):
            decide()
            overview = first.virtual.admin("/api/v1/overview")
            assert overview["decisions_total"] == total
        status = first.done("status")
        for each in overview["decisions"]:
            assert each["text"] in status
            assert each["remedy"].split("`")[1] in status
        ending = [(each["kind"], each["name"]) for each in overview["decisions"] if each["until"]]
        assert ending == [("maintenance", "shop"), ("block", "203.0.113.7")]
        assert (overview["routes_in_maintenance"], overview["blocks"]) == (1, 1)
        assert overview["routes"]["rows"][0]["health"] == "maintenance"
        first.virtual.advance(12)
        row = second.virtual.admin("/api/v1/cluster/balancers")["balancers"][0]
        assert any(each.startswith("route shop: in maintenance") for each in row["local_decisions"])


def test_a_drained_backend_is_in_view_and_found_by_its_state(virtual: VirtualDaemon) -> None:
    virtual.start(file(", ".join(f"10.0.1.{number}:80" for number in range(1, 31))))
    virtual.admin("/api/v1/pools/app/backends/10.0.1.27:80", "PATCH", {"state": "drain"})
    for query in ("limit=1", "match=drained"):
        assert [row["name"] for row in virtual.admin(f"/api/v1/overview?{query}")["backends"]["rows"]] == [
            "10.0.1.27:80"
        ]


def test_the_beginning_and_the_end_of_a_block_are_events(virtual: VirtualDaemon) -> None:
    virtual.start(file())
    virtual.admin("/api/v1/restrictions", "POST", {"kind": "block", "name": "203.0.113.7", "for": "5s"})
    virtual.advance(10)
    for event in ("live.restriction_began", "live.restriction_ended"):
        assert [each["decision"] for each in virtual.events(event)] == ["the block of 203.0.113.7"]
