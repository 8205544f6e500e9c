"""The plots of a young daemon are true from its first seconds on."""

import pytest

from tests.support.virtual.daemon import VirtualDaemon

HISTORY = "/api/v1/history?kind=backend&name=10.0.0.1:80"


def test_a_young_daemon_has_fine_points_until_the_usual_ones_fill_a_plot(virtual: VirtualDaemon) -> None:
    virtual.start("pools: {app: {backends: [10.0.0.1:80]}}")
    virtual.traffic(10, 9)
    fine = virtual.admin(f"{HISTORY}&fine=1")
    assert fine["step_s"] == 2
    assert fine["curves"]["10.0.0.1:80"]["per_second"] == pytest.approx([10] * 4, abs=0.6)
    assert virtual.admin(HISTORY)["step_s"] == 15
    virtual.advance(120)
    later = virtual.admin(f"{HISTORY}&fine=1")
    assert (later["step_s"], len(later["times"])) == (15, 8)
