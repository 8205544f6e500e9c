"""The lines that `balancer why` prints for a record."""

import msgspec

from balancer.cli.why import _listed, life
from balancer.telemetry.request_record import RequestRecord


def test_a_tcp_connection_is_shown_without_an_http_status() -> None:
    ending = {"pool": "db", "status": 101, "reason": "reset_by_backend", "duration_ms": 2.0}
    attempt = ending | {"backend": "a", "address": "a", "at_ms": 0.0, "connect_ms": 1.0, "first_byte_ms": None}
    fields = dict.fromkeys(("id", "client", "method", "scheme", "host", "path", "route"), "")
    fields["protocol"] = "TCP"
    record = msgspec.convert(
        fields
        | ending
        | {"time": "2026-01-02T03:04:05Z", "listener": "sql", "kept_as": "failed", "attempts": [attempt]},
        RequestRecord,
    )
    text = "\n".join((*_listed([record]), *life(record, {})))
    assert "101" not in text
    assert "TCP sql" in text
    assert "connected, reset_by_backend" in text


def test_a_refused_token_is_shown_with_its_claim() -> None:
    fields = dict.fromkeys(("id", "client", "protocol", "method", "host", "path", "listener", "route", "pool"), "")
    fields |= {"time": "2026-01-02T03:04:05Z", "scheme": "https", "kept_as": "failed", "reason": "token_invalid"}
    cause = 'the claim `aud` is "account", expected "shop"'
    record = msgspec.convert(fields | {"status": 401, "duration_ms": 1, "attempts": [], "login": cause}, RequestRecord)
    assert [*life(record, {})][-1].strip() == f"because {cause}"
