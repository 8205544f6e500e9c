"""Fuzzes HTTP/2 sessions: for a short time in every run, and for longer on request.

One test plants faults, to show that the fuzzer finds them.
"""

import gc
from collections.abc import Callable
from typing import Any

import pytest

from tests.fuzz import http2_sessions, sanitized
from tests.fuzz.findings import FindingError
from tests.fuzz.http2_frames import DAMAGES
from tests.fuzz.http2_sessions import CAMPAIGN
from tests.support.running.tiers import scaled

SEED = 20261220


def test_a_short_run_of_random_inputs_causes_no_fault() -> None:
    gc.collect()  # `unread` counts all sessions of the process, also those that other tests have dropped
    labels = CAMPAIGN.run(SEED, 2000)
    assert {label.partition(":")[0] for label in labels} == {"valid", *DAMAGES}
    assert {label.partition(": ")[2] for label in labels} == {"", "open", "ended", "refused"}


@pytest.mark.full(small="test_a_short_run_of_random_inputs_causes_no_fault")
@pytest.mark.timeout(0)
@pytest.mark.skipif(not sanitized.runtime(), reason="gcc has no sanitizers here")
@pytest.mark.parametrize("count", [scaled(10_000)])
def test_the_sanitizers_find_nothing(count: int) -> None:
    done = sanitized.run(count, SEED, quick=count > 100_000)
    assert done.returncode == 0, done.stdout
    assert f"{count} inputs" in done.stdout


class Faulty:
    """A session in which one method does something wrong."""

    def __init__(self, session: Any, name: str, method: Callable[..., Any]) -> None:
        self._session = session
        self._name = name
        self._method = method

    def __getattr__(self, name: str) -> Any:
        right = getattr(self._session, name)
        return (lambda *arguments: self._method(right, *arguments)) if name == self._name else right


PLANTS: dict[str, tuple[str, Callable[..., Any]]] = {
    "content that is lost": ("take", lambda take, number: (take(number)[0][1:], take(number)[1])),
    "a frame that is cut": ("pull", lambda pull, most: pull(most)[:-1]),
    "responses that are lost": ("send", lambda send, number, *others: 0),
    "events that come twice": ("feed", lambda feed, data: feed(data) * 2),
    "resets that do nothing": ("reset", lambda reset, number, code: None),
}


@pytest.mark.parametrize("plant", PLANTS)
def test_a_planted_fault_is_found(plant: str, monkeypatch: pytest.MonkeyPatch) -> None:
    right = http2_sessions.Session
    monkeypatch.setattr(http2_sessions, "Session", lambda *limits: Faulty(right(*limits), *PLANTS[plant]))
    with pytest.raises(FindingError, match="--replay"):
        CAMPAIGN.run(SEED, 1000)
