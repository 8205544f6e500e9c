"""Fuzzes HTTP/2 sessions with backends. One test plants faults, to show that the fuzzer finds them."""

import gc
from collections.abc import Callable
from typing import Any

import pytest

from balancer.protocols.http2.client_session import COMPLETE, MALFORMED, OPEN
from tests.fuzz import http2_backends, sanitized
from tests.fuzz.findings import FindingError
from tests.fuzz.http2_backends import CAMPAIGN
from tests.fuzz.http2_frames import DAMAGES
from tests.fuzz.test_http2_sessions import Faulty
from tests.support.running.tiers import scaled

SEED = 20261226


def test_a_short_run_of_random_inputs_causes_no_fault() -> None:
    gc.collect()  # sessions of other tests would lower the numbers of references at any time
    labels = CAMPAIGN.run(SEED, 1000)
    assert {label.partition(":")[0] for label in labels} == {"valid", "surprise", *DAMAGES}
    assert {label.partition(": ")[2] for label in labels} == {"", "open", "ended", "refused"}


@pytest.mark.parametrize("number", [69_402, 807_203], ids=["refill before a report", "tiny limit for heads"])
def test_rare_inputs_cause_no_fault(number: int) -> None:
    gc.collect()
    assert CAMPAIGN.judge(SEED, number)


@pytest.mark.full(small="test_a_short_run_of_random_inputs_causes_no_fault")
@pytest.mark.timeout(0)
@pytest.mark.skipif(not sanitized.runtime(), reason="gcc has no sanitizers here")
@pytest.mark.parametrize("count", [scaled(10_000)])
def test_the_sanitizers_find_nothing(count: int) -> None:
    done = sanitized.run(count, SEED, quick=count > 100_000, peer="backend")
    assert done.returncode == 0, done.stdout
    assert f"{count} inputs" in done.stdout


def with_state(old: int, new: int) -> Callable[..., Any]:
    return lambda events: [(*event[:4], new if event[4] == old else event[4]) for event in events()]


def leaking() -> Callable[..., Any]:
    kept: list[bytes] = []
    return lambda send, number, body, *others: kept.append(body) or send(number, body, *others)


PLANTS: dict[str, tuple[str, Callable[..., Any]]] = {
    "content that is lost": ("events", lambda events: [(*each[:2], each[2][1:], *each[3:]) for each in events()]),
    "events that come twice": ("events", lambda events: events() * 2),
    "malformed responses that are complete": ("events", with_state(MALFORMED, COMPLETE)),
    "malformed responses that never end": ("events", with_state(MALFORMED, OPEN)),
    "a frame that is cut": ("pull", lambda pull, most: pull(most)[:-1]),
    "bodies that are lost": ("send", lambda send, number, *others: 0),
    "bodies that are kept": ("send", leaking()),
    "resets that do nothing": ("reset", lambda reset, number, code: None),
}


@pytest.mark.ci
@pytest.mark.parametrize("plant", PLANTS)
def test_a_planted_fault_is_found(plant: str, monkeypatch: pytest.MonkeyPatch) -> None:
    right = http2_backends.ClientSession
    monkeypatch.setattr(http2_backends, "ClientSession", lambda *limits: Faulty(right(*limits), *PLANTS[plant]))
    with pytest.raises(FindingError, match="--replay"):
        CAMPAIGN.run(SEED, 1000)
