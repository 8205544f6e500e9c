"""What the cluster stores of a deployment, and what balancers make of it."""

import re
import shlex
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import pytest

from balancer.admin.deployments import Relayed
from balancer.cli.deploy.run import Run
from balancer.cli.deploy.target import Target
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.daemon.deployments import cluster_deployments
from balancer.fleet.keys import DEPLOYMENTS, HISTORY, NODES
from balancer.fleet.order_relay import ANSWER_WITHIN, OrderRelay
from balancer.fleet.presence.membership import Membership
from tests.support.virtual.backends import Reply
from tests.support.virtual.deploying import BLUE, GREEN, RED, SPARE, file
from tests.support.virtual.fleet import Fleet, Machine

KEY = DEPLOYMENTS.at("app/")
NOT_STORED = ["deployment_not_stored"]


@pytest.fixture
def fleet(tmp_path: Path) -> Fleet:
    """The files name BLUE. n1 has deployed GREEN in the cluster."""
    fleet = Fleet(tmp_path)
    with fleet.machine("n1") as first:
        assert first.deploy(GREEN, "--cluster") == 0
        assert not first.said("stored")
        assert first.problems() == []
    return fleet


def at_new_machine(fleet: Fleet, backends: str = BLUE, name: str = "new", **options: object) -> list[str]:
    with fleet.machine(name, file(backends), **options) as machine:
        return sorted(machine.addresses())


def discard(machine: Machine) -> None:
    assert machine.virtual.run(machine.virtual.components.reloader.reload(discard_live=True)).ok


def renamed(backends: str = BLUE) -> str:
    return file(backends, "was: app").replace("app:", "www:") + "\nroutes: [{name: all, pool: www}]"


def keys(machine: Machine, prefix: str) -> list[str]:
    machine.virtual.advance(3)
    return [each.key.decode() for each in machine.virtual.run(machine.client.get_prefix(prefix)).kvs]


def paste(machine: Machine, text: str) -> int:
    """Run the first `balancer deploy` that `text` prints."""
    pools, *words = shlex.split(re.findall("`balancer deploy (.*?)`", text)[0])
    return machine.deploy(*words, pools=pools)


def test_a_new_machine_never_asks_the_old_release_and_can_go_back(fleet: Fleet) -> None:
    with fleet.machine("new") as new:
        assert new.virtual.events("live.deployment_taken")[0]["in_use"]
        assert new.virtual.ask().status == 200
        assert (new.virtual.backend(BLUE).targets, new.virtual.backend(GREEN).targets) == ([], ["/"])
        new.reload(BLUE)
        assert new.addresses() == [GREEN]
        assert new.deploy("--back", "--cluster") == 0
    assert at_new_machine(fleet, name="n1") == [BLUE]
    assert at_new_machine(fleet, name="newer") == [BLUE]


def test_machines_catch_up_with_two_deployments_and_an_edit_between_them(fleet: Fleet) -> None:
    assert at_new_machine(fleet, name="n2") == [GREEN]
    with fleet.machine("n1") as first:
        assert first.deploy(RED, "--cluster") == 0
        first.reload(RED)
        assert first.deploy(SPARE, "--cluster") == 0
    assert at_new_machine(fleet, name="n2") == [SPARE]
    assert at_new_machine(fleet) == [SPARE]
    assert at_new_machine(fleet, name="new") == [SPARE], "a restart"


def test_without_the_cluster_a_machine_gets_ready_with_its_saved_state_and_catches_up_later(fleet: Fleet) -> None:
    with fleet.machine("n2") as second:
        assert second.deploy(RED, "--cluster") == 0
    with fleet.machine("n1", is_cut_off=True) as first:
        readiness = first.virtual.components.view.readiness
        assert "not read yet" in readiness()
        assert first.virtual.ask().status == 200
        assert first.virtual.until(lambda: readiness() is None) < 6
        assert first.addresses() == [GREEN]
        first.wire.mend()
        first.virtual.advance(10)
        assert first.addresses() == [RED]


def test_a_slow_command_finishes_at_a_balancer_that_has_taken_its_result(tmp_path: Path) -> None:
    def order(machine: Machine, action: str, **more: object) -> dict[str, object]:
        body = {"action": action, "owner": "slow", **more}
        return machine.virtual.admin("/api/v1/pools/app/deployment?cluster=true", "POST", body)

    with Fleet(tmp_path).machine("n1") as first:
        order(first, "begin", addresses=[GREEN])
        order(first, "commit")
        order(first, "finish")
        result = first.virtual.run(first.client.get(KEY)).value
    with Fleet(tmp_path).machine("n2") as second:
        order(second, "begin", addresses=[GREEN])
        order(second, "commit")
        second.virtual.run(second.client.put(KEY, result))
        second.virtual.until(lambda: second.virtual.events("live.deployment_taken"), 30)
        finished = order(second, "finish")
        assert (finished["is_stored"], finished["old"], second.addresses()) == (True, [BLUE], [GREEN])


def test_a_rollback_and_a_killed_command_store_nothing(fleet: Fleet) -> None:
    with fleet.machine("n1") as first:
        first.virtual.backend(RED).reply = Reply(status=500)
        assert first.deploy(RED, "--cluster", "--steps", "50") == 1
        path = "/api/v1/pools/app/deployment?cluster=true"
        first.virtual.admin(path, "POST", {"action": "begin", "owner": "killed", "addresses": [SPARE]})
        first.virtual.admin(path, "POST", {"action": "shift", "owner": "killed", "percent": 25})
    with fleet.machine("new") as new:
        assert new.addresses() == [GREEN]
        assert new.deploy(RED, "--cluster") == 0
    with fleet.machine("n1") as first:
        assert (first.addresses(), first.pool()["deployment"]) == ([RED], "")


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_a_later_local_deployment_lasts_until_the_next_one_of_the_cluster(fleet, monkeypatch, is_cut_off) -> None:
    monkeypatch.setattr(cluster_deployments, "wall", lambda: 1.0)  # no clock orders them
    assert at_new_machine(fleet, name="n2") == [GREEN]
    with fleet.machine("n2", is_cut_off=is_cut_off) as second:
        if is_cut_off:
            second.virtual.advance(10)
            began = second.virtual.now
            assert second.deploy(RED, "--cluster", "--start-timeout", "1m", "-m", "it's urgent") == 1
            assert second.virtual.now - began < 3
            assert paste(second, second.events[-1]["text"]) == 0
        else:
            assert second.deploy(RED, "--local") == 0
            assert second.said(f"the cluster's deployment of pool app is still {GREEN}")
        second.wire.snap()
        second.wire.mend()
        second.virtual.advance(10)
        assert (second.addresses(), second.problems()) == ([RED], [])
    assert at_new_machine(fleet, name="n2") == [RED]
    with fleet.machine("new") as new:
        assert new.addresses() == [GREEN]
        assert new.deploy(GREEN, "--cluster") == 0
    assert at_new_machine(fleet, name="n2") == [GREEN]


@pytest.mark.parametrize(
    ("written", "stopped", "serving"),
    [
        (RED, (), [RED]),
        (RED, (RED,), [GREEN]),
        (RED, (RED, GREEN), [RED]),
        (GREEN, (), [GREEN]),
        (f"{BLUE}, {RED}", (), [GREEN, RED]),
        (BLUE, (BLUE, GREEN), [GREEN]),
    ],
)
def test_the_file_of_a_new_machine_wins_as_in_a_reload(fleet: Fleet, written, stopped, serving) -> None:
    assert at_new_machine(fleet, written, stopped=stopped) == serving


def test_a_file_may_respell_its_server_with_was(fleet: Fleet) -> None:
    with fleet.machine("new", file(SPARE).replace("app:", "other:") + "\nroutes: [{pool: other}]") as new:
        new.virtual.names["blue.example"] = ["10.0.0.1"]
        new.reload(f"{{address: blue.example:80, was: {BLUE}}}")
        assert new.addresses() == [GREEN]
        assert (new.problems(), new.addresses()) == ([], [GREEN])


def test_a_pool_that_a_reload_adds_begins_with_the_deployment(fleet: Fleet) -> None:
    with fleet.machine("new", "routes: [{respond: {status: 200}}]") as new:
        assert new.problems() == []
        new.reload(BLUE)
        assert new.addresses() == [GREEN]


def test_a_deployment_that_is_written_into_the_files_still_reaches_an_old_file(fleet: Fleet) -> None:
    with fleet.machine("n1") as first:
        first.reload(GREEN)
    assert at_new_machine(fleet) == [GREEN]


@pytest.mark.parametrize("way", ["edits", "discard"])
def test_a_deployment_ends_when_all_balancers_are_back_at_their_files(fleet: Fleet, way: str) -> None:
    with fleet.machine("n1") as first:
        if way == "edits":
            first.reload(GREEN)
            first.reload(BLUE)
        else:
            discard(first)
        assert (first.problems(), first.addresses()) == ([], [BLUE])
    assert at_new_machine(fleet) == [BLUE]
    assert at_new_machine(fleet, name="n1") == [BLUE]


def test_a_deployment_ends_when_all_balancers_have_removed_its_pool(fleet: Fleet) -> None:
    without = "routes: [{respond: {status: 200}}]"
    with fleet.machine("n2", without):
        pass
    with fleet.machine("n1") as first:
        first.virtual.reload(first.whole(without))
    with fleet.machine("n2", without) as second:
        second.reload(BLUE)
        assert second.addresses() == [BLUE]


def test_one_balancer_that_returns_to_its_file_does_not_decide_for_the_others(fleet: Fleet) -> None:
    with fleet.machine("n2"):
        with fleet.machine("n1") as first:
            discard(first)
        assert at_new_machine(fleet, name="n1") == [BLUE]
        assert at_new_machine(fleet) == [GREEN]


def test_a_balancer_does_not_decide_for_members_that_have_not_announced_themselves(fleet: Fleet, monkeypatch) -> None:
    monkeypatch.setattr(Membership, "balancers", lambda _: {"n1", "n2"})
    with fleet.machine("n1") as first:
        discard(first)
        first.virtual.advance(3)
    assert at_new_machine(fleet) == [GREEN]


def test_traffic_does_not_move_to_stopped_servers(fleet: Fleet) -> None:
    with fleet.machine("new", stopped=[GREEN]) as new:
        assert (new.problems(), new.addresses()) == (["deployment_not_applied"], [BLUE])
        new.virtual.backend(GREEN).connects = "accept"
        assert (new.problems(), new.addresses()) == ([], [GREEN])


@pytest.mark.parametrize("damage", ["forged", "not JSON"])
def test_an_invalid_result_is_a_problem_until_the_command_is_repeated(fleet: Fleet, damage: str) -> None:
    with fleet.machine("n1") as first:
        run, client = first.virtual.run, first.client
        earlier = run(client.get(KEY)).value
        assert first.deploy(RED, "--cluster") == 0
        run(client.put(KEY, earlier.replace(b"10.0.0.2", b"10.0.0.4") if damage == "forged" else b"\xff"))
        assert (first.problems(), first.addresses()) == (NOT_STORED, [RED])
    assert at_new_machine(fleet) == [BLUE]
    with fleet.machine("n1") as first:
        assert first.problems() == NOT_STORED
        assert first.deploy(RED, "--cluster") == 0
        assert first.problems() == []
    assert at_new_machine(fleet) == [RED]


def test_an_old_value_that_is_put_back_moves_no_traffic(fleet: Fleet) -> None:
    with fleet.machine("n1") as first:
        earlier = first.virtual.run(first.client.get(KEY)).value
        assert first.deploy(RED, "--cluster") == 0
        first.virtual.run(first.client.put(KEY, earlier))
        assert (first.problems(), first.addresses()) == (["deployment_not_applied"], [RED])
        assert first.deploy(RED, "--cluster") == 0
        assert first.problems() == []
    assert at_new_machine(fleet) == [RED]


def test_a_deployment_outlasts_a_new_admin_token(fleet: Fleet) -> None:
    token = "fedcba9876543210" * 2
    with fleet.machine("n1", token=token) as first:
        assert (first.problems(), first.addresses()) == ([], [GREEN])
    assert at_new_machine(fleet, token=token) == [GREEN]


def test_the_printed_way_back_has_the_scope_of_the_deployment(fleet: Fleet) -> None:
    with fleet.machine("n1") as first:
        overrides = first.virtual.components.operator.overrides
        assert first.deploy("127.0.0.1:81") == 0
        assert paste(first, overrides()[0].remedy) == 0
        assert first.addresses() == [GREEN]
        assert first.said(f"is still {GREEN}")
        assert first.deploy("127.0.0.1:82", "--cluster") == 0
        assert paste(first, overrides()[0].remedy) == 0
        assert first.addresses() == [GREEN]
        assert paste(first, overrides()[0].remedy.partition("To return to the file")[2]) == 0
        assert len(keys(first, HISTORY.prefix)) == 4
    assert at_new_machine(fleet) == [BLUE]


def test_back_has_one_target_whatever_a_balancer_has_done_alone(fleet: Fleet) -> None:
    with fleet.machine("n2"), fleet.machine("n1") as first:
        assert first.deploy("--back", "--local") == first.deploy("--back") == 0
        assert first.addresses() == [BLUE]
        assert first.deploy(RED, "--local") == first.deploy(SPARE) == 0
    with fleet.machine("new") as new:
        assert (new.deploy("--back"), new.addresses()) == (0, [BLUE])
        new.reload(GREEN)
        new.virtual.advance(3)
        assert (new.deploy("--back", "--cluster"), new.addresses()) == (0, [BLUE])


@pytest.mark.parametrize(("pools", "status"), [("[]", 0), ('["api"]', 3)])
def test_a_balancer_without_the_pool_may_still_use_the_old_server(fleet: Fleet, monkeypatch, pools, status) -> None:
    async def answer(_relay: OrderRelay, _balancer: str, _pool: str, order: str, **_: bool) -> Relayed:
        return Relayed(200, pools) if GREEN in order else Relayed(409, "there is no pool app", "unknown_pool")

    monkeypatch.setattr(OrderRelay, "send", answer)
    with fleet.machine("n1") as first:
        first.virtual.run(first.client.put(NODES.prefix + "n2", '{"version": 1}'))
        first.virtual.advance(1)
        assert first.deploy(RED) == status
        assert first.said("pool api at n2" if status else f"you can stop {GREEN}")


def test_a_result_is_stored_again_while_a_drained_server_is_off(fleet: Fleet) -> None:
    with fleet.machine("n1") as first:
        assert first.deploy(GREEN, RED, "--cluster") == 0
        first.virtual.admin(f"/api/v1/pools/app/backends/{RED}", "PATCH", {"state": "drain", "cluster": True})
        first.virtual.backend(RED).crash()
        first.virtual.run(first.client.put(KEY, "damaged"))
        assert first.problems() == NOT_STORED
        assert first.deploy(GREEN, RED, "--cluster") == 0
        assert first.said("the cluster has stored them")
        assert first.problems() == []


def test_a_deployment_follows_was_to_new_machines_and_back_to_old_files(fleet: Fleet) -> None:
    with fleet.machine("n2", renamed()) as second:
        assert (second.addresses(), keys(second, DEPLOYMENTS.prefix), len(keys(second, HISTORY.prefix))) == (
            [GREEN],
            [DEPLOYMENTS.at("www/")],
            1,
        )
        assert second.deploy(RED, pools="www") == 0
    with fleet.machine("n1") as first:
        assert (first.problems(), first.addresses()) == ([], [RED])
        assert first.deploy(SPARE, "--local") == 0
        first.virtual.reload(first.whole(renamed()))
        assert (first.problems(), first.addresses()) == ([], [SPARE])
    assert at_new_machine(fleet) == [RED]


def test_without_a_token_nothing_is_applied_or_stored(fleet: Fleet) -> None:
    with fleet.machine("new", token="") as new:
        assert (new.problems(), new.addresses()) == (NOT_STORED, [BLUE])
        assert new.deploy(RED, "--cluster") == 0
        assert new.said("this needs `admin.token_file`")
    assert at_new_machine(fleet, name="newer") == [GREEN]


def test_a_role_without_the_prefix_does_not_fail_the_deployment(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    with fleet.machine("n1") as first:
        apply = first.store.service.apply

        async def without_the_prefix(request, *caller):
            if DEPLOYMENTS.prefix in repr(request):
                raise CoordinationError(Code.PERMISSION_DENIED, "etcdserver: permission denied")
            return await apply(request, *caller)

        monkeypatch.setattr(first.store.service, "apply", without_the_prefix)
        assert first.deploy(RED, "--cluster") == 0
        assert first.said("permission denied")
        assert (first.problems(), first.addresses()) == (NOT_STORED, [RED])
        monkeypatch.setattr(first.store.service, "apply", apply)
        first.virtual.advance(10)
        assert first.problems() == []
    assert at_new_machine(fleet) == [RED]


@pytest.mark.parametrize("option", ["--allow-absent", "--require-all"])
def test_an_option_for_absent_balancers_needs_the_cluster_and_excludes_the_other(fleet: Fleet, option: str) -> None:
    with fleet.machine("n1") as first:
        assert first.deploy(RED, "--local", option) == 2
        assert first.deploy(RED, "--cluster", "--allow-absent", "--require-all") == 2
        assert first.deploy(RED, option) == 0
        assert first.addresses() == [RED]


@pytest.mark.parametrize(("words", "status", "serving"), [([], 1, GREEN), (["--allow-absent"], 0, RED)])
def test_a_balancer_that_leaves_during_the_plan_is_left_out_only_on_request(fleet: Fleet, words, status, serving):
    with fleet.machine("n1") as first:
        loop = first.virtual.loop
        first.virtual.run(first.client.put(NODES.prefix + "n2", '{"version": 1}'))
        first.virtual.advance(1)
        loop.call_later(3, lambda: loop.create_task(first.client.delete(NODES.prefix + "n2")))
        began = loop.time()
        assert first.deploy(RED, "--cluster", *words) == status
        assert first.addresses() == [serving]
        if status:
            assert first.said("--allow-absent")
            assert loop.time() - began >= ANSWER_WITHIN, "it may be in an upgrade, and answer afterwards"


@pytest.mark.parametrize("way", ["--finish", "--undo"])
def test_an_open_deployment_ends_without_an_absent_member_only_on_request(fleet: Fleet, monkeypatch, way: str) -> None:
    with fleet.machine("n1") as first:
        view = first.virtual.components.view
        status = first.virtual.run(view.coordination())
        members = [SimpleNamespace(name="n3")]
        with_member = msgspec.structs.replace(status, embedded=True, members=members)
        path = "/api/v1/pools/app/deployment?cluster=true"
        first.virtual.admin(path, "POST", {"action": "begin", "owner": "killed", "addresses": [RED]})
        with monkeypatch.context() as patch:
            patch.setattr(view, "coordination", AsyncMock(return_value=with_member))
            assert first.deploy(way, "--cluster") == 4
            assert first.said("--allow-absent")
            assert first.deploy(way, "--cluster", "--allow-absent") == 0
        assert first.addresses() == [RED if way == "--finish" else GREEN]


def test_one_stored_result_is_enough_for_an_absent_member(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    order = Run._order

    def find_two_others(run: Run) -> None:
        run._absent = ["n3"]
        run._targets.append(Target("app", (RED,), (), "n2"))

    def answer_for_n2(run: Run, target: Target, action, **details) -> None:
        if target.balancer:
            target.seen = msgspec.structs.replace(run._targets[0].seen, is_stored=False)
        else:
            order(run, target, action, **details)

    monkeypatch.setattr(Run, "_find_balancers", find_two_others)
    monkeypatch.setattr(Run, "_order", answer_for_n2)
    with fleet.machine("n1") as first:
        assert first.deploy(RED, "--cluster", "--allow-absent") == 0
        assert first.addresses() == [RED]


@pytest.mark.parametrize(
    ("words", "status", "serving"), [([RED], 1, GREEN), ([RED, "--move-sessions"], 0, RED), ([GREEN], 0, GREEN)]
)
def test_new_servers_of_a_sticky_pool_need_all_members(fleet: Fleet, monkeypatch, words, status, serving) -> None:
    monkeypatch.setattr(Run, "_find_balancers", lambda run: setattr(run, "_absent", ["n3"]))
    with fleet.machine("n1", file(BLUE, "sticky: cookie")) as first:
        assert first.deploy(*words, "--cluster", "--allow-absent") == status
        assert first.addresses() == [serving]


def test_a_machine_whose_saved_deployment_is_damaged_takes_the_stored_one(fleet: Fleet) -> None:
    (fleet.folder / "n1/state/live-changes.json").write_text("{")
    assert at_new_machine(fleet, name="n1") == [GREEN]


def test_an_idle_cluster_writes_nothing(fleet: Fleet) -> None:
    with fleet.machine("new") as new:
        before = new.virtual.run(new.client.get(KEY))
        new.virtual.advance(30)
        assert new.virtual.run(new.client.get(KEY)) == before
        assert before.version == 1


def test_a_new_machine_has_what_a_deployment_did_to_added_backends_drains_and_weights(tmp_path: Path) -> None:
    fleet, both = Fleet(tmp_path), f"{BLUE}, {RED}"
    with fleet.machine("n1", file(both)) as first:
        first.virtual.admin("/api/v1/pools/app/backends", "POST", {"address": SPARE, "cluster": True})
        first.virtual.admin(f"/api/v1/pools/app/backends/{RED}", "PATCH", {"state": "drain", "cluster": True})
        first.virtual.admin(f"/api/v1/pools/app/backends/{BLUE}", "PATCH", {"weight": 3, "cluster": True})
        first.virtual.admin(f"/api/v1/pools/app/backends/{RED}", "PATCH", {"weight": 2, "cluster": False})
        assert first.deploy(GREEN, "--cluster") == 0
    assert at_new_machine(fleet, both) == [GREEN]
    with fleet.machine("n1", file(both)) as first:
        assert first.deploy("--back") == 0
        assert {each["name"]: each["weight"] for each in first.pool()["backends"]}[RED] == 2
    with fleet.machine("newer", file(both)) as new:
        backends = {each["name"]: (each["weight"], each["drained_by"]) for each in new.pool()["backends"]}
        assert backends == {BLUE: (3, []), RED: (1, ["cluster"]), SPARE: (1, [])}
