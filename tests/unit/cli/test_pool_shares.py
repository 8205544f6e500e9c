"""The shares that `balancer weight` prints."""

from typing import Any

import pytest

from balancer.admin.status import BackendStatus, PoolStatus
from balancer.cli.pool_shares import shares_line


def shares(
    *backends: dict[str, Any], first: str = "a", strategy: str = "round_robin", uses_weights: bool = True
) -> str:
    listed = tuple(
        BackendStatus(**{"name": name, "address": name, "addresses": (name,), **fields})
        for name, fields in zip("abcdefghijkl", backends, strict=False)
    )
    pool = PoolStatus(name="app", strategy=strategy, uses_weights=uses_weights, backends=listed)
    return shares_line(pool, first).removeprefix("shares of new traffic: ")


@pytest.mark.parametrize(
    ("backends", "expected"),
    [
        ([{"weight": 100}, {}], "a 99 %, b 1 %"),
        ([{"weight": 65535}, {}], "a over 99.9 %, b under 0.1 %"),
        ([{"weight": 0}, {}, {"backup": True}], "a 0 %, b 100 %, c 0 % (backup)"),
        ([{"weight": 0}, {"backup": True}], "a 0 %, b 100 %"),
        ([{}, {"drained": True}, {"state": "unhealthy"}], "a 100 %, b 0 % (drained), c 0 % (unhealthy)"),
        ([{"addresses": ("1", "2", "3"), "drained_addresses": {"3": 0}}, {}], "a 66.7 %, b 33.3 %"),
        ([{"weight": 0}], ""),
        ([{"weight": 0}, {"backup": True}, {"backup": True}], ""),
    ],
)
def test_only_backends_that_can_serve_have_a_share(backends: list[dict[str, Any]], expected: str) -> None:
    assert shares(*backends) == expected


def test_the_strategy_decides_whether_weights_count() -> None:
    assert shares({"weight": 3}, {}, uses_weights=False) == "a 50 %, b 50 %"
    assert shares({"weight": 3}, {}, strategy="weighted") == "a 75 %, b 25 %"
    assert shares({"weight": 0}, {}, {"weight": 3}, strategy="first") == "a 0 %, b 100 %, c 0 % (standby)"


def test_a_large_pool_shows_the_changed_backend_and_sums_up_the_rest() -> None:
    line = shares(*[{}] * 11, {"weight": 9}, first="l")
    assert line.startswith("l 45 %, a 5 %, ")
    assert line.endswith(", i 5 %, 2 more with 10 % together")
