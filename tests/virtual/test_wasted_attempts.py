"""The status reports a pool whose attempts are mostly wasted, also if the pool has no limit."""

from typing import Any

import pytest

from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import SILENT, Reply
from tests.support.virtual.daemon import VirtualDaemon

RATE, PATIENCE = 20, 0.5
FILE = "workers: 2\npools: {app: {backends: [%s], %s}}"
BACKEND = "10.0.0.1:80"


def send(virtual: VirtualDaemon, seconds: float, reply: Reply) -> None:
    virtual.backend(BACKEND).reply = reply
    for number in range(round(RATE * seconds)):
        virtual.loop.call_later(PATIENCE, virtual.begin(source=f"10.1.0.{number % 200 + 1}").leave)
        virtual.advance(1 / RATE)


def problems(virtual: VirtualDaemon) -> list[dict[str, Any]]:
    return [each for each in virtual.admin("/api/v1/status")["problems"] if each["kind"] == "attempts_wasted"]


@pytest.mark.parametrize(
    ("backend", "setting", "advice"),
    others_in_ci(
        [
            (BACKEND, "", "add `adaptive_concurrency: true`"),
            (BACKEND, "outlier_detection: off", "add `adaptive_concurrency: true`"),
            (BACKEND, "strategy: adaptive", "has found no backlog"),
            (BACKEND, "health_check: /", "Set `max_connections`"),
            (f"{{address: '{BACKEND}', max_connections: 500}}", "", "a lower `max_connections`"),
        ],
        unpack=True,
    ),
)
def test_waste_is_a_problem_while_it_lasts(virtual: VirtualDaemon, backend: str, setting: str, advice: str) -> None:
    virtual.start(FILE % (backend, setting))
    send(virtual, 2, Reply(after=0.05))
    send(virtual, 9, Reply(after=2))
    [problem] = problems(virtual)
    assert "100 % of the attempts are wasted" in problem["text"]
    assert "after about 500 ms; responses usually take 50 ms" in problem["text"]
    assert advice in problem["remedy"]
    assert virtual.admin("/api/v1/pools")["pools"][0]["last_minute"]["unanswered"] > 8 * RATE
    send(virtual, 5, Reply(after=0.05))
    assert problems(virtual) == []
    assert virtual.events("pool.overload_began") == []


def test_a_short_pause_is_no_problem(virtual: VirtualDaemon) -> None:
    virtual.start(FILE % (BACKEND, ""))
    send(virtual, 2, Reply(after=0.05))
    send(virtual, 4, SILENT)
    virtual.advance(20)
    assert virtual.events("pool.attempts_wasted") == []
