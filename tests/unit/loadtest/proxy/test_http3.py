"""The measurement of HTTP/3 runs with a real balancer, and counts no wrong response."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from loadtest.harness.certificate import make_certificate
from loadtest.harness.origin import running_origin
from loadtest.harness.processes import RunError
from loadtest.harness.proxies import Site
from loadtest.proxy.http3 import Workload, measure

pytestmark = [pytest.mark.ci, pytest.mark.real_part("nginx")]
SMALL = Workload("/64", streams=3, each=2, slices=2, connections=2)


@pytest.fixture
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("h3")
    with running_origin(folder, None) as origin:
        yield Site(origin, *make_certificate(folder), folder, None)


def test_each_round_has_a_cost(site: Site) -> None:
    costs = measure(SMALL, ("balancer",), 2, site)
    assert {name: len(values) for name, values in costs.items()} == {"balancer": 2}


def test_one_wrong_byte_ends_the_measurement(site: Site) -> None:
    (site.folder / "www" / "10k").write_bytes(b"d" * 10239 + b"x")
    with pytest.raises(RunError, match="balancer: a response with status 200 and 10240 bytes is not the origin's"):
        measure(replace(SMALL, target="/10k"), ("balancer",), 1, site)
