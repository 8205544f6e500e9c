"""Fuzzes the extension for HTTP/3: for a short time in every run, and for longer on request."""

import pytest

from tests.fuzz import sanitized
from tests.fuzz.quic_connections import CAMPAIGN
from tests.support.network.quic_site import needs_http3
from tests.support.running.tiers import scaled

pytestmark = needs_http3
SEED = 20261229


def test_a_short_run_of_random_inputs_causes_no_fault() -> None:
    assert "valid: open" in CAMPAIGN.run(SEED, 40)


@pytest.mark.full(small="test_a_short_run_of_random_inputs_causes_no_fault")
@pytest.mark.timeout(0)
@pytest.mark.skipif(not sanitized.runtime(), reason="gcc has no sanitizers here")
@pytest.mark.parametrize("count", [scaled(200)])
def test_the_sanitizers_find_nothing(count: int) -> None:
    done = sanitized.run(count, SEED, peer="quic")
    assert done.returncode == 0, done.stdout
    assert f"{count} inputs" in done.stdout
