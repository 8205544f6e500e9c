"""The reader takes the requests of one pool from a log, whatever else the file contains."""

import pytest

from balancer.diagnosis.simulation import access_log
from balancer.diagnosis.simulation.access_log import LogError, read_log
from tests.support.samples.simulated_log import BEGIN, log_line


def test_requests_are_sorted_by_their_arrival() -> None:
    log = read_log([log_line(1.0, 100), log_line(2.0, 1500)], None)
    assert [line.arrived - BEGIN for line in log.lines] == pytest.approx([0.5, 0.9])


def test_logfmt_and_lines_with_a_prefix_give_the_same_request_as_json() -> None:
    usual = log_line(1.0, 2.5, first_byte_ms=None, target="/a status=500")
    logfmt = (
        'time=2026-12-01T00:00:01.000Z route=all pool=web backend=a target="/a status=500" status=200 '
        "first_byte_ms=null total_ms=2.5\r\n"
    )
    first, *others = read_log([usual, f"Dec 01 00:00:01 host balancer[7]: {usual}", logfmt], None).lines
    assert others == [first, first]


def test_other_lines_are_skipped_with_a_note() -> None:
    texts = [log_line(1, 1), "\n", '{"event":"ready"}\n', log_line(2, -1), log_line(3, 1)[:-9]]
    log = read_log(texts, None)
    assert len(log.lines) == 1
    assert log.notes == ["skipped lines that are no requests: 3 (line 3: Object missing required field `time`)"]


def test_only_requests_that_needed_a_backend_count() -> None:
    left_out = [
        {"pool": "-", "backend": "-"},
        {"method": "TCP"},
        {"status": 101},
        {"backend": "-", "status": 429, "reason": "rate_limited"},
        {"status": 413, "reason": "body_too_large"},
    ]
    refused = log_line(1, 1, backend="-", status=503, reason="pool_full")
    log = read_log([refused, *(log_line(1, 1, **fields) for fields in left_out)], None)
    assert [line.reason for line in log.lines] == ["pool_full"]


def test_a_log_with_several_pools_needs_a_choice() -> None:
    texts = [log_line(1, 1), log_line(2, 1, pool="api"), log_line(3, 1, pool="api")]
    assert len(read_log(texts, "api").lines) == 2
    with pytest.raises(LogError, match=r"choose one with --pool: `api` \(2\), `web` \(1\)"):
        read_log(texts, None)
    with pytest.raises(LogError, match="no request to the pool `shop`"):
        read_log(texts, "shop")


def test_a_long_log_is_read_only_in_part(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access_log, "REQUESTS_MAX", 3)
    log = read_log((log_line(second, 1) for second in range(10**9)), None)
    assert (len(log.lines), log.notes) == (3, ["only the first 3 requests were read, up to line 3"])


def test_a_log_of_more_than_a_week_is_refused() -> None:
    with pytest.raises(LogError, match="from 2026-12-01 to 2026-12-11; pass a part of at most 7 days"):
        read_log([log_line(1, 1), log_line(10 * 86400 + 1, 1)], None)
