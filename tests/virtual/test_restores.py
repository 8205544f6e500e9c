"""A restore changes no traffic: what the balancers know is newer than the backup."""

import pytest

from tests.support.virtual.deploying import BLUE, GREEN
from tests.support.virtual.fleet import Fleet, Machine

SITE = f"""
log: {{access: off}}
routes: [{{name: shop, match: {{path_prefix: /shop}}, pool: app}}, {{name: rest, pool: app}}]
pools: {{app: {{backends: [{{name: a, address: {BLUE}}}, {{name: b, address: {GREEN}}}]}}}}
"""
KINDS = ["embedded", "bumped etcd", "etcd"]


@pytest.fixture
def fleet(tmp_path):
    return Fleet(tmp_path)


def state(machine: Machine) -> tuple[list[str], int]:
    """Return the backends that get traffic, and the status of the shop."""
    return [each["name"] for each in machine.pool()["backends"] if not each["drained"]], machine.virtual.ask(
        "/shop"
    ).status


def changes_of_traffic(machine: Machine) -> int:
    return len(machine.virtual.events("backend.drain_began") + machine.virtual.events("backend.drain_ended"))


def update_in_turn(fleet: Fleet, machine: Machine) -> bytes:
    """Return a backup from the turn of `a`. Afterwards, `b` has its turn."""
    machine.done("drain", "app", "a", "--cluster")
    machine.done("maintenance", "shop", "--for", "30d")
    backup = fleet.backup()
    machine.done("maintenance", "shop", "--end")
    machine.done("undrain", "app", "a", "--cluster")
    machine.done("drain", "app", "b", "--cluster")
    machine.virtual.advance(1)
    return backup


@pytest.mark.parametrize("days", [0, 2], ids=["the ends are stored", "the ends are forgotten"])
@pytest.mark.parametrize("kind", KINDS)
def test_ended_decisions_stay_ended(fleet, kind, days):
    with fleet.machines(SITE, ("n1", "n2")) as machines:
        backup = update_in_turn(fleet, machines[0])
        if days:
            machines[0].virtual.loop.jump(days * 86_400)
            machines[0].virtual.advance(10)
            assert b'"is_on":false' not in b"".join(fleet.values("/balancer/"))
        before = [*map(changes_of_traffic, machines)]
        fleet.restore(backup, kind)
        machines[0].virtual.advance(5)
        assert [*map(changes_of_traffic, machines)] == before
        with fleet.machine("new", SITE) as new:
            assert [*map(state, (*machines, new))] == [(["a"], 200)] * 3


@pytest.mark.parametrize("kind", KINDS)
def test_a_backup_from_before_the_first_decision_ends_none(fleet, kind):
    with fleet.machine("n1", SITE) as only:
        backup = fleet.backup()
        for number in range(60):  # more than one transaction has
            only.virtual.admin(
                "/api/v1/restrictions", "POST", {"kind": "block", "name": f"192.0.2.{number}", "for": "1h"}
            )
        only.done("drain", "app", "a", "--cluster")
        only.virtual.advance(1)
        fleet.restore(backup, kind)
        only.virtual.advance(5)
        with fleet.machine("new", SITE) as new:
            assert state(only) == state(new) == (["b"], 200)
            assert len(new.virtual.admin("/api/v1/restrictions")["restrictions"]) == 60


@pytest.mark.parametrize("first", [0, 1], ids=["the best informed", "one that was cut off"])
@pytest.mark.parametrize("kind", KINDS)
def test_the_best_informed_balancer_wins_whichever_returns_first(fleet, kind, first):
    with fleet.machines(SITE, ("n1", "n2")) as machines:
        informed, outdated = machines
        backup = fleet.backup()
        informed.done("drain", "app", "a", "--cluster")
        informed.virtual.advance(1)
        outdated.wire.snap()
        update_in_turn(fleet, informed)
        informed.wire.snap()
        before = changes_of_traffic(informed)
        fleet.restore(backup, kind)
        for machine in (machines[first], machines[1 - first]):
            machine.wire.mend()
            machine.virtual.advance(5)
        assert [*map(state, machines)] == [(["a"], 200)] * 2
        assert changes_of_traffic(informed) == before


def test_a_balancer_that_is_older_than_the_backup_follows_it(fleet):
    with fleet.machine("n1", SITE) as outdated:
        outdated.done("drain", "app", "a", "--cluster")
        outdated.virtual.advance(1)
        outdated.wire.snap()
        with fleet.machine("n2", SITE) as lost:
            update_in_turn(fleet, lost)
        fleet.restore(fleet.backup())
        outdated.wire.mend()
        outdated.virtual.advance(5)
        assert state(outdated) == (["a"], 200)


def test_a_decision_after_the_restore_outlasts_a_balancer_that_returns_later(fleet):
    with fleet.machine("n1", SITE) as late:
        backup = update_in_turn(fleet, late)
        late.wire.snap()
        fleet.restore(backup)
        with fleet.machine("n2", SITE) as new:
            new.done("maintenance", "shop", "--end")
            late.wire.mend()
            late.virtual.advance(5)
            assert state(late) == state(new) == (["b"], 200)


def test_a_command_right_after_the_restore_loses_no_known_decision(fleet):
    with fleet.machine("n1", SITE) as only:
        fleet.restore(update_in_turn(fleet, only))
        only.done("weight", "app", "a", "2", "--cluster")
        only.virtual.advance(5)
        assert state(only) == (["a"], 200)


def test_the_drain_of_another_program_outlasts_a_restore(fleet):
    with fleet.machine("n1", SITE) as only:
        key = "/balancer/changes/app/"
        only.virtual.run(only.client.put(key + "a", '{"version": 1, "drained": true}'))
        only.virtual.advance(1)
        backup = fleet.backup()
        only.virtual.run(only.client.delete(key + "a"))
        only.virtual.run(only.client.put(key + "b", '{"version": 1, "drained": true}'))
        only.virtual.advance(1)
        fleet.restore(backup)
        only.virtual.advance(5)
        assert state(only) == (["a"], 200)


def test_registered_backends_have_time_to_register_again(fleet):
    with fleet.machine("n1", "pools: {app: {backends_from: {prefix: /app/}}}") as only:
        virtual, client = only.virtual, only.client
        virtual.run(client.put("/app/ended", "10.0.0.9:80"))
        backup = fleet.backup()
        virtual.run(client.delete("/app/ended"))
        for name, address in (("a", BLUE), ("b", GREEN)):
            virtual.run(client.put(f"/app/{name}", address))
        virtual.advance(1)
        fleet.restore(backup)
        virtual.advance(5)
        assert only.addresses() == [BLUE, GREEN]
        virtual.run(client.put("/app/a", BLUE))
        virtual.run(client.delete("/app/ended"))
        virtual.advance(15)
        assert only.addresses() == [BLUE]


def test_a_balancer_does_not_keep_writing_to_an_etcd_whose_revision_has_fallen(fleet):
    with fleet.machine("n1", SITE) as only:
        virtual, client, backup = only.virtual, only.client, fleet.backup()
        for _ in range(100):
            virtual.run(client.put("/other", ""))
        virtual.run(client.delete("/balancer/nodes/n1"))
        fleet.restore(backup, "etcd")
        virtual.loop.jump(10)
        virtual.advance(5)
        assert virtual.run(client.get("/balancer/nodes/n1")).version <= 2
