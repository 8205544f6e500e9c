"""Compares our parser of plain heads with llhttp: for a short time in every run, and for longer on request.

One test plants faults, to show that the fuzzer finds them.
"""

import re
from collections.abc import Callable
from typing import Any

import pytest

from balancer.protocols.http1.plain_heads import COMPILED
from tests.fuzz import plain_heads
from tests.fuzz.findings import FindingError
from tests.fuzz.plain_heads import CAMPAIGN
from tests.support.running.tiers import scaled

SEED = 20261221
pytestmark = pytest.mark.skipif(not COMPILED, reason="balancer.protocols.http1._plain_heads is not built")


@pytest.mark.parametrize(
    "count", [30_000, pytest.param(scaled(500_000), marks=[pytest.mark.full, pytest.mark.timeout(0)])]
)
def test_llhttp_reads_each_plain_head_in_the_same_way(count: int) -> None:
    """With `--scale=20`, this compares at least 5,000,000 plain heads."""
    labels = CAMPAIGN.run(SEED, count, jobs=1 if count < 100_000 else 2)
    assert labels["request, plain"] + labels["response, plain"] > count / 2
    assert labels["request, not plain"] > count / 10
    assert labels["response, not plain"] > count / 10


def _changed(place: int, change: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return lambda found: (*found[:place], change(found[place]), *found[place + 1 :])


PLANTS: dict[str, tuple[str, Callable[[bytes], bytes], Callable[[Any], Any]]] = {
    "control bytes": ("plain_request", lambda raw: raw.replace(b"\x1f", b"x"), lambda found: found),
    "a line end without CR": ("plain_response", lambda raw: re.sub(rb"(?<!\r)\n", b"x", raw), lambda found: found),
    "a wrong target": ("plain_request", lambda raw: raw, _changed(2, lambda target: target[1:])),
    "a wrong version": ("plain_request", lambda raw: raw, _changed(3, lambda minor: 1 - minor)),
    "a wrong length": ("plain_response", lambda raw: raw, _changed(2, lambda length: length + 1)),
    "a connection that stays open": ("plain_response", lambda raw: raw, _changed(5, lambda _: True)),
}


@pytest.mark.parametrize("plant", PLANTS)
def test_a_planted_fault_is_found(plant: str, monkeypatch: pytest.MonkeyPatch) -> None:
    name, before, after = PLANTS[plant]
    right = getattr(plain_heads, name)

    def wrong(raw: bytes, *limits: int) -> object:
        found = right(before(raw), *limits)
        return None if found is None else after(found)

    monkeypatch.setattr(plain_heads, name, wrong)
    with pytest.raises(FindingError, match="--replay"):
        CAMPAIGN.run(SEED, 20_000)
