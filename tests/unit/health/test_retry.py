"""Retries: which failures may be followed by another attempt, and how many the budget allows."""

import pytest

from balancer import errors
from balancer.config.model import Retry
from balancer.health.retry import WORDS, RetryRule
from balancer.health.retry_budget import LIFETIME, RetryBudget
from tests.support.running.rows import failing


class Table:
    """Rows of all workers, seen by one of them."""

    def __init__(self, rows: list[list[int]], row: int) -> None:
        self.own = rows[row]
        self._rows = rows

    def total(self, slot: int) -> int:
        return sum(row[slot] for row in self._rows)


def budgets(workers: int, *, share: float | None = 0.2, reserve: float = 3.0) -> list[RetryBudget]:
    rows = [[0] for _ in range(workers)]
    return [RetryBudget(Table(rows, row), 0, share=share, reserve=reserve / workers, now=0.0) for row in range(workers)]


def taken(budget: RetryBudget, now: float, tries: int = 10_000) -> int:
    count = 0
    while count < tries and budget.take(now):
        count += 1
    return count


@pytest.mark.parametrize("workers", [1, 4])
def test_without_requests_the_reserve_still_allows_retries(workers: int) -> None:
    every = budgets(workers)
    assert taken(every[0], 0.0) == 3 * LIFETIME
    for second in range(1, 11):
        for budget in every:
            budget.tick(float(second))
    assert taken(every[0], 10.0) == pytest.approx(30 * (1 - 1 / 2.71828), abs=1)


def test_retries_are_at_most_their_share_of_the_requests() -> None:
    first, second = budgets(2, reserve=0.0)
    retries = requests = 0
    for step in range(1, 601):  # a minute of 200 requests per second, all of which fail
        for budget in (first, second):
            budget.requests += 10
            requests += 10
            budget.tick(step / 10)
            retries += taken(budget, step / 10, 10)
    assert retries / requests == pytest.approx(0.2, rel=0.02)


def test_workers_share_their_retry_budget() -> None:
    first, second = budgets(2, reserve=0.0)
    first.requests = 50
    first.tick(0.0)
    assert taken(second, 0.0) == 10
    assert not first.take(0.0)


def test_a_burst_of_retries_can_use_the_reserve_saved_over_10_seconds() -> None:
    [budget] = budgets(1, share=0.2, reserve=3.0)
    budget.requests = 200
    assert taken(budget, 0.0) == 70


def test_a_new_budget_contains_only_its_reserve() -> None:
    assert [taken(budgets(1, share=1.0, reserve=reserve)[0], 0.0) for reserve in (0.0, 0.3)] == [0, 3]


def test_unused_retries_are_not_saved_for_long() -> None:
    (budget,) = budgets(1, reserve=0.0)
    budget.requests = 1000
    budget.tick(0.0)
    budget.tick(LIFETIME * 10)
    assert not budget.take(LIFETIME * 10)


def test_retries_that_succeed_need_no_tokens() -> None:
    [budget] = budgets(1, reserve=0.0)
    for second in range(5):
        permits = [budget.permit("reset", b"/", 60.0, second) for _ in range(1000)]
        assert all(permits)
        for permit in permits:
            budget.succeeded(permit)


@pytest.mark.parametrize(("seconds", "left"), [(0.001, 29), (1.0, 20), (60.0, 0)])
def test_a_failed_retry_costs_its_time_but_leaves_no_debt(seconds: float, left: int) -> None:
    [budget] = budgets(1)
    budget.failed(budget.permit("504", b"/", seconds, 0.0), seconds, 0.0)
    budget.requests = 5
    assert taken(budget, 0.0) == left + 1


def test_after_a_failure_a_retry_pays_a_deposit_which_returns_with_a_success() -> None:
    [budget] = budgets(1)
    budget.failed(budget.permit("504", b"/", 1.0, 0.0), 1.0, 0.0)
    first, second, third = (budget.permit("504", b"/", 1.0, 0.0) for _ in range(3))
    assert third is None
    budget.succeeded(first)
    budget.failed(second, 1.0, 0.0)
    assert taken(budget, 0.0) == 10


def test_a_broken_page_loses_only_its_own_credit_and_only_for_a_while() -> None:
    [budget] = budgets(1, reserve=0.0)
    budget.failed(budget.permit("504", b"/", 3.0, 0.0), 3.0, 0.0)
    assert budget.permit("504", b"/other", 3.0, 29.0)
    assert budget.permit("reset", b"/", 3.0, 29.0)
    assert not budget.permit("504", b"/", 3.0, 29.0)
    assert budget.permit("504", b"/", 3.0, 30.0)


@pytest.mark.parametrize(("pages", "granted"), [(1, 2), (40, 5)])
def test_slow_retries_lose_their_credit_before_they_fail(pages: int, granted: int) -> None:
    [budget] = budgets(1)
    permits = [budget.permit("504", b"/%d" % (number % pages), 30.0, number / 2) for number in range(40)]
    assert len(permits) - permits.count(None) == granted


def test_a_retry_budget_without_a_share_has_no_limit() -> None:
    (budget,) = budgets(1, share=None, reserve=0.0)
    assert taken(budget, 0.0, 1000) == 1000


def test_every_retryable_outcome_has_a_retry_condition() -> None:
    assert set(WORDS) == {
        reason for reason, row in errors.OUTCOMES.items() if row.retryable is not errors.Retryable.NEVER
    } - {"stale_connection"}, "a stale connection has a rule of its own"


@pytest.mark.parametrize("repeatable", [False, True])
def test_a_failure_is_retried_only_if_configured_and_safe(repeatable: bool) -> None:
    def check(reason: str) -> None:
        outcome = errors.OUTCOMES[reason]
        safe = repeatable or outcome.retryable is errors.Retryable.ALWAYS
        assert RetryRule(Retry(when=(WORDS[reason],))).after_failure(outcome, repeatable=repeatable) == safe
        others = tuple(set(WORDS.values()) - {WORDS[reason]})
        assert not RetryRule(Retry(when=others)).after_failure(outcome, repeatable=repeatable)

    assert failing(check, sorted(WORDS)) == []


def test_failures_caused_by_the_client_are_never_retried() -> None:
    rule = RetryRule(Retry())
    for row in errors.OUTCOMES.values():
        if row.source is errors.Source.DOWNSTREAM:
            assert not rule.after_failure(row, repeatable=True), row.reason


def test_only_listed_statuses_are_retried_and_only_if_the_retry_is_safe() -> None:
    rule = RetryRule(Retry(when=("reset", "503")))
    assert rule.after_status(503, repeatable=True)
    assert not rule.after_status(503, repeatable=False)
    assert not rule.after_status(500, repeatable=True)


@pytest.mark.parametrize(
    ("configured", "attempts", "total", "again"),
    [(None, 7, 7, 1), (1, 1, 1, 1), (2, 2, 7, 2), (3, 3, 7, 3), (9, 9, 9, 9)],
)
def test_the_setting_attempts_determines_all_retry_limits(
    configured: int | None, attempts: int, total: int, again: int
) -> None:
    rule = RetryRule(Retry(attempts=configured))
    assert (rule.attempts, rule.total, rule.again) == (attempts, total, again)


def test_a_retry_hides_only_quick_failures_that_it_repeats() -> None:
    reasons = ("upstream_reset", "status_503", "connect_failed", "first_byte_timeout", "")

    def hidden(retry: Retry) -> list[str]:
        return [reason for reason in reasons if RetryRule(retry).hides(reason)]

    assert hidden(Retry(when=("reset", "timeout", "503"))) == ["upstream_reset", "status_503"]
    assert hidden(Retry(when=("connect_failure",))) == ["connect_failed"]
    assert hidden(Retry(attempts=1)) == []
