"""Turns the records of requests into spans of OpenTelemetry, in the JSON form of OTLP.

A request is a server span, and each of its attempts is a client span below it. Attributes follow the semantic
conventions for HTTP. Attributes that begin with `balancer.` are our own. In this form of OTLP, ids are hexadecimal,
enumerations are numbers, and 64-bit numbers are strings.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec

from balancer import __version__
from balancer.errors import COMPLETED, OUTCOMES, OVERTAKEN, Phase, Source
from balancer.telemetry.request_record import AttemptRecord, RequestRecord, Trace

SERVER, CLIENT = 2, 3  # SpanKind
ERROR = 2  # StatusCode
# The conventions allow only these methods, so that clients cannot create arbitrary span names.
_METHODS = frozenset(("CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "TRACE"))
_VERSIONS = {"HTTP/1.0": "1.0", "HTTP/1.1": "1.1", "HTTP/2.0": "2", "HTTP/3.0": "3"}

type _Values = dict[str, str | int | float | None]


def export_request(records: Iterable[RequestRecord], service: str, machine: str) -> bytes:
    """Return the body of a request to a collector: an ExportTraceServiceRequest with the spans of traced `records`."""
    resource = _attributes({"service.name": service, "service.version": __version__, "host.name": machine})
    spans = [span for record in records if record.trace is not None for span in _spans(record, record.trace)]
    scope = {"scope": {"name": "balancer", "version": __version__}, "spans": spans}
    return msgspec.json.encode({"resourceSpans": [{"resource": {"attributes": resource}, "scopeSpans": [scope]}]})


def _spans(record: RequestRecord, trace: Trace) -> Iterator[dict[str, Any]]:
    began = round(record.time.timestamp() * 1_000_000) * 1000
    name = record.method if record.method in _METHODS else "HTTP"
    of_trace = {"traceId": trace.trace_id, "traceState": trace.state}
    yield {
        **of_trace,
        "spanId": trace.span_id,
        "parentSpanId": trace.parent_id,
        "name": f"{name} {record.route}".rstrip(),
        "kind": SERVER,
        "startTimeUnixNano": _time(began, 0.0),
        "endTimeUnixNano": _time(began, record.duration_ms),
        "events": [
            {
                "timeUnixNano": _time(began, wait.at_ms),
                "name": "balancer.wait",
                "attributes": _attributes({"balancer.wait.kind": wait.kind, "balancer.wait.ms": wait.duration_ms}),
            }
            for wait in record.waits
        ],
        **_with_result(_of_request(record), record.status, record.reason, errors_from=500),
    }
    for earlier, attempt in enumerate(record.attempts):
        values = _method(record.method) | _of_attempt(attempt) | {"http.request.resend_count": earlier or None}
        yield {
            **of_trace,
            "spanId": attempt.span_id,
            "parentSpanId": trace.span_id,
            "name": name,
            "kind": CLIENT,
            "startTimeUnixNano": _time(began, attempt.at_ms),
            "endTimeUnixNano": _time(began, attempt.at_ms + attempt.duration_ms),
            **_with_result(values, attempt.status, attempt.reason, errors_from=400, detail=attempt.detail),
        }


def _of_request(record: RequestRecord) -> _Values:
    return {
        **_method(record.method),
        **_server(record.host, 443 if record.scheme == "https" else 80),
        "url.scheme": record.scheme,
        "url.path": record.path,
        "client.address": record.client,
        "network.protocol.version": _VERSIONS.get(record.protocol),
        "balancer.request_id": record.id,
        "balancer.listener": record.listener,
        "balancer.route": record.route,
        "balancer.pool": record.pool,
        "balancer.head_ms": record.head_ms,
    }


def _of_attempt(attempt: AttemptRecord) -> _Values:
    is_unix = attempt.address.startswith("unix:")
    return {
        **({"server.address": attempt.address.removeprefix("unix:")} if is_unix else _server(attempt.address, None)),
        "url.full": attempt.url,
        "balancer.pool": attempt.pool,
        "balancer.backend": attempt.backend,
        "balancer.connect_ms": attempt.connect_ms,
        "balancer.first_byte_ms": attempt.first_byte_ms,
        "balancer.decision": attempt.decision,
    }


def _method(method: str) -> _Values:
    if method in _METHODS:
        return {"http.request.method": method}
    return {"http.request.method": "_OTHER", "http.request.method_original": method}


def _server(authority: str, usual_port: int | None) -> _Values:
    host, colon, port = authority.rpartition(":")
    if colon and port.isdecimal() and len(port) <= 5:
        return {"server.address": host.strip("[]"), "server.port": int(port)}
    return {"server.address": authority.strip("[]"), "server.port": usual_port} if authority else {}


def _with_result(values: _Values, status: int, reason: str, *, errors_from: int, detail: str = "") -> dict[str, Any]:
    """Return the attributes and the status of a span. `errors_from` is the lowest HTTP status that is an error."""
    error = ""
    if status >= errors_from or (status < 400 and _is_fault(reason)):
        error = str(status) if reason == COMPLETED.reason else reason
    result = {"http.response.status_code": status or None, "balancer.reason": reason, "error.type": error}
    return {"attributes": _attributes(values | result), "status": {"code": ERROR, "message": detail} if error else {}}


def _is_fault(reason: str) -> bool:
    """Whether a backend or the balancer broke off the exchange.

    The timeout of an idle tunnel is no fault, and neither is the end of an attempt that a hedged request overtook.
    """
    outcome = OUTCOMES.get(reason, COMPLETED)
    return outcome.source is Source.UPSTREAM or (
        outcome.source is Source.INTERNAL and outcome.phase is not Phase.TUNNEL and outcome is not OVERTAKEN
    )


def _time(began: int, later_ms: float) -> str:
    return str(began + round(later_ms * 1_000_000))


def _attributes(values: Mapping[str, str | int | float | None]) -> list[dict[str, Any]]:
    """Convert `values` into attributes, each with its type. Unknown values are left out."""
    return [
        {"key": name, "value": _typed(value)} for name, value in values.items() if value is not None and value != ""
    ]


def _typed(value: str | float) -> dict[str, str | float]:
    if isinstance(value, str):
        return {"stringValue": value}
    return {"intValue": str(value)} if isinstance(value, int) else {"doubleValue": value}
