"""The short form of `python -m loadtest harm`: the defaults lose no requests that simpler rules would serve."""

from contextlib import ExitStack

import pytest
from msgspec.structs import replace

from balancer.config.model import OutlierDetection, Pool, Sticky
from balancer.diagnosis.simulation.described_load import read_load
from balancer.diagnosis.simulation.described_scenario import pool_of, scenario_of
from balancer.diagnosis.simulation.engine import simulate
from loadtest.harness.templates import LOADTEST
from loadtest.resilience.harm.campaign import HARM, compare, score
from loadtest.resilience.harm.command import report_site
from loadtest.resilience.harm.draws import described, draw, ordinary_site
from loadtest.resilience.harm.rules import RULES, guessing
from loadtest.resilience.harm.site import Site
from loadtest.resilience.harm.small_sites import small_site
from tests.support.running.tiers import others_in_ci, others_in_full

# Release 776e46a served 3 to 71 points fewer requests of these sites than plain settings.
ONCE_HARMED = {
    "restarts, all": (100462, 100055, 100085, 100255, 100485),
    "outage, all": (100220, 100218, 100070, 100251, 100578),
    "bad records, all": (100385, 100211),
}


# Release ff1f140 served 5 to 34 points fewer requests of these sites than the better model.
ONCE_BEHIND = {
    "slow error of a page": 36,
    "long exports": 93,
    "rolling restart": 459,
    "leaving by the check": 30,
    "bad POSTs beside a canary": 78,
    "restart of the only backend": 33,
    # And release de44315 5 to 49 points fewer of these.
    "export at the only backend": 84,
    "frozen majority": 21,
    "limited checks": 123,
    "gap in the network": 291,
}


@pytest.mark.parametrize(("trouble", "seed"), others_in_ci(ONCE_BEHIND.items(), unpack=True))
def test_retries_and_checks_do_as_well_as_the_better_peer(trouble: str, seed: int) -> None:
    result = compare(seed, small_site(trouble, seed))
    assert not result.is_behind_better, result


@pytest.mark.ci
def test_a_canary_does_not_hide_the_overload_after_an_ejection() -> None:
    result = compare(200_299)
    assert (result.trouble, result.is_behind_better) == ("outage, one", False)


def test_a_lost_login_costs_more_than_the_error_that_a_retry_hides() -> None:
    site = draw(300_214)  # all backends often answer 503
    visits = site.visits(0)
    stays = site.run(site.pool, visits)
    retries = site.run(replace(site.pool, sticky=Sticky(retries_elsewhere=True)), visits)
    assert stays.logouts < retries.logouts
    assert score(retries) < min(score(stays), 100 * retries.in_time) - HARM


@pytest.mark.ci
def test_avoiding_a_hung_backend_does_not_overload_the_other_one() -> None:
    result = compare(400_040)
    assert (result.trouble, result.is_behind_both) == ("hang, some", False)


def gain_on_plain(site: Site, pool: Pool, seed: int) -> float:
    """The points that `pool` wins over a pool without outlier detection and adaptive concurrency."""
    plain = replace(site.pool, outlier_detection=None, adaptive_concurrency=False)
    visits = site.visits(seed)
    return 100 * (site.run(pool, visits).in_time - site.run(plain, visits).in_time)


@pytest.mark.parametrize(
    ("trouble", "seed"),
    [
        *others_in_ci([(name, seeds[0]) for name, seeds in ONCE_HARMED.items()], unpack=True),
        *(
            pytest.param(name, seed, marks=pytest.mark.full)
            for name, seeds in ONCE_HARMED.items()
            for seed in seeds[1:]
        ),
    ],
)
def test_troubles_of_all_backends_do_no_harm(trouble: str, seed: int) -> None:
    site = ordinary_site(seed)
    assert site.trouble == trouble
    assert gain_on_plain(site, site.pool, seed) >= -HARM, described(site)


@pytest.mark.ci
@pytest.mark.parametrize("count", others_in_full([9, 24]))
def test_the_defaults_do_no_harm_in_small_random_sites(count: int) -> None:
    results = [compare(seed, site) for seed in range(count) if len((site := ordinary_site(seed)).pool.backends) <= 8]
    assert len(results) >= count // 3
    assert [each for each in results if each.is_behind_both] == []


@pytest.mark.parametrize(("trouble", "seed"), others_in_ci([("outage, one", 30), ("hang, one", 37)], unpack=True))
def test_the_defaults_help_if_one_backend_is_in_trouble(trouble: str, seed: int) -> None:
    result = compare(seed, ordinary_site(seed))
    assert (result.trouble, result.gain > HARM) == (trouble, True), result


def test_lower_shares_relieve_backends_that_are_too_small_for_their_weights() -> None:
    load = read_load(LOADTEST / "workloads_uneven/w9-wrong.yaml")
    pool = replace(pool_of(load), strategy="weighted", outlier_detection=OutlierDetection(latency=True))
    assert simulate(scenario_of(load), pool).in_time > 0.84


def test_the_campaign_finds_harm_if_protections_ignore_room_and_evidence() -> None:
    with ExitStack() as stack:
        for rule in ("headroom", "early trials", "others do better", "ramp lift"):
            stack.enter_context(RULES[rule].patch())
        site = ordinary_site(100085)
        assert gain_on_plain(site, guessing(site.pool), 100085) < -HARM


@pytest.mark.parametrize("rule", RULES)
def test_each_rule_can_be_switched_off(rule: str) -> None:
    pool, switch = guessing(draw(1).pool), RULES[rule]
    with switch.patch() as patched:
        assert patched is not None or switch.settings(pool) != pool


def test_the_timeline_has_a_column_for_the_last_fraction_of_a_second(capsys: pytest.CaptureFixture[str]) -> None:
    report_site(500341)  # it ends at 85.2 s, and the model of HAProxy fails until then
    lines = capsys.readouterr().out.splitlines()
    assert {line.split()[-1] for line in lines if "from second" in line} == {"85"}
