"""A backend that is too busy for its health checks, but answers requests."""

import pytest

from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import SILENT
from tests.support.virtual.daemon import VirtualDaemon


@pytest.mark.parametrize("workers", others_in_ci([1, 2]))
def test_the_only_backend_stays_in_use_if_it_answers_but_its_checks_time_out(
    virtual: VirtualDaemon, workers: int
) -> None:
    virtual.start(f"workers: {workers}\npools: {{app: {{backends: [10.0.0.1:80], health_check: /healthz}}}}")
    virtual.traffic(2, 2)
    virtual.backends()[0].check_reply = SILENT
    assert {call.status for call in virtual.traffic(2, 40)} == {200}
    assert [each["evidence"] for each in virtual.events("pool.panic_began")] == ["0 of 1 usable, 1 busy"]
    assert [each["kind"] for each in virtual.admin("/api/v1/status")["problems"]] == ["pool_panic"]
