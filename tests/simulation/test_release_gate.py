"""A sample of the sites at which `python -m loadtest harm` compares today's defaults with those of the baseline."""

import pytest

from loadtest.resilience.harm.campaign import HARM
from loadtest.resilience.harm.releases import Regression, objections, regressions, score_of, scores_at
from tests.support.daemons.installation import require_commit
from tests.support.daemons.intended_differences import INTENDED
from tests.support.daemons.releases import BASELINE

# Bursts, a hanging health page, and a partial freeze and an overload with sessions: rules have regressed at these.
SEEDS = [344, 349, 382, 309, 391, 30, 93]


@pytest.fixture(scope="module")
def baseline():
    require_commit(BASELINE)
    return scores_at(BASELINE, SEEDS)


@pytest.mark.timeout(300)
def test_todays_defaults_are_no_worse_than_those_of_the_baseline(baseline):
    found = regressions({seed: score_of(seed) for seed in SEEDS}, baseline)
    assert objections(found, SEEDS, INTENDED) == [], found


@pytest.mark.timeout(300)
def test_repeats_draw_other_requests_for_the_baseline_too(baseline):
    seed = 382
    assert scores_at(BASELINE, [seed], repeats=2)[seed] != baseline[seed]
    assert score_of(seed, repeats=2) != score_of(seed)


def test_only_a_loss_of_more_than_the_margin_is_a_regression():
    scores = {1: 95.0, 2: 90.0 - HARM, 3: 89.0 - HARM}
    assert regressions(scores, dict.fromkeys(scores, 90.0)) == [Regression(3, scores[3], 90.0)]


def test_only_a_listed_site_may_be_worse_and_a_listed_site_must_be():
    found = [Regression(seed, 90.0, 95.0) for seed in (1, 2)]
    assert objections(found, [1, 2, 3], ["site 2", "site 3", "site 4", "script other"]) == [
        "site 1 is worse than in the baseline",
        "site 3 is listed as an intended difference, but is not worse",
    ]
