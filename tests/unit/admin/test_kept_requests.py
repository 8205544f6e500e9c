"""Which requests the supervisor keeps for `balancer why`."""

from balancer.admin.kept_requests import REQUESTS_MAX, KeptRequests
from tests.support.monitoring.request_records import TRACE, attempt, record


def test_floods_of_refused_and_slow_requests_do_not_push_out_a_failure() -> None:
    kept = KeptRequests()
    kept.add([record(0), record(1, status=200, reason="ok", kept_as="slow")])
    for second in range(2, REQUESTS_MAX):
        poll = record(second, route="polls", status=200, reason="ok", kept_as="slow")
        kept.add([record(second, status=404, reason="no_route"), poll])
    assert len(list(kept)) <= REQUESTS_MAX
    assert [kept.newest(5, f"id-{second}").total for second in (0, 1, 2, REQUESTS_MAX - 1)] == [1, 1, 0, 2]


def test_the_total_limit_holds_even_if_all_requests_are_of_different_kinds() -> None:
    kept = KeptRequests()
    kept.add(record(second, route=f"r{second}") for second in range(REQUESTS_MAX + 1))
    assert len(list(kept)) <= REQUESTS_MAX
    assert [kept.newest(5, f"id-{second}").total for second in (0, REQUESTS_MAX)] == [0, 1]


def test_the_newest_requests_are_listed_first_and_their_reasons_are_explained() -> None:
    kept = KeptRequests()
    kept.add([record(2, attempts=(attempt(),)), record(3, trace=TRACE), record(1), record(4, kept_as="", trace=TRACE)])
    found = kept.newest(2)
    assert ([each.id for each in found.requests], found.total) == (["id-3", "id-2"], 3)
    assert list(found.meanings) == ["connect_failed", "ok"]
    assert [each.id for each in kept.newest(5, TRACE.trace_id).requests] == ["id-3"]


def test_the_answer_for_an_unknown_id_reports_how_many_requests_were_not_kept() -> None:
    kept = KeptRequests()
    kept.add([record(0)], skipped=1200)
    assert (
        "It has 1 now, the oldest from 2027-01-15 08:00:00 UTC, and had no room for 1,200 others" in kept.why_unknown()
    )


def test_an_error_of_a_backend_is_not_explained_as_a_success() -> None:
    kept = KeptRequests()
    kept.add([record(1, status=400, reason="ok")])
    assert "answer of the application" in kept.newest(1).meanings["ok"]
