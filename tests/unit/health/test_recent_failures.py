"""Which backends a retry asks last, and how long a broken URL is remembered."""

from collections import Counter

from balancer.health.recent_failures import KEPT, URL_KEPT, URLS_MAX, RecentFailures


def test_a_backend_fails_until_it_answers_or_leaves_or_its_failure_is_old() -> None:
    answers: Counter[str] = Counter()
    failures = RecentFailures(answers.__getitem__)
    for name in "abcd":
        failures.add(name, 0.0, counted=name == "d")
    answers.update("ad")
    failures.keep(set("acd"))
    assert failures.failing(KEPT - 0.1) == set("cd")
    assert failures.failing(KEPT) == set()


def test_the_least_recently_failed_url_makes_room() -> None:
    failures = RecentFailures(len)
    for url in (*range(URLS_MAX), 0, URLS_MAX):
        failures.url_failed(url, 0, 0.0)
    assert len(failures.broken_urls) == URLS_MAX
    assert [failures.url_failed(url, 0, 0.0) for url in (0, 1)] == [False, True]


def test_answers_to_other_urls_clear_only_old_entries() -> None:
    failures = RecentFailures(len)
    failures.url_failed(1, 0, 0.0)
    failures.url_answered(2, URL_KEPT - 1)
    assert list(failures.broken_urls) == [1]
    failures.url_answered(2, URL_KEPT)
    assert failures.broken_urls == {}
