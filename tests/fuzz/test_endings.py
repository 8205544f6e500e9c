"""Tunnels that end in random ways lose nothing that has arrived."""

from pathlib import Path

import pytest

from balancer.transport.sockets.layer.extension import TLS_MISSING
from tests.fuzz.endings.campaign import Campaign
from tests.fuzz.endings.draws import draw
from tests.support.running.tiers import scaled

SEED = 20261227
FULL = [pytest.mark.full, pytest.mark.timeout(0)]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("kind", "count"),
    [
        ("layer", 150),
        pytest.param("uvloop", 100, marks=pytest.mark.ci),
        pytest.param("layer", scaled(500), marks=FULL),
        pytest.param("uvloop", scaled(500), marks=FULL),
    ],
)
def test_what_has_arrived_is_delivered_before_the_end(kind: str, count: int, tmp_path: Path) -> None:
    if kind == "layer" and TLS_MISSING:
        pytest.skip(TLS_MISSING)
    assert Campaign(layer=kind == "layer").run((draw(SEED, number) for number in range(count)), tmp_path) == []
