"""Who is charged with each kind of ending: the client's request, the attempt, and the health of the backend."""

import pytest

from balancer import errors
from balancer.telemetry.failures import attempt_failure, request_failed, shows_trouble


@pytest.mark.parametrize(
    ("reason", "status", "expected"),
    [
        ("ok", 404, (False, False, False)),
        ("ok", 500, (True, True, True)),
        ("ok", 501, (True, True, False)),
        ("upstream_truncated", 200, (True, True, True)),
        ("reset_by_backend", 101, (True, True, True)),
        ("tls_name_refused", 0, (True, True, False)),
        ("tls_refused", 0, (True, True, False)),
        ("tls_truncated", 200, (True, True, False)),
        ("tls_renegotiation", 0, (True, True, False)),
        ("role_lost_in_tunnel", 101, (True, True, False)),
        ("encoding_failed", 200, (True, False, False)),
        ("shutdown", 200, (True, False, False)),
        ("client_gone", 0, (False, False, False)),
        ("client_gone_in_response", 500, (True, True, True)),
        ("tunnel_idle", 101, (False, False, False)),
        ("overtaken", 0, (False, False, False)),
    ],
)
def test_each_ending_counts_for_the_right_side(reason: str, status: int, expected: tuple[bool, ...]) -> None:
    outcome = errors.OUTCOMES[reason]
    failed = bool(attempt_failure(outcome, status, excused=False))
    assert (request_failed(outcome, status), failed, shows_trouble(outcome, status, excused=False)) == expected
