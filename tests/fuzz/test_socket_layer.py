"""Fuzzes the transports of the socket layer."""

import pytest

from balancer.transport.sockets.layer.extension import TLS_MISSING
from tests.fuzz import sanitized
from tests.support.running.tiers import scaled

SEED = 20261226

pytestmark = pytest.mark.skipif(bool(TLS_MISSING), reason=TLS_MISSING)


def test_a_short_run_of_random_operations_causes_no_fault() -> None:
    from tests.fuzz.socket_layer import CAMPAIGN  # it needs the extension

    labels = CAMPAIGN.run(SEED, 40)
    assert {label.partition(":")[0] for label in labels} == {"plain", "1.2", "1.3"}


@pytest.mark.full(small="test_a_short_run_of_random_operations_causes_no_fault")
@pytest.mark.timeout(0)
@pytest.mark.skipif(not sanitized.runtime(), reason="gcc has no sanitizers here")
@pytest.mark.parametrize("count", [scaled(300)])
def test_the_sanitizers_find_nothing(count: int) -> None:
    done = sanitized.run(count, SEED, peer="socket")
    assert done.returncode == 0, done.stdout
    assert f"{count} inputs" in done.stdout
