"""A sample of the sites at which `python -m loadtest harm` compares today's defaults with the last two releases."""

import pytest

from loadtest.resilience.harm.draws import draw
from loadtest.resilience.harm.releases import Regression, objections, regressions, score_of, scores_at
from tests.support.daemons.installation import require_commit
from tests.support.daemons.intended_differences import INTENDED
from tests.support.daemons.releases import PREDECESSORS, RELEASES

WORSE_IN_0_8_0 = {344: "burst of patient clients", 349: "hanging health page", 382: "partial freeze with sessions"}
WORSE_IN_0_7_0 = {309: "burst of 40 s", 391: "overload with sessions"}
SEEDS = [*WORSE_IN_0_8_0, *WORSE_IN_0_7_0, 30, 93]


@pytest.fixture(scope="module")
def released():
    commits = {**PREDECESSORS, "0.7.0": RELEASES["0.7.0"], "0.8.0": RELEASES["0.8.0"]}
    for commit in commits.values():
        require_commit(commit)
    return {version: scores_at(commit, SEEDS) for version, commit in commits.items()}


@pytest.mark.timeout(300)
def test_todays_defaults_are_no_worse_than_the_last_two_releases(released):
    predecessors = {version: released[version] for version in PREDECESSORS}
    found = regressions({seed: score_of(seed) for seed in SEEDS}, predecessors)
    assert objections(found, SEEDS, INTENDED) == [], found


@pytest.mark.timeout(300)
@pytest.mark.parametrize(("version", "sites"), [("0.8.0", WORSE_IN_0_8_0), ("0.7.0", WORSE_IN_0_7_0)])
def test_the_gate_finds_what_a_release_does_worse_than_the_other(released, version, sites):
    found = regressions(released[version], {each: released[each] for each in ("0.7.0", "0.8.0")})
    assert {each.seed: draw(each.seed).trouble for each in found} == sites


@pytest.mark.timeout(300)
def test_repeats_draw_other_requests_for_a_release_too(released):
    seed = 382
    assert scores_at(RELEASES["0.8.0"], [seed], repeats=2)[seed] != released["0.8.0"][seed]
    assert score_of(seed, repeats=2) != score_of(seed)


def test_only_a_listed_site_may_be_worse_and_a_listed_site_must_be():
    found = [Regression(seed, 90.0, {"1.0": 95.0}) for seed in (1, 2)]
    assert objections(found, [1, 2, 3], ["site 2", "site 3", "site 4", "script other, 1.0"]) == [
        "site 1 is worse than in a release",
        "site 3 is listed as an intended difference, but is not worse",
    ]
