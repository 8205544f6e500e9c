"""The limits for the results of a row. Each function returns the violations as texts."""

import math
from collections import Counter

from loadtest.resilience.steady.load import Result
from loadtest.resilience.steady.rows import MOST_ATTEMPTS, Row, percentile

DOWN_WITHIN = 0.005
CHECK_INTERVAL = 1.0
_ENOUGH = 10_000  # requests, from which on times are judged
_JITTER = 0.25  # of the check, a tenth; and of this client, whose next request must come and be answered
_RESTART = 13.5  # seconds until an outage is long, and the waiting clients have their errors
_SETTLED = 1.5  # seconds until it is known that all are down: a check interval, and the checks that are under way


def _shown(results: list[Result]) -> str:
    counts = Counter((result.request.method, f"{result.kind} {result.error}".rstrip()) for result in results)
    return ", ".join(f"{count} x {method} {kind}" for (method, kind), count in sorted(counts.items()))


def nothing_twice(row: Row) -> list[str]:
    """For every row: no POST request was processed twice, and every request has a result."""
    wrong = []
    if row.duplicates:
        twice = [number for number, count in row.journal.posts.items() if count > 1]
        wrong.append(f"{row.duplicates} POSTs were processed again: {twice[:10]}")
    if len(row.results) != row.size.requests:
        wrong.append(f"{len(row.results)} results of {row.size.requests} requests")
    wrong_answers = [result for result in row.results if result.kind == "wrong"]
    if wrong_answers:
        wrong.append(f"answers that are not the right ones: {_shown(wrong_answers)}")
    return wrong


def no_get_fails(row: Row) -> list[str]:
    """No GET request fails, because a backend could have served each of them."""
    failed = [result for result in row.failures if result.request.method == "GET"]
    return [f"GETs failed: {_shown(failed)}"] if failed else []


def only_gets_under_way_fail(row: Row) -> list[str]:
    """A GET that two dying backends have dropped is not repeated, because it may be the cause. No other GET fails."""
    gets = [result for result in row.failures if result.request.method == "GET"]
    began, ended = row.marks["killing"], row.marks["killed"]
    failed = [result for result in gets if result.kind != "502" or result.ended < began or result.sent > ended]
    return [f"GETs failed that were not under way at the kill: {_shown(failed)}"] if failed else []


def errors_and_attempts(row: Row) -> list[str]:
    """If all backends fail often, retries must cause neither more errors nor too many attempts."""
    wrong = []
    errors, rate = len(row.failures) / len(row.results), row.journal.kinds["500"] / row.journal.requests
    if errors > rate:
        wrong.append(f"{errors:.1%} of the requests failed, {rate:.1%} of the origins' answers: {_shown(row.failures)}")
    if row.attempts > MOST_ATTEMPTS:
        wrong.append(f"{row.attempts:.3f} attempts per request")
    return wrong


def only_marked_fail(row: Row) -> list[str]:
    """Only requests with an interrupted response fail. Such a response can be neither repeated nor completed."""
    innocent = [result for result in row.failures if not result.request.reset]
    spared = [result for result in row.results if result.request.reset and not result.failed]
    wrong = [f"failed without a reset: {_shown(innocent)}"] if innocent else []
    return wrong + ([f"reset and yet whole: {_shown(spared)}"] if spared else [])


def only_cut_fail(row: Row) -> list[str]:
    """Only requests in a killed worker fail. Some of them were sent before the client noticed the end of the worker."""
    innocent = [result for result in row.failures if result.port not in row.cut_ports]
    spared = [result for result in row.failures if result.kind.isdigit()]
    wrong = [f"failed, though no killed worker had them: {_shown(innocent)}"] if innocent else []
    return wrong + ([f"answered with an error: {_shown(spared)}"] if spared else [])


def down_is_told_and_return_is_seen(row: Row) -> list[str]:
    """In a long outage, clients get 503 at once. After the return, they get 200 after one check."""
    down = known_down(row)
    # A proxy that waits for the CPU can read a request only after the return.
    others = [one for one in down if one.kind != "503" and (one.failed or one.ended < row.marks["returning"])]
    wrong = [f"not 503 while all were known to be down: {_shown(others)}"] if others or not down else []
    if row.size.requests < _ENOUGH:  # a small run shares the machine; tests/virtual/test_outage.py checks the times
        return wrong + (["no 200 came after the return"] if return_seen(row) == math.inf else [])
    told = time_to_error(row) or 0.0
    if told > DOWN_WITHIN:
        wrong.append(f"told after {1000 * told:.1f} ms")
    if (seen := return_seen(row)) > CHECK_INTERVAL + _JITTER:
        wrong.append(f"the first 200 came {seen:.2f} s after the return")
    return wrong


def known_down(row: Row) -> list[Result]:
    """Results of requests that were sent when the proxy must have known that all backends are down."""
    return row.between("down", "returning", after=_SETTLED)


def time_to_error(row: Row) -> float | None:
    """The p99 of the requests that came too late to wait for a restart, or None if the outage was shorter."""
    late = row.between("down", "returning", after=_RESTART)
    return percentile((result.seconds for result in late), 0.99) if late else None


def return_seen(row: Row) -> float:
    """Seconds from the return of all backends to the first right answer, or infinity if there was none."""
    after = [result.ended for result in row.results if not result.failed and result.ended > row.marks["returned"]]
    return min(after, default=math.inf) - row.marks["returned"]
