"""A rollback undoes what the reloads of a trial have done to the record, but not what an operator has done."""

import asyncio
from pathlib import Path

from balancer.config.model import Backend, Config
from balancer.fleet.decisions.deployed import Deployed
from balancer.fleet.decisions.record import DecisionRecord
from balancer.fleet.decisions.trial import Trial
from tests.unit.fleet.deciding_balancer import FILE, Balancer, file_with


def deployed(**ports: int) -> DecisionRecord:
    records = {
        pool: Deployed(pool=pool, backends=(Backend(name="a", host="a", port=port),), file=())
        for pool, port in ports.items()
    }
    return DecisionRecord(deployed=records)


def test_ended_and_renamed_deployments_return() -> None:
    trial = Trial()
    trial.record(deployed(removed=2, old=3, kept=4), deployed(new=3, kept=4))
    trial.record(deployed(new=3, kept=4), deployed(new=3))
    assert trial.undone(deployed(new=3)) == deployed(removed=2, old=3, kept=4)


def test_what_an_operator_has_deployed_or_reset_meanwhile_stays() -> None:
    trial = Trial()
    trial.record(deployed(removed=2, changed=3, reset=4), deployed(changed=3, reset=4))
    assert trial.undone(deployed(changed=7, further=8)) == deployed(removed=2, changed=7, further=8)


def on_trial(folder: Path, file: Config) -> Balancer:
    """Before the trial, each backend gets weight 7."""
    balancer = Balancer(None, "n1", folder)
    for name in "abc":
        asyncio.run(balancer.change(name, weight=7))
    balancer.live.begin_trial()
    balancer.load(file)
    return balancer


def test_ended_weights_return_and_later_commands_stay(tmp_path: Path) -> None:
    balancer = on_trial(tmp_path, file_with(b=2, c=1))
    assert balancer.in_use("b") == 2
    asyncio.run(balancer.change("c", weight="file"))
    restarted = Balancer(None, "n1", tmp_path)
    balancer.use(balancer.live.plan(FILE, edit=balancer.live.without_trial))
    balancer.live.end_trial()
    for each in (balancer, restarted):
        assert [each.in_use(name) for name in "abc"] == [7, 7, 1]


def test_weights_end_for_good_when_the_trial_has_passed(tmp_path: Path) -> None:
    balancer = on_trial(tmp_path, file_with(b=2, c=1))
    balancer.live.end_trial()
    balancer.load(FILE)
    assert [balancer.in_use(name) for name in "abc"] == [3, 1, 7]
