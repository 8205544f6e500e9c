"""A backend is silent if several requests wait at it and it answers none of them for some time. An answer to a trial
ends the silence.
"""

import pytest

from balancer.health.silence import PAUSE_MAX, USUAL_HALVES, Silence

AFTER, EVERY = 0.1, 0.025

WAITING_MIN = 5  # fewer waiting requests show nothing about a backend


class Backend:
    """A backend whose requests and answers the test decides. `look` checks it in the same way as a worker."""

    def __init__(self) -> None:
        self.silence = Silence(0, 0, 0.0)
        self.begun = self.answered = self.ended = self.given_up = 0
        self.waited = 0.0

    def begin(self, count: int = WAITING_MIN) -> None:
        self.begun += count

    def answer(self, waited: float = 0.001) -> None:
        """Answer a request that has waited for `waited` seconds."""
        self.answered += 1
        self.waited += waited

    def end(self, count: int) -> None:
        """End this number of requests, beginning with those whose answers have begun."""
        self.ended += count
        self.given_up = max(self.given_up, self.ended - self.answered)

    def look(self, seconds: float = EVERY) -> bool:
        """Check the backend for some seconds. Return whether it is silent at the end."""
        for _ in range(round(seconds / EVERY)):
            self.silence.look(
                self.begun,
                self.answered,
                self.waited,
                in_flight=self.begun - self.answered - self.given_up,
                elapsed=EVERY,
                after=AFTER,
            )
        return self.silence.silent

    def trials(self, seconds: float) -> list[float]:
        """Return the times at which the backend needs a trial within `seconds`, if each trial is sent at once."""
        return [number * EVERY for number in range(round(seconds / EVERY)) if self.silence.needs_trial(EVERY)]


@pytest.fixture
def backend() -> Backend:
    made = Backend()
    made.begin(1)
    made.answer()
    made.end(1)
    made.look()
    return made


def test_a_backend_with_several_waiting_requests_is_silent_after_the_limit(backend: Backend) -> None:
    backend.begin()
    assert not backend.look(AFTER)
    assert backend.look()


@pytest.mark.parametrize("in_flight_before", [0, 1])
def test_requests_that_arrive_between_two_checks_count_even_after_an_answer(
    backend: Backend, in_flight_before: int
) -> None:
    backend.begin(in_flight_before)
    backend.look()
    backend.begin(2 + WAITING_MIN)
    backend.answer()
    backend.end(1)
    assert not backend.look(AFTER)
    assert backend.look(2 * EVERY)


def test_requests_older_than_the_last_answer_do_not_count(backend: Backend) -> None:
    backend.begin(10)
    backend.look()
    backend.answer()
    assert not backend.look(100 * AFTER)
    backend.begin(WAITING_MIN - 1)
    assert not backend.look(100 * AFTER)
    backend.begin(1)
    assert backend.look()


def test_an_answer_to_a_single_slow_request_does_not_change_the_limit(backend: Backend) -> None:
    backend.begin(1)
    backend.look(1.0)
    backend.answer(1.0)
    backend.end(1)
    backend.look()
    backend.begin()
    assert not backend.look(AFTER)
    assert backend.look()


def test_any_answer_ends_the_silence(backend: Backend) -> None:
    backend.begin()
    assert backend.look(2 * AFTER)
    backend.answer()
    assert not backend.look()


def test_a_few_waiting_requests_never_make_a_backend_silent(backend: Backend) -> None:
    backend.begin(WAITING_MIN - 1)
    assert not backend.look(100 * AFTER)


def test_a_backend_that_keeps_answering_is_not_silent(backend: Backend) -> None:
    for _ in range(20):
        backend.begin()
        backend.answer()
        assert not backend.look(AFTER - EVERY)


def test_requests_whose_answer_has_begun_do_not_count(backend: Backend) -> None:
    backend.begin(10)
    for _ in range(10):
        backend.answer()
    backend.look()
    assert not backend.look(100 * AFTER), "ten downloads are under way, and nobody waits"
    backend.begin(WAITING_MIN - 1)
    assert not backend.look(100 * AFTER)


def test_a_silence_is_remembered_even_if_all_requests_are_then_answered_at_once(backend: Backend) -> None:
    backend.begin()
    backend.look(1.0)
    for _ in range(WAITING_MIN):
        backend.answer(1.0)
    backend.end(WAITING_MIN)
    backend.look()
    backend.begin()
    assert not backend.look(2.5)


def test_requests_that_ended_unanswered_count_as_silence_while_other_requests_wait(backend: Backend) -> None:
    backend.begin(10)
    backend.look(AFTER)
    backend.end(9)
    assert backend.look()


def test_a_silence_ends_only_with_an_answer(backend: Backend) -> None:
    """If all waiting requests have timed out, the backend is probably still the same."""
    backend.begin(10)
    assert backend.look(2 * AFTER)
    backend.end(10)
    assert backend.look(100 * AFTER)
    backend.begin(1)
    assert backend.look()
    backend.answer()
    assert not backend.look()


def test_requests_that_end_unanswered_before_the_limit_do_not_count_as_silence(backend: Backend) -> None:
    backend.begin(10)
    assert not backend.look(AFTER)
    backend.end(10)
    assert not backend.look(100 * AFTER)
    assert backend.silence.is_blank


def test_the_silence_limit_is_tripled_for_a_backend_that_answers_in_bursts(backend: Backend) -> None:
    backend.begin()
    backend.look(1.0)
    backend.answer(1.0)
    backend.look()
    backend.begin()
    assert not backend.look(2.5)
    assert backend.look(1.0)
    backend.answer()
    backend.end(2 * WAITING_MIN)
    backend.look(8 * USUAL_HALVES)
    backend.begin()
    assert backend.look(4 * AFTER)


def test_an_answer_to_a_new_request_does_not_change_the_limit(backend: Backend) -> None:
    """The waiting requests are long polls or lost, so the next silence is found just as soon."""
    backend.begin()
    backend.look(1.0)
    backend.begin(1)
    backend.answer()
    backend.look()
    backend.begin()
    assert not backend.look(AFTER)
    assert backend.look()


def test_the_first_trial_is_due_at_once_and_the_pauses_between_trials_grow(backend: Backend) -> None:
    backend.begin()
    assert backend.look(2 * AFTER)
    assert backend.trials(60.0) == pytest.approx([0, 1, 3, 7, 15, 31], abs=0.1)
    assert len(backend.trials(10 * PAUSE_MAX)) == 10


def test_trials_start_again_after_an_answer(backend: Backend) -> None:
    backend.begin()
    backend.look(2 * AFTER)
    backend.trials(20.0)
    backend.answer()
    backend.look()
    backend.begin()
    assert backend.look(4 * AFTER)
    assert backend.trials(2.0) == pytest.approx([0, 1], abs=0.1)


def test_a_backend_that_never_answered_can_be_silent() -> None:
    backend = Backend()
    backend.begin()
    assert not backend.look(AFTER)
    assert backend.look()


def test_a_backend_is_forgotten_only_if_it_has_no_waiting_requests_and_no_history(backend: Backend) -> None:
    blank = [backend.silence.is_blank]
    backend.begin()
    backend.look(1.0)
    blank.append(backend.silence.is_blank)
    for _ in range(WAITING_MIN):
        backend.answer(1.0)
    backend.look()
    blank.append(backend.silence.is_blank)
    assert blank == [True, False, False]


def test_earlier_response_times_do_not_make_a_quick_answer_seem_slow() -> None:
    silence = Silence(100, 100, 500.0)
    for _ in range(3):
        silence.look(106, 100, 500.0, in_flight=6, elapsed=1.0, after=AFTER)
    assert silence.silent
    silence.look(106, 101, 500.001, in_flight=0, elapsed=EVERY, after=AFTER)
    silence.look(106, 101, 500.001, in_flight=0, elapsed=EVERY, after=AFTER)
    assert silence.is_blank


def test_a_trial_is_due_exactly_at_the_end_of_its_pause() -> None:
    silence = Silence(0, 0, 0.0)
    assert [silence.needs_trial(elapsed) for elapsed in (0.0, 0.5, 0.5, 1.0, 1.0)] == [True, False, True, False, True]
