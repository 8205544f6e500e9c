"""The deployments that 0.10.0 has stored in the cluster and in the state directory become decisions."""

import json
from pathlib import Path

import pytest

from balancer.fleet.keys import DEPLOYMENTS, EARLIER_DEPLOYMENTS, KNOWN, NODES
from tests.support.virtual.deploying import BLUE, GREEN, RED, SPARE
from tests.support.virtual.fleet import Fleet, Machine

OLD_KEY, NEW_KEY = EARLIER_DEPLOYMENTS.at("app"), DEPLOYMENTS.at("app/")


def record(address: str, former: str = BLUE, **more: object) -> dict[str, object]:
    def entries(text: str) -> list[object]:
        return [{"name": text, "host": text.removesuffix(":80"), "port": 80}]

    written = {"file": [["10.0.0.1", 80, ""]], "written": entries(BLUE)}
    return {"pool": "app", "backends": entries(address), "former": entries(former), "version": "v", **written, **more}


def stored(address: str, at: float, former: str = BLUE, **more: object) -> dict[str, object]:
    return {"id": f"id {at:g}", "at": at, "record": record(address, former, everywhere=True), **more}


def store(machine: Machine, content: dict[str, object]) -> None:
    keys = machine.virtual.components.coordination.keys
    machine.virtual.run(
        keys.update([OLD_KEY], lambda _: [EARLIER_DEPLOYMENTS.put("app", json.dumps(content).encode())])
    )
    machine.virtual.advance(3)


def has(machine: Machine, key: str) -> bool:
    machine.virtual.advance(3)
    return machine.virtual.run(machine.client.get(key)) is not None


def outdated_balancer(machine: Machine, *, runs: bool) -> None:
    key = NODES.at("old")
    machine.virtual.run(machine.client.put(key, '{"version": 1}') if runs else machine.client.delete(key))
    machine.virtual.advance(1)


def test_the_key_counts_and_is_converted_after_the_last_outdated_balancer(tmp_path: Path) -> None:
    fleet = Fleet(tmp_path)
    with fleet.machine("n1") as first:
        outdated_balancer(first, runs=True)
        store(first, stored(GREEN, 1))
        store(first, stored(RED, 2, GREEN, earlier=["id 1"]))
        assert (first.addresses(), has(first, OLD_KEY), has(first, NEW_KEY)) == ([RED], True, False)
        assert first.deploy(SPARE, "--local") == 0
        outdated_balancer(first, runs=False)
        first.virtual.advance(30)
        assert (first.addresses(), has(first, OLD_KEY), has(first, NEW_KEY)) == ([SPARE], False, True)
    with fleet.machine("new") as new:
        assert (new.problems(), new.addresses()) == ([], [RED])
        assert (new.deploy("--back"), new.addresses()) == (0, [GREEN])


def test_an_absent_balancer_may_be_outdated(tmp_path: Path) -> None:
    with Fleet(tmp_path).machine("n1") as first:
        first.virtual.run(first.client.put(KNOWN.at("old"), '{"version": 1}'))
        outdated_balancer(first, runs=True)
        store(first, stored(GREEN, 1))
        outdated_balancer(first, runs=False)
        first.virtual.advance(40)
        assert first.deploy(RED, "--cluster") == 1
        assert first.said("upgrade all balancers first")
        assert first.deploy("--back") == 0
        assert (first.addresses(), has(first, OLD_KEY)) == ([BLUE], True)


@pytest.mark.parametrize(("continues", "serving"), [(False, GREEN), (True, RED)])
def test_a_key_beside_a_decision_counts_only_if_it_continues_it(tmp_path: Path, continues: bool, serving: str) -> None:
    fleet = Fleet(tmp_path)
    with fleet.machine("n1") as first:
        assert first.deploy(GREEN, "--cluster") == 0
        (decision,) = json.loads(first.virtual.run(first.client.get(NEW_KEY)).value)["decisions"]
        store(first, stored(RED, 1, earlier=[decision["id"]] * continues))
        assert (first.problems(), first.addresses(), has(first, OLD_KEY)) == ([], [serving], False)
    with fleet.machine("new") as new:
        assert new.addresses() == [serving]


@pytest.mark.parametrize(
    ("deployed", "marks", "serving", "in_cluster"),
    [
        pytest.param([record(GREEN, everywhere=True)], {"known": {"app": stored(GREEN, 5)}}, GREEN, GREEN, id="usual"),
        pytest.param([record(RED, everywhere=False)], {"known": {"app": stored(GREEN, 5)}}, RED, GREEN, id="local"),
        pytest.param([], {"known": {"app": stored(GREEN, 5)}}, BLUE, BLUE, id="discarded by the only balancer"),
        pytest.param([record(RED, everywhere=True)], {"known": {"app": stored(RED, 1)}}, GREEN, GREEN, id="missed"),
        pytest.param([record(RED, everywhere=True)], {"known": {"app": stored(RED, 9)}}, RED, RED, id="not stored"),
        pytest.param([record(RED)], {"marks": {"app": {"id": "", "at": 9}}}, RED, GREEN, id="0.9.0, later"),
        pytest.param([record(RED)], {"marks": {"app": {"id": "", "at": 1}}}, GREEN, GREEN, id="0.9.0, earlier"),
        pytest.param([record(RED)], {"marks": {"app": {"id": "x", "at": 9}}}, RED, RED, id="0.9.0, not stored"),
    ],
)
def test_a_saved_deployment_keeps_its_order(tmp_path: Path, deployed, marks, serving: str, in_cluster: str) -> None:
    fleet = Fleet(tmp_path)
    with fleet.machine("n1") as first:
        outdated_balancer(first, runs=True)
        store(first, stored(GREEN, 5))
        first.wire.cut()
        outdated_balancer(first, runs=False)
    changes, known = tmp_path / "n1/state/live-changes.json", tmp_path / "n1/state/cluster-deployments.json"
    changes.write_text(json.dumps({"version": 3, "decisions": [], "deployed": deployed}))
    known.write_text(json.dumps({"version": 1, **marks}))
    with fleet.machine("n1") as first:
        first.virtual.advance(10)
        assert (first.problems(), first.addresses(), has(first, OLD_KEY)) == ([], [serving], False)
        assert not known.exists()
    with fleet.machine("new") as new:
        assert new.addresses() == [in_cluster]
