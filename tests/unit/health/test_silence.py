"""The verdict about one backend, and its memory of earlier silences. `tests/virtual` has the rule in a daemon."""

import pytest

from balancer.health.silence import PAUSE_MAX, USUAL_HALVES, Evidence, Silence

STEP = 0.025
AFTER = 0.1


class Watched:
    """A backend beside others that answer all their requests."""

    def __init__(self) -> None:
        self.silence = Silence(0, 0.0)
        self.heard, self.waited = 0, 0.0

    def look(self, unanswered: int, seconds: float = STEP, *, waits: bool = True) -> bool:
        silence = self.silence
        for _ in range(round(seconds / STEP)):
            silence.look(self.heard, self.waited, unanswered=unanswered, waits=waits, elapsed=STEP, after=AFTER)
            if silence.is_suspect:
                silence.judge(Evidence(unanswered, unanswered, 1e9, 100, 0))
        return silence.silent

    def answer(self, seconds: float) -> None:
        self.heard, self.waited = self.heard + 1, self.waited + seconds
        self.look(0, waits=False)


@pytest.mark.parametrize(
    ("evidence", "is_silent"),
    [
        (Evidence(5, 5, 1.0, 7, 0), True),
        (Evidence(5, 5, 1.0, 6, 0), False),
        (Evidence(4, 4, 1.0, 1000, 0), False),
        (Evidence(5, 5, 0.05, 1000, 0), False),
        (Evidence(500, 500, 1.0, 0, 0), False),
        (Evidence(500, 500, 1.0, 500, 500), False),
        (Evidence(8, 8, 1.0, 1000, 500), False),
        (Evidence(10, 10, 1.0, 1000, 500), True),
        (Evidence(30, 30, 1.0, 1000, 800), False),
    ],
)
def test_the_more_requests_wait_elsewhere_the_more_it_takes(evidence: Evidence, is_silent: bool) -> None:
    silence = Silence(0, 0.0)
    for _ in range(2):
        silence.look(0, 0.0, unanswered=5, waits=True, elapsed=1.0, after=AFTER)
    silence.judge(evidence)
    assert silence.silent == is_silent


@pytest.mark.parametrize(("others_unanswered", "stays"), [(1, True), (5, False)])
def test_a_silence_ends_when_its_evidence_is_clearly_gone(others_unanswered: int, stays: bool) -> None:
    backend = Watched()
    assert backend.look(5, 1.0)
    backend.silence.judge(Evidence(5, 5, 1.0, 7, others_unanswered))
    assert backend.silence.silent == stays


def test_a_backend_is_silent_from_the_limit_until_its_next_answer() -> None:
    backend = Watched()
    assert not backend.look(5, AFTER)
    assert backend.look(5, 2 * STEP)
    assert backend.look(5, 60.0, waits=False)
    backend.answer(0.01)
    assert not backend.silence.silent
    assert backend.silence.is_blank, "a quick answer to a trial says nothing about the usual time"


def test_time_without_a_waiting_request_does_not_count() -> None:
    backend = Watched()
    assert not backend.look(5, 60.0, waits=False)
    assert not backend.look(6, 2 * STEP)


def test_after_a_burst_of_late_answers_a_silence_must_be_three_times_as_long() -> None:
    backend = Watched()
    backend.look(5, 1.0)
    backend.answer(1.0)
    assert not backend.silence.is_blank
    assert not backend.look(5, 2.7)
    assert backend.look(5, 0.4)
    backend.answer(0.01)
    backend.look(0, 5 * USUAL_HALVES, waits=False)
    assert backend.silence.is_blank


def test_one_slow_request_does_not_raise_the_limit() -> None:
    backend = Watched()
    assert not backend.look(4, 5.0)
    backend.answer(5.0)
    assert backend.look(5, 2 * AFTER)


def test_the_pauses_between_trials_grow_to_a_limit_and_begin_anew_after_an_answer() -> None:
    backend = Watched()
    due = [second for second in range(200) if backend.silence.needs_trial(1.0)]
    assert due == [0, 1, 3, 7, 15, 31, 63, 63 + PAUSE_MAX, 63 + 2 * PAUSE_MAX]
    backend.answer(0.01)
    assert backend.silence.needs_trial(0.0)
