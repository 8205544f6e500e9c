"""The table of outcomes: each reason has exactly one row, and retries follow RFC 9110 section 9.2.2."""

import ast
import inspect
from collections.abc import Callable
from http import HTTPStatus

from balancer import errors
from balancer.errors import OUTCOMES, ConfigError, Outcome, Phase, Problem, ProtocolError, Retryable, Source

NAMED = {name: value for name, value in vars(errors).items() if isinstance(value, Outcome)}

# The status for a client that closed its connection, as in nginx. It is not a registered status code, and appears only
# in logs.
CLIENT_WENT_AWAY = 499

# The error types of RFC 9209 section 2.3 that our rows use.
PROXY_STATUS = {
    "connection_limit_reached",
    "connection_refused",
    "connection_terminated",
    "connection_timeout",
    "destination_unavailable",
    "http_protocol_error",
    "proxy_configuration_error",
    "proxy_internal_error",
    "http_response_header_section_size",
    "http_response_timeout",
    "proxy_loop_detected",
    "tls_protocol_error",
}


def test_each_outcome_has_exactly_one_name_in_the_module() -> None:
    assert sorted(outcome.reason for outcome in NAMED.values()) == sorted(OUTCOMES)
    assert len({id(outcome) for outcome in NAMED.values()}) == len(NAMED)


def test_the_constant_of_each_outcome_is_named_after_its_reason() -> None:
    exceptions = {"ok": "COMPLETED"}
    wrong = {
        name: outcome.reason
        for name, outcome in NAMED.items()
        if exceptions.get(outcome.reason, outcome.reason.upper()) != name
    }
    assert wrong == {}


def test_each_reason_is_defined_once() -> None:
    tree = ast.parse(inspect.getsource(errors))
    reasons = [
        call.args[0].value
        for call in ast.walk(tree)
        if isinstance(call, ast.Call)
        and isinstance(call.func, ast.Name)
        and call.func.id == "_row"
        and isinstance(call.args[0], ast.Constant)
    ]
    assert len(reasons) == len(set(reasons)) == len(OUTCOMES)


def test_reasons_are_lower_case_words_and_the_keys_of_the_table() -> None:
    assert {key: outcome.reason for key, outcome in OUTCOMES.items()} == {key: key for key in OUTCOMES}
    assert all(key.replace("_", "").isalpha() and key == key.lower() for key in OUTCOMES)


def breaches(holds: Callable[[Outcome], bool]) -> list[str]:
    """Return the reasons of the outcomes for which `holds` is false."""
    return [reason for reason, outcome in OUTCOMES.items() if not holds(outcome)]


def test_each_status_is_a_registered_error_or_499_or_0() -> None:
    known = {status.value for status in HTTPStatus if status.value >= 400} | {CLIENT_WENT_AWAY, 0}
    assert breaches(lambda outcome: outcome.status in known) == []


def test_the_class_of_the_status_shows_which_side_caused_the_end() -> None:
    """A client gets 5xx for its own request only if the balancer does not understand that request, or if WebDAV
    prescribes this status.
    """
    allowed = {
        Source.UPSTREAM: {0, 502, 504},
        Source.DOWNSTREAM: {0, *range(400, 500), 501, 505},
        Source.INTERNAL: {0, *range(400, 600)} - {CLIENT_WENT_AWAY},
        Source.NONE: {0},
    }
    assert breaches(lambda outcome: outcome.status in allowed[outcome.source]) == ["destination_elsewhere"]


def test_only_failures_of_the_backend_count_against_it() -> None:
    assert breaches(lambda outcome: not outcome.counts_against_backend or outcome.source is Source.UPSTREAM) == []
    assert not errors.STALE_CONNECTION.counts_against_backend


def test_requests_are_retried_only_after_a_failure_before_the_response() -> None:
    def may_be_retried(outcome: Outcome) -> bool:
        before = outcome.phase is Phase.CONNECT or (
            outcome.phase is Phase.RESPONSE_HEAD and outcome.source is Source.UPSTREAM
        )
        return outcome.source is not Source.DOWNSTREAM and before and outcome.status != 0

    assert breaches(lambda outcome: outcome.retryable is Retryable.NEVER or may_be_retried(outcome)) == []


def test_only_a_failure_to_connect_allows_a_retry_with_any_method() -> None:
    """After such a failure, the backend has received nothing of the request."""
    assert breaches(lambda outcome: (outcome.retryable is Retryable.ALWAYS) is (outcome.phase is Phase.CONNECT)) == []


def test_proxy_error_types_come_from_rfc_9209_and_are_used_only_for_5xx() -> None:
    assert (
        breaches(lambda each: not each.proxy_status or (each.proxy_status in PROXY_STATUS and each.status >= 500)) == []
    )


def test_a_protocol_error_has_its_outcome_and_a_detail_for_the_log() -> None:
    bare, detailed = ProtocolError(errors.BAD_REQUEST), ProtocolError(errors.BAD_REQUEST, "two Host fields")
    assert (str(bare), bare.detail) == ("bad_request", "")
    assert (str(detailed), detailed.outcome) == ("two Host fields", errors.BAD_REQUEST)


def test_a_problem_prints_as_file_line_column_path_message() -> None:
    problem = Problem("a.yaml", 3, 7, "pools.web", "no backends")
    warning = Problem("a.yaml", 4, 1, "routes[1]", "never matches", warning=True)
    assert str(problem) == "a.yaml:3:7: pools.web: no backends"
    assert str(warning) == "a.yaml:4:1: routes[1]: warning: never matches"


def test_a_config_error_prints_every_problem() -> None:
    problems = [Problem("a.yaml", line, 1, "pools", f"problem {line}") for line in (1, 2, 3)]
    error = ConfigError(problems)
    assert error.problems == problems
    assert str(error).splitlines() == [str(problem) for problem in problems]
