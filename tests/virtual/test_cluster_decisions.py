"""Drains, weights, blocks and deployments at three balancers that run together."""

from collections import Counter
from types import SimpleNamespace

import pytest

from balancer.cli import drain
from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import CLIENT
from tests.support.virtual.deploying import BLUE, GREEN, Terminal, file
from tests.support.virtual.fleet import Fleet, Machine

A, B = f"name: a, address: {BLUE}", f"name: b, address: {GREEN}"


def site(*backends: str) -> str:
    return file(", ".join(f"{{{each}}}" for each in backends), "strategy: weighted")


@pytest.fixture
def fleet(tmp_path):
    return Fleet(tmp_path)


@pytest.fixture
def three(fleet):
    with fleet.machines(site(A, B)) as machines:
        yield machines


def served(machine: Machine, count: int = 20) -> Counter[str]:
    for name, address in (("a", BLUE), ("b", GREEN)):
        machine.virtual.backend(address).reply = Reply(body=name.encode())
    return Counter(machine.virtual.ask().body.decode() for _ in range(count))


def backend(machine: Machine, name: str = "a") -> dict:
    return next(each for each in machine.pool()["backends"] if each["name"] == name)


def states(machines: list[Machine]) -> set[tuple[int, bool]]:
    """Return the weights and drains that the backend `a` has after a moment."""
    machines[0].virtual.advance(1)
    return {(backend(each)["weight"], backend(each)["drained"]) for each in machines}


def edit(machine: Machine, *backends: str) -> None:
    machine.virtual.write(machine.whole(site(*backends)))


def test_each_balancer_has_its_own_traffic_and_events(three):
    first, second, _ = three
    first.virtual.ask()
    first.done("drain", "app", "a", "--local")
    assert [len(each.virtual.backend(BLUE).requests + each.virtual.backend(GREEN).requests) for each in three] == [
        1,
        0,
        0,
    ]
    assert [len(each.virtual.events("backend.drain_began")) for each in three] == [1, 0, 0]
    assert "backend.drain_began" not in str(second.virtual.admin("/api/v1/events"))


def test_a_deployment_changes_one_balancer_or_all(three):
    first, second, _ = three
    assert "also deploy at n2, n3" in first.done("deploy", "app", GREEN).splitlines()[-1]
    assert (set(served(first)), set(served(second))) == ({"b"}, {"a", "b"})
    assert "you can stop a" in first.done("deploy", "app", GREEN, "--cluster", "--drain-timeout", "0")
    assert [set(served(each)) for each in three] == [{"b"}] * 3
    assert "you can stop" not in first.done("deploy", "app", "--back", "--local")
    assert "you can stop" not in first.done("deploy", "app", "--back", "--cluster")
    assert [set(served(each)) for each in three] == [{"a", "b"}] * 3
    second.done("weight", "app", "a", "3", "--cluster")
    second.done("drain", "app", "a", "--cluster")
    assert states(three) == {(3, True)}
    assert "is drained in the whole cluster; first run" in first.command("deploy", "app", BLUE).stdout
    first.done("deploy", "app", BLUE, GREEN, "--cluster")  # only stores the result again
    assert states(three) == {(3, True)}
    assert set(served(second)) == {"b"}


def test_status_shows_which_changes_are_shared(three):
    first, second, _ = three
    first.done("weight", "app", "a", "3", "--cluster")
    first.done("drain", "app", "a", "--cluster")
    assert states(three) == {(3, True)}
    found = backend(second)
    assert (found["weight_by"], found["drained_by"], found["file_weight"]) == ("cluster", ["cluster"], 1)
    weight, drain = second.differs()
    assert weight.startswith("pool app: backend a: weight 3 instead of 1 in the whole cluster, set by `")
    assert drain.startswith("pool app: backend a: drained in the whole cluster, set by `")
    told = second.done("status")
    assert "3 (cluster, file 1)" in told
    assert "drained in the whole cluster" in told
    assert backend(second, "b")["weight_by"] is None
    first.done("weight", "app", "a", "file", "--cluster")
    first.done("undrain", "app", "a", "--cluster")
    assert states(three) == {(1, False)}
    assert second.differs() == []


def test_a_local_command_is_refused_if_a_cluster_setting_would_override_it(three):
    first, second, _ = three
    first.done("drain", "app", "a", "--cluster")
    first.done("weight", "app", "a", "3", "--cluster")
    assert states(three) == {(3, True)}
    for words in (["undrain", "app", "a"], ["weight", "app", "a", "5"]):
        refused = second.command(*words)
        assert refused.exit_code == 1
        assert "in the whole cluster, set by `" in refused.stderr
        assert "--cluster" in refused.stderr
    second.done("drain", "app", "a", "--local")
    first.done("undrain", "app", "a", "--cluster")  # the last decision wins, also over the local drain
    assert states(three) == {(3, False)}


def test_a_block_reaches_all_balancers_and_one_can_end_it_locally(three):
    def statuses() -> list[int]:
        first.virtual.advance(1)
        return [each.virtual.ask().status for each in three]

    first, _, third = three
    assert "in the whole cluster" in first.done("block", CLIENT, "--for", "1h")
    assert statuses() == [403, 403, 403]
    third.done("block", CLIENT, "--end", "--local")
    assert statuses() == [403, 403, 200]
    third.done("block", CLIENT, "--end", "--cluster")
    assert statuses() == [200, 200, 200]


def test_a_change_of_an_unknown_backend_is_refused_with_the_known_names(three):
    refused = three[0].command("drain", "app", "nobody", "--cluster")
    assert refused.exit_code == 1
    assert "there are: `a`, `b`" in refused.stderr


def test_changes_for_all_balancers_survive_reloads(three):
    first = three[0]
    first.done("drain", "app", "a", "--cluster")
    edit(first, f"{A}, weight: 5", B)
    assert "generation" in first.done("reload")
    assert served(first) == {"b": 20}
    found = backend(first)
    assert (found["weight"], found["file_weight"], found["drained"]) == (5, 5, True)
    first.done("reload", "--discard-live")
    assert served(first) == {"b": 20}
    edit(first, B)
    first.done("reload")
    assert "there is no such backend here" in first.differs()[0]
    edit(first, A, B)
    first.done("reload")
    assert served(first) == {"b": 20}, "it came back, and is drained"


def test_a_backend_that_all_balancers_drain_stays_drained_under_a_new_name(three):
    first = three[0]
    first.done("drain", "app", "a", "--cluster")
    edit(first, f"name: x, address: {BLUE}", B)
    assert '`was: "a"` to backend x' in first.command("reload").stderr
    edit(first, f"name: x, address: {BLUE}, was: a", B)
    first.done("reload")
    assert [served(each) for each in three] == [{"b": 20}] * 3
    first.done("undrain", "app", "x", "--cluster")
    first.virtual.advance(1)
    assert all("a" in served(each) for each in three)


def test_a_balancer_that_was_cut_off_or_stopped_catches_up(fleet):
    with fleet.machines(site(A, B), ("n1", "n2")) as (first, second):
        with fleet.machine("n3", site(A, B)):
            second.wire.snap()
        first.virtual.advance(10)
        first.done("drain", "app", "a", "--cluster")
        assert states([first, second]) == {(1, True), (1, False)}
        second.wire.mend()
        with fleet.machine("n3", site(A, B)) as third:
            first.virtual.advance(10)
            assert states([first, second, third]) == {(1, True)}


def test_a_drain_waits_for_the_requests_of_all_balancers(three, monkeypatch):
    first, second, _ = three
    monkeypatch.setattr(drain, "time", SimpleNamespace(sleep=first.virtual.advance))
    second.virtual.backend(BLUE).reply = Reply(after=20)
    calls = [second.virtual.begin() for _ in range(4)]
    early = first.command("drain", "app", "a", "--cluster", "--wait", "--timeout", "3")
    assert (early.exit_code, "2 of them at balancer n2" in early.stderr) == (1, True), early.output
    assert "nothing is in flight any more" in first.done("drain", "app", "a", "--cluster", "--wait")
    assert [call.status for call in calls] == [200] * 4


def test_a_restarted_balancer_applies_saved_decisions_before_the_cluster_answers(fleet):
    with fleet.machines(site(A, B)) as machines:
        machines[1].done("drain", "app", "a", "--cluster")
        machines[1].done("weight", "app", "b", "7", "--cluster")
        assert states(machines) == {(1, True)}
    with fleet.machine("n3", site(A, B), is_cut_off=True) as alone:
        assert served(alone) == {"b": 20}
        assert (backend(alone)["drained_by"], backend(alone, "b")["weight"]) == (["cluster"], 7)
        alone.wire.mend()
        alone.virtual.advance(10)
        alone.done("undrain", "app", "a", "--cluster")
        assert states([alone]) == {(1, False)}


def test_a_balancer_without_coordination_refuses_decisions_for_all_balancers(virtual, monkeypatch):
    virtual.start(site(A, B))
    refused = Terminal(virtual, monkeypatch).command("drain", "app", "a", "--cluster")
    assert (refused.exit_code, refused.stdout) == (1, "")
    assert "this balancer belongs to no cluster: its file has no `coordination`" in refused.stderr
    assert not virtual.events("backend.drain_began")
