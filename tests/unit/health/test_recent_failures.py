"""Which backends would probably fail the next request as well."""

from collections import Counter

from balancer.health.recent_failures import ANY_URL, KEPT, PAUSE, SURE, RecentFailures, url_id

BAD, GOOD = url_id(b"/item/666"), url_id(b"/item/1")


class Scene:
    def __init__(self) -> None:
        self.answers: Counter[str] = Counter()
        self.failures: RecentFailures[str] = RecentFailures(lambda backend: self.answers[backend])


def test_a_backend_counts_as_failing_from_its_first_failure_until_it_answers() -> None:
    it = Scene()
    assert it.failures.failing(0.0) == set()
    it.failures.add("a", 0.0)
    assert it.failures.failing(1.0) == {"a"}
    it.answers["a"] += 1
    assert it.failures.failing(1.0) == set()


def test_a_failure_is_forgotten_after_some_time() -> None:
    it = Scene()
    it.failures.add("a", 0.0)
    it.failures.add("b", 1.0)
    assert it.failures.failing(KEPT) == {"b"}
    assert list(it.failures.backends) == ["b"]


def test_the_time_of_the_last_failure_is_known() -> None:
    it = Scene()
    for now in (1.0, 2.0):
        it.failures.add("a", now)
    assert (it.failures.failed_at("a"), it.failures.failed_at("b")) == (2.0, 0.0)


def test_a_backend_that_fails_often_still_counts_as_failing_after_one_answer() -> None:
    it = Scene()
    for now in range(8):
        it.failures.add("a", float(now))
        it.answers["a"] += 1
    assert it.failures.failing(8.0) == {"a"}
    it.answers["a"] += 20
    assert it.failures.failing(8.0) == set()


def test_a_backend_that_fails_one_request_in_twenty_counts_as_working() -> None:
    it = Scene()
    for number in range(100):
        it.failures.add("a", number / 100)
        it.answers["a"] += 19
        assert it.failures.failing(number / 100) == set()


def test_a_single_failure_after_many_answers_does_not_count() -> None:
    it = Scene()
    it.answers.update({"a": 20, "b": 19})
    it.failures.add("a", 0.0)
    it.failures.add("b", 0.0)
    assert it.failures.failing(0.0) == {"b"}
    it.failures.add("a", 0.0)
    assert it.failures.failing(0.0) == {"a", "b"}


def test_a_backend_is_broken_after_three_failures_in_a_row() -> None:
    it = Scene()
    for backend in "aabbb":
        it.failures.add(backend, 0.0)
    it.failures.add_foreign("c", 0.0)
    assert [each for each in ("a", "b", "c", "d", "ab") if it.failures.are_broken(each, 0.0, GOOD)] == ["b"]
    it.answers["b"] += 1
    assert not it.failures.are_broken("b", 0.0, GOOD)


def test_answers_before_the_last_failure_do_not_count() -> None:
    it = Scene()
    for now in (0.0, 1.0):
        it.answers["a"] += 15
        it.failures.add("a", now)
    assert it.failures.failing(1.0) == {"a"}


def test_failures_before_an_answer_do_not_count_as_failures_in_a_row() -> None:
    it = Scene()
    it.failures.add("a", 0.0)
    it.answers["a"] += 1
    found = []
    for _ in range(SURE):
        it.failures.add("a", 0.0)
        found.append(it.failures.are_broken("a", 0.0, GOOD))
    assert found == [False, False, True]


def test_backends_that_fail_quickly_are_asked_again_after_half_a_pause() -> None:
    failures = Scene().failures
    failures.add("a", 0.0)
    assert [now for now in range(7) if failures.take_probe(now * PAUSE / 10)] == [5, 6]


def test_one_request_per_pause_finds_out_whether_hanging_backends_work_again() -> None:
    failures = Scene().failures
    failures.add("a", 0.0, timed_out=True)
    assert [now for now in range(30) if failures.take_probe(now * PAUSE / 10)] == [0, 10, 20]


def test_the_failures_of_one_url_concern_only_this_url() -> None:
    failures = Scene().failures
    for _ in range(10):
        failures.add("a", 0.0, BAD)
    assert (failures.failing(0.0, BAD), failures.are_broken("a", 0.0, BAD)) == ({"a"}, True)
    assert (failures.failing(0.0, GOOD), failures.are_broken("a", 0.0, GOOD)) == (set(), False)


def test_failures_of_several_urls_concern_all_urls_until_only_one_url_fails() -> None:
    failures = Scene().failures
    failures.add("a", 0.0, url_id(b"/other"))
    failures.add("a", 0.0, BAD)
    assert failures.failing(0.0, GOOD) == {"a"}
    for _ in range(SURE - 1):
        failures.add("a", 0.0, BAD)
    assert failures.failing(0.0, GOOD) == set()


def test_a_request_without_a_retry_avoids_an_unreachable_backend_for_one_second() -> None:
    failures = Scene().failures
    failures.add("resets", 0.0, BAD)
    failures.add("refuses", 0.0, ANY_URL)
    failures.add("gone", 0.0, ANY_URL, timed_out=True)
    assert failures.unreachable(0.9, refusing=True) == {"refuses", "gone"}
    assert failures.unreachable(0.9, refusing=False) == {"gone"}
    assert failures.unreachable(1.0, refusing=True) == set()


def test_a_failure_counts_even_if_its_response_was_also_counted_as_an_answer() -> None:
    it = Scene()
    it.failures.add("a", 0.0, counted=True)
    it.answers["a"] += 1
    assert it.failures.failing(0.0) == {"a"}


def test_removed_backends_are_forgotten() -> None:
    it = Scene()
    it.failures.add("a", 0.0)
    it.failures.add("b", 0.0)
    it.failures.keep({"b", "c"})
    assert list(it.failures.backends) == ["b"]


def test_after_two_failures_in_a_row_one_answer_ends_the_failing_state() -> None:
    it = Scene()
    it.failures.add("a", 0.0)
    it.failures.add("a", 0.0)
    assert it.failures.backends["a"].faded(0) == 2.0
    it.answers["a"] += 1
    assert it.failures.failing(0.0) == set()
