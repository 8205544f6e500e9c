"""The usual site: its requests vary, and all proxies do the same work for them."""

import pytest

from loadtest.harness.certificate import make_certificate
from loadtest.harness.origin import PAGE, running_origin
from loadtest.harness.proxies import NAMES, Site
from loadtest.proxy.usual.rounds import Load, measure
from loadtest.proxy.usual.site import FORWARDED_TARGETS, HOSTS, Browser


def test_paths_cookies_hosts_and_clients_vary() -> None:
    browsers = [Browser(number, FORWARDED_TARGETS) for number in range(len(HOSTS))]
    visits = [browser.visit() for browser in browsers * 10]
    assert len({browser.address for browser in browsers}) == len(browsers)
    assert {visit.host for visit in visits} == set(HOSTS)
    assert len({visit.target for visit in visits}) == len(visits)
    assert len({dict(visit.fields)["cookie"] for visit in visits}) == len(visits)


@pytest.mark.ci
@pytest.mark.real_part("nginx", "haproxy", "openssl")
def test_all_proxies_pass_the_checks_of_responses_and_logs(tmp_path_factory: pytest.TempPathFactory) -> None:
    folder = tmp_path_factory.mktemp("u")
    with running_origin(folder, None) as origin:
        site = Site(origin, *make_certificate(folder), folder, None)
        samples = measure(Load(visitors=2, passes=1), 1, site, print, compresses=True)
    assert all(samples.facts[name] < len(PAGE) / 2 for name in NAMES)
