"""The spans of a request follow OTLP and the semantic conventions for HTTP."""

import json
from typing import Any

from balancer.telemetry.request_record import Wait
from balancer.telemetry.spans import export_request
from tests.support.monitoring.request_records import BEGAN, TRACE, attempt, record


def spans_of(**fields: Any) -> list[dict[str, Any]]:
    [resource] = json.loads(export_request([record(trace=TRACE, **fields)], "edge", "lb1"))["resourceSpans"]
    assert values(resource["resource"])["service.name"] == "edge"
    return list(resource["scopeSpans"][0]["spans"])


def values(part: dict[str, Any]) -> dict[str, Any]:
    return {each["key"]: next(iter(each["value"].values())) for each in part["attributes"]}


def test_a_request_is_a_server_span_with_a_client_span_for_each_attempt() -> None:
    attempts = attempt(status=503, span_id="1" * 16), attempt(span_id="2" * 16, url="http://[2001:db8::1]:9001/cart")
    server, first, second = spans_of(status=200, reason="ok", attempts=attempts, waits=(Wait("queue", 0.0, 1.0),))
    assert [(each["name"], each["kind"]) for each in (server, first)] == [("GET shop", 2), ("GET", 3)]
    assert (second["startTimeUnixNano"], second["endTimeUnixNano"]) == (f"{BEGAN}001000000", f"{BEGAN}002250000")
    assert values(server["events"][0]) == {"balancer.wait.kind": "queue", "balancer.wait.ms": 1.0}
    assert {name: value for name, value in values(server).items() if not name.startswith("balancer.")} == {
        "http.request.method": "GET",
        "http.response.status_code": "200",
        "server.address": "shop.example",
        "server.port": "443",
        "url.scheme": "https",
        "url.path": "/cart",
        "client.address": "192.0.2.7",
        "network.protocol.version": "1.1",
    }
    assert {name: value for name, value in values(second).items() if not name.startswith("balancer.")} == {
        "http.request.method": "GET",
        "http.request.resend_count": "1",
        "http.response.status_code": "200",
        "server.address": "2001:db8::1",
        "server.port": "9001",
        "url.full": "http://[2001:db8::1]:9001/cart",
    }


def test_client_errors_do_not_mark_the_server_span_as_an_error() -> None:
    errors = {  # of the server span, and of the client span
        (404, "ok"): (None, "404"),
        (500, "ok"): ("500", "500"),
        (200, "upstream_truncated"): ("upstream_truncated", "upstream_truncated"),
        (0, "client_gone"): (None, None),
        (0, "overtaken"): (None, None),
        (101, "tunnel_idle"): (None, None),
    }
    for (status, reason), expected in errors.items():
        spans = spans_of(status=status, reason=reason, attempts=(attempt(status=status, reason=reason),))
        assert tuple(values(each).get("error.type") for each in spans) == expected
        assert [each["status"].get("code") for each in spans] == [error and 2 for error in expected]


def test_clients_cannot_invent_names_of_spans() -> None:
    [span] = spans_of(method="PROPFIND", route="")
    assert (span["name"], values(span)["http.request.method"]) == ("HTTP", "_OTHER")
