"""Which failures count against a backend. This depends on how other backends answer the same page."""

from collections.abc import Sequence
from itertools import count

import pytest

from balancer.config.model import OutlierDetection
from balancer.health.page_faults import AVOIDED_FIRST, BAD_URLS_MAX, COUNTED, KEPT, SERVES, SEVERAL, PageFaults, page_of

PAGE, OTHER = b"GET /report", b"GET /"
URL, OTHER_URL = 1, 2
NEW_URLS = count(3)


def faults(**last: bytes) -> PageFaults[str]:
    """`last` has the target that a backend answered last, if it answered any."""
    return PageFaults(lambda backend, _: last.get(backend, b""))


def fail(
    made: PageFaults[str], page: bytes, backend: str, now: float, *, trial: bool = False
) -> Sequence[tuple[str, str]]:
    """Report a status 500 for a URL that has not failed before."""
    return made.failed(page, backend, "status_500", now, url=next(NEW_URLS), trial=trial)


def prove_broken(made: PageFaults[str], broken: str, working: str) -> None:
    """URL fails twice at each `broken` backend, and is answered often at the `working` one."""
    for _ in range(2):
        for backend in broken:
            made.failed(PAGE, backend, "status_500", 0.0, url=URL)
        for _ in range(30):
            made.answered(PAGE, working, 0.0, url=URL)


def test_a_failure_counts_against_a_backend_once_another_backend_serves_the_page() -> None:
    made = faults()
    assert fail(made, PAGE, "a", 0.0) == ()
    assert made.answered(OTHER, "b", 1.0, url=URL) == ()
    assert list(made.answered(PAGE, "b", 1.0, url=URL)) == [("a", "status_500")]
    assert list(made.failed(PAGE, "a", "upstream_reset", 2.0, url=URL)) == [("a", "upstream_reset")], (
        "at once from then on"
    )
    assert not made.avoided(PAGE, 2.0, url=URL), "more failures make it clear"


def test_a_page_counts_as_served_elsewhere_if_another_backend_answered_it_last() -> None:
    made = faults()
    fail(made, PAGE, "a", 0.0)
    assert not made.is_served_elsewhere(PAGE, "a")
    made.answered(PAGE, "b", 1.0, url=URL)
    assert (made.is_served_elsewhere(PAGE, "a"), made.is_served_elsewhere(PAGE, "b")) == (True, False)
    fail(made, PAGE, "b", 2.0)
    assert not made.is_served_elsewhere(PAGE, "a")


def test_a_page_that_fails_everywhere_counts_against_no_backend() -> None:
    made = faults()
    for now in range(100):
        assert not fail(made, PAGE, "ab"[now % 2], float(now))
    assert not made.answered(PAGE, "a", 100.0, url=URL)
    assert fail(made, PAGE, "b", 101.0)


def test_failures_of_a_page_count_as_soon_as_another_backend_serves_this_page() -> None:
    made = faults()
    for backend in "aab":
        fail(made, PAGE, backend, 0.0)
    assert list(made.answered(PAGE, "backup", 1.0, url=URL)) == [
        ("a", "status_500"),
        ("a", "status_500"),
        ("b", "status_500"),
    ]


def test_one_broken_page_does_not_count_if_the_backend_answers_other_pages() -> None:
    made = faults(a=b"/other?page=1")
    for now in range(100):
        assert not fail(made, PAGE, "a", float(now))
        assert not made.answered(PAGE, "b", float(now), url=URL)


def test_a_failure_counts_if_the_backend_has_answered_the_same_page_before() -> None:
    made = faults(a=b"/report?year=2")
    fail(made, PAGE, "a", 0.0)
    assert list(made.answered(PAGE, "b", 0.0, url=URL)) == [("a", "status_500")]


def test_a_backend_gets_fewer_and_fewer_requests_for_its_broken_page() -> None:
    made = faults(a=b"/other")
    now, pauses = 0.0, []
    for _ in range(9):
        made.failed(PAGE, "a", "status_500", now, url=URL)
        made.answered(PAGE, "b", now, url=URL)
        before = now
        while made.avoided(PAGE, now, url=URL):
            now += 0.5
        pauses.append(now - before)
    assert pauses == [0, 0, 0, 0, 2, 4, 8, 10, 10]


def test_many_failures_at_the_same_time_cause_only_one_pause() -> None:
    made = faults(a=b"/other")
    for _ in range(50):
        fail(made, PAGE, "a", 0.0)
        made.answered(PAGE, "b", 0.0, url=URL)
    assert made.avoided(PAGE, 1.9, url=URL) == ["a"]
    assert not made.avoided(PAGE, 2.0, url=URL)


def test_several_broken_pages_count_as_failures_of_the_backend() -> None:
    made = faults(a=b"/other")
    for number in range(SEVERAL - 1):
        assert not fail(made, b"%d" % number, "a", 0.0)
    assert len(fail(made, b"last", "a", 0.0)) == SEVERAL
    assert len(fail(made, b"one more", "a", 0.0)) == 1


def test_two_failed_pages_count_against_a_backend_that_answers_no_other_page() -> None:
    made = faults()
    assert not fail(made, PAGE, "a", 0.0)
    assert len(fail(made, OTHER, "a", 0.0)) == 2


def test_the_default_of_consecutive_failures_is_not_below_the_broken_page_threshold() -> None:
    consecutive = OutlierDetection().consecutive_failures
    assert consecutive is not None
    assert consecutive >= SEVERAL


def test_pages_that_fail_at_another_backend_do_not_count_against_this_backend() -> None:
    made = faults()
    for number in range(SEVERAL):
        for backend in "ab":
            assert not fail(made, b"%d" % number, backend, 0.0)


def test_a_page_avoids_a_backend_only_while_another_backend_serves_it() -> None:
    made = faults(a=b"/other", b=b"/other")
    made.failed(PAGE, "a", "status_500", 0.0, url=URL)
    assert not made.avoided(PAGE, 0.0, url=URL)
    prove_broken(made, "a", "b")
    assert (made.avoided(PAGE, 0.0, url=URL), made.avoided(OTHER, 0.0, url=URL)) == (["a"], [])
    assert not made.fails_everywhere(PAGE, "ab")
    made.failed(PAGE, "b", "status_500", 0.0, url=URL)
    assert not made.avoided(PAGE, 0.0, url=URL)
    assert made.fails_everywhere(PAGE, "ab")


def test_other_urls_of_a_page_avoid_a_backend_only_after_several_have_failed() -> None:
    made, found = faults(a=b"/other"), []
    for _ in range(SEVERAL):
        fail(made, PAGE, "a", 0.0)
        for _ in range(30):
            made.answered(PAGE, "b", 0.0, url=URL)
        found.append(made.avoided(PAGE, 0.0, url=OTHER_URL))
    assert found == [[], [], ["a"]]


def test_a_url_that_keeps_failing_counts_once_until_a_backend_answers_it() -> None:
    made = faults(a=b"/report")
    for _ in range(10):
        made.failed(PAGE, "a", "status_500", 0.0, url=URL)
    assert len(made.answered(PAGE, "b", 0.0, url=OTHER_URL)) == 1
    assert not made.failed(PAGE, "a", "status_500", 0.0, url=URL)
    made.answered(PAGE, "b", 0.0, url=URL)
    assert len(made.failed(PAGE, "a", "status_500", 0.0, url=URL)) == 1


def test_repeated_failures_of_two_urls_count_if_the_backend_answers_nothing_else() -> None:
    """Otherwise the only session of a broken backend would never move."""
    made = faults()
    pages = [(PAGE, URL), (OTHER, OTHER_URL)] * 3
    assert sum(len(made.failed(page, "a", "status_503", 0.0, url=url)) for page, url in pages) == 6


def test_failed_urls_are_limited_in_number() -> None:
    made = faults()
    for _ in range(2 * BAD_URLS_MAX):
        fail(made, PAGE, "a", 0.0)
    assert len(made._bad_urls) == BAD_URLS_MAX


def test_a_failure_for_a_page_counts_if_the_same_backend_answers_the_page_later() -> None:
    made = faults()
    fail(made, PAGE, "a", 0.0)
    assert list(made.answered(PAGE, "a", 1.0, url=URL)) == [("a", "status_500")]
    made.answered(PAGE, "a", COUNTED, url=URL)
    assert not made.pages, "nothing is suspected any more"


def test_a_failed_trial_counts_at_once_unless_the_page_also_fails_at_other_backends() -> None:
    made = faults()
    assert list(fail(made, PAGE, "a", 0.0, trial=True)) == [("a", "status_500")]
    fail(made, PAGE, "b", 0.0)
    assert not fail(made, PAGE, "a", 0.0, trial=True)


def test_pages_are_forgotten_and_limited_in_number() -> None:
    made = faults()
    fail(made, PAGE, "a", 0.0)
    assert not made.answered(OTHER, "b", KEPT, url=URL)
    assert not made.pages
    for number in range(640):
        fail(made, b"%d" % number, "a", 0.0)
    assert len(made.pages) == 64
    made = faults()
    for _ in range(200):
        fail(made, PAGE, "a", 0.0)
    assert len(made.answered(PAGE, "b", 1.0, url=URL)) == 20


@pytest.mark.parametrize(
    ("one", "another", "same"),
    [
        (b"/orders/17?full=1", b"/orders/18", True),
        (b"/v1/orders/17", b"/v2/orders/x9", True),
        (b"/orders/a", b"/orders/b", False),
        (b"/orders/17/lines", b"/orders/17", False),
        (b"/" + b"a" * 199 + b"b", b"/" + b"a" * 199 + b"c", True),  # only 200 bytes are compared
        (b"/" + b"a" * 198 + b"b", b"/" + b"a" * 198 + b"c", False),
    ],
)
def test_paths_that_differ_only_in_query_or_numbers_count_as_one_page(one: bytes, another: bytes, same: bool) -> None:
    assert (page_of(b"GET", one) == page_of(b"GET", another)) == same
    assert page_of(b"GET", one) != page_of(b"POST", one)


@pytest.mark.parametrize(("age", "counts"), [(SERVES - 0.1, False), (SERVES + 0.1, True)])
def test_only_a_recent_answer_shows_that_a_backend_serves_other_pages(age: float, counts: bool) -> None:
    made: PageFaults[str] = PageFaults(lambda _, since: b"/other" if 100.0 - age > since else b"")
    fail(made, PAGE, "a", 100.0)
    assert bool(made.answered(PAGE, "b", 100.0, url=URL)) == counts


def test_a_failure_of_one_backend_does_not_extend_the_pause_of_another_backend() -> None:
    made = faults(a=b"/other", b=b"/other")
    prove_broken(made, "ab", "c")
    assert made.avoided(PAGE, 0.0, url=URL) == ["a", "b"]
    made.failed(PAGE, "b", "status_500", AVOIDED_FIRST, url=URL)
    assert made.avoided(PAGE, AVOIDED_FIRST, url=URL) == ["b"]


def test_further_answers_of_other_backends_do_not_prolong_a_pause() -> None:
    made = faults(a=b"/other")
    prove_broken(made, "a", "b")
    assert list(made.avoided(PAGE, 0.0, url=URL)) == ["a"]
    made.answered(PAGE, "b", AVOIDED_FIRST, url=URL)
    assert not made.avoided(PAGE, AVOIDED_FIRST, url=URL)
