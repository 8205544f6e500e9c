"""The results of h2load, as the load test reads them."""

from pathlib import Path

from loadtest.harness.http2_load import h2load_result

PRINTED = """\
finished in 2.00s, 5000.50 req/s, 1.07MB/s
requests: 10001 total, 10641 started, 10001 done, 10001 succeeded, 0 failed, 0 errored, 0 timeout
status codes: 10002 2xx, 0 3xx, 0 4xx, 0 5xx
traffic: 2.14MB (2243902) total, 1.30MB (1361222) headers (space savings 26.32%), 625.06KB (640064) data
"""


def test_a_response_that_is_incomplete_at_the_end_of_the_run_is_not_an_error(tmp_path: Path) -> None:
    log = tmp_path / "log"
    log.write_text("".join(f"1700000000\t200\t{number}\n" for number in range(1000, 0, -1)), encoding="ascii")
    result = h2load_result(PRINTED, log)
    assert result is not None
    assert {name: count for name, count in result.items() if count} == {
        "requests": 10001,
        "microseconds": 2_000_000,
        "bytes": 640064,
        "p50_us": 501,
        "p99_us": 991,
    }


def test_refused_requests_are_errors(tmp_path: Path) -> None:
    log = tmp_path / "log"
    log.touch()
    result = h2load_result(PRINTED.replace("0 5xx", "3 5xx"), log)
    assert result is not None
    assert result["status"] == 3


def test_a_client_without_connection_has_no_result(tmp_path: Path) -> None:
    assert h2load_result("client could not connect to host\n", tmp_path / "log") is None
