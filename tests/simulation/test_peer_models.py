"""The control of `python -m loadtest harm`: its models behave as nginx and HAProxy do."""

import re
from pathlib import Path
from statistics import median

import pytest

from balancer.config import model
from balancer.diagnosis.simulation.scenario import Request
from loadtest.resilience.harm import models
from loadtest.resilience.harm.models.haproxy import Haproxy
from loadtest.resilience.harm.site import START, Site, Visits
from loadtest.resilience.harm.validation import CASES, predicted

# The column "real" of `python -m loadtest peer-models --rounds 3`, with nginx 1.22.1 and HAProxy 2.6.12.
MEASURED = {
    "a hasty restart of two": {"nginx": 14.4, "haproxy": 0.0},
    "a restart of the only backend": {"nginx": 33.7, "haproxy": 43.2},
    "two of three leave": {"nginx": 21.4, "haproxy": 0.0},
    "an export blocks checks": {"nginx": 24.2, "haproxy": 21.3},
    "one hangs, with a timeout": {"nginx": 0.0, "haproxy": 15.2},
    "an overload with limits": {"haproxy": 89.0},
}


@pytest.mark.parametrize("name", CASES)
def test_the_models_lose_as_many_requests_as_the_real_programs(name: str) -> None:
    modelled = {peer: median(predicted(CASES[name], peer, seed) for seed in (1, 2, 3)) for peer in MEASURED[name]}
    assert modelled == pytest.approx(MEASURED[name], abs=2.0)


def test_haproxy_does_not_repeat_the_cookie_that_a_request_has_sent() -> None:
    """The third request has the first cookie. Its response comes after the second cookie, which the last two send."""
    backends = (model.Backend(name="a"), model.Backend(name="b"))
    pool = model.Pool(name="web", backends=backends, sticky=model.Sticky(by="cookie"))
    site = Site(pool=pool, rate=1.0, load=0.1, slots=4, mean_time=1.0, sigma=0.0, deadline=10.0)
    requests = [Request(START + time, "all") for time in (0.0, 0.5, 1.2, 3.0, 5.0)]
    assert sorted(Haproxy(site, Visits(1, requests)).run().served.values()) == [2, 3]


def test_the_models_import_no_decision_code() -> None:
    source = "".join(path.read_text(encoding="utf-8") for path in Path(models.__file__).parent.glob("*.py"))
    records = {f"diagnosis.simulation.{name}" for name in ("logins", "result", "scenario", "timeline")}
    assert set(re.findall(r"(?:from|import) balancer\.(\S+)", source)) == {"config", "errors", *records}
