"""The list of waiting attempts gives the same evidence as a complete record of all attempts."""

import math
from random import Random

import pytest

from balancer.balancing.overload.limiter import Limiter
from balancer.balancing.waiters import LOST_MAX, Waiter, Waiters
from balancer.health.silence import Evidence
from tests.support.samples.backends import make_backends


@pytest.mark.parametrize("seed", range(20))
def test_random_attempts(seed: int) -> None:
    rng, backends, waiters = Random(seed), make_backends([1] * 3), Waiters(Limiter())
    record, waiting = [], {}
    for now in range(150):
        if waiting and rng.random() < 0.4:
            waiter = rng.choice(list(waiting))
            entry = waiting.pop(waiter)
            entry["end"] = rng.choice(("answered", "lost"))
            if entry["end"] == "lost":
                waiters.lose(waiter, now)
            else:
                waiters.remove(waiter)
                entry["backend"].note_heard()
        else:
            backend, waiter, since = rng.choice(backends), Waiter(), rng.choice((now, now, now, math.inf))
            waiter.describe(b"GET", b"/", b"", since)
            waiters.add(waiter, backend)
            waiting[waiter] = {"backend": backend, "heard": backend.heard, "since": since, "end": ""}
            record.append(waiting[waiter])
        assert waiters.examine(backends, now)[0] == expected(record, now)


def expected(record: list[dict], now: float) -> dict:
    counted = [each for each in record if each["since"] < math.inf or each["end"] == "answered"]
    found = {}
    for backend in {each["backend"] for each in record}:
        own = [each for each in counted if (each["backend"], each["heard"]) == (backend, backend.heard)]
        if own:
            others = [each for each in counted[counted.index(own[0]) :] if each not in own]
            unanswered = sum(each["end"] != "answered" for each in others)
            waiting = sum(not each["end"] for each in own)
            found[backend] = Evidence(len(own), waiting, now - own[0]["since"], len(others), unanswered)
    return found


def test_forgotten_attempts_do_not_count_as_answered() -> None:
    (first, second), waiters = make_backends([1, 1]), Waiters(Limiter())
    for backend in [first] * 5 + [second] * 2 * LOST_MAX + [first]:
        waiter = Waiter()
        waiter.describe(b"GET", b"/", b"", 0.0)
        waiters.add(waiter, backend)
        if backend is second:
            waiters.lose(waiter, 0.0)
    assert waiters.examine([first], 1.0) == ({first: Evidence(1, 1, 1.0, 0, 0)}, LOST_MAX + 1)
