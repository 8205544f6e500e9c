"""A rollback undoes what the reloads of a trial have done to the record, but not what an operator has done."""

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from balancer.config.model import Config, Pool
from balancer.fleet.decisions.deployment_plan import planned
from balancer.fleet.decisions.record import DecisionRecord
from tests.support.daemons.admin_address import backend, file_of
from tests.unit.fleet.deciding_balancer import FILE, Balancer, file_with

OLD, NEW = backend("old", port=1), backend("new", port=2)
WEB = Pool(name="web", backends=(OLD,))


def deploy(balancer: Balancer, pool: Pool, percent: int | None = None) -> None:
    live = balancer.live.changes
    deployment = planned(live, pool, [NEW], "me")
    live = (
        live.with_result_of(deployment)
        if percent is None
        else live.with_deployment(pool.name, replace(deployment, percent=percent))
    )
    balancer.use(balancer.live.plan(file_of(pool), edit=lambda *_: live))


def review(live: DecisionRecord, file: Config) -> DecisionRecord:
    return live.reviewed(file, dict.fromkeys(live.deployed, ()))


@pytest.mark.parametrize("percent", [None, 100])
@pytest.mark.parametrize(
    "tried",
    [
        Pool(name="other", backends=()),
        replace(WEB, name="www", was="web"),
        replace(WEB, backends=(backend("x", port=3),)),
    ],
)
def test_ended_and_renamed_deployments_return(tmp_path: Path, tried: Pool, percent: int | None) -> None:
    balancer = Balancer(None, "n1", tmp_path, file_of(WEB))
    deploy(balancer, WEB, percent)
    balancer.live.begin_trial()
    balancer.use(balancer.live.plan(file_of(tried), review=review))
    restarted = Balancer(None, "n1", tmp_path, file_of(WEB))
    balancer.use(balancer.live.plan(file_of(WEB), edit=balancer.live.without_trial))
    for each in (balancer, restarted):
        assert [name for name in each.live.backends()["web"] if each.in_use(name)] == ["new"]


def test_what_an_operator_has_deployed_meanwhile_stays(tmp_path: Path) -> None:
    renamed = replace(WEB, name="www", was="web")
    balancer = Balancer(None, "n1", tmp_path, file_of(WEB))
    balancer.live.begin_trial()
    balancer.load(file_of(renamed))
    deploy(balancer, renamed)
    balancer.use(balancer.live.plan(file_of(WEB), edit=balancer.live.without_trial))
    assert list(balancer.live.backends()["web"]) == ["new"]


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
