"""Which exchanges get a record, what it contains, and the limits of a worker."""

from random import Random

import pytest

from balancer.config import model
from balancer.health.retry import RetryRule
from balancer.proxy.exchange import recorder
from balancer.proxy.exchange.recorder import EACH_KIND_MAX
from balancer.proxy.exchange.tracer import Tracer
from balancer.telemetry.request_record import Recorded, RequestRecord
from tests.fuzz.in_memory import Proxy, run, wire_of

GET = b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n"


def exchange(proxy: Proxy, *statuses: int, request: bytes = GET, seconds: float = 0.0) -> bytes:
    """Let the backend answer each attempt with the next status, after `seconds`. Return what the backend got."""
    upstream, client = proxy.idle_upstream(), proxy.connect("trusted")
    wire_of(upstream).written.clear()
    client.data_received(request)
    assert client.exchange is not None
    client.exchange.started -= seconds
    for status in statuses:
        upstream.data_received(b"HTTP/1.1 %d X\r\nContent-Length: 0\r\n\r\n" % status)
    return bytes(wire_of(upstream).written)


def taken(proxy: Proxy) -> Recorded:
    return proxy.server.recorder.take() or Recorded()


def only(proxy: Proxy) -> RequestRecord:
    [record] = taken(proxy).requests
    return record


def test_only_requests_that_failed_or_were_repeated_or_were_slow_are_recorded() -> None:
    async def story(proxy: Proxy) -> None:
        proxy.server.snapshot.pools["p"].policy.retry = RetryRule(model.Retry(attempts=2, when=("503",)))
        exchange(proxy, 404)
        exchange(proxy, 503, 200)
        exchange(proxy, 200, seconds=-100.0)  # fast even on a busy machine
        exchange(proxy, 200, seconds=2.0)
        records = taken(proxy).requests
        assert [(each.kept_as, [attempt.status for attempt in each.attempts]) for each in records] == [
            ("failed", [404]),
            ("repeated", [503, 200]),
            ("slow", [200]),
        ]
        assert [each.decision for each in records[1].attempts] == [
            "repeated: `retry.when` of the pool lists this failure",
            "",
        ]
        assert proxy.server.recorder.take() is None

    run(story)


@pytest.mark.parametrize(
    ("retry", "request_text", "words"),
    [
        (None, GET, "`retry: off`"),
        (model.Retry(when=("502",)), GET, "does not list"),
        (model.Retry(attempts=2, when=("503",)), GET.replace(b"GET", b"POST"), "not idempotent"),
        (model.Retry(when=("503",), attempts=1), GET, "no other backend"),
    ],
)
def test_the_record_has_the_reason_why_no_retry_followed(
    retry: model.Retry | None, request_text: bytes, words: str
) -> None:
    async def story(proxy: Proxy) -> None:
        proxy.server.snapshot.pools["p"].policy.retry = retry and RetryRule(retry)
        exchange(proxy, 503, request=request_text)
        [attempt] = only(proxy).attempts
        assert words in attempt.decision

    run(story)


def test_a_record_has_the_client_behind_a_proxy_and_no_secrets() -> None:
    async def story(proxy: Proxy) -> None:
        fields = b"X-Forwarded-For: 198.51.100.9\r\nX-Request-Id: mine\r\nCookie: secret\r\nAuthorization: secret"
        exchange(proxy, 500, request=b"GET /a;id=secret?key=secret HTTP/1.1\r\nHost: a:81\r\n%b\r\n\r\n" % fields)
        record = only(proxy)
        assert (record.id, record.client, record.host, record.path) == ("mine", "198.51.100.9", "a:81", "/a")
        assert "secret" not in repr(record)

    run(story)


def test_a_client_that_leaves_is_recorded_with_its_attempt() -> None:
    async def story(proxy: Proxy) -> None:
        exchange(proxy)
        proxy.gone(proxy.clients[0])
        record = only(proxy)
        assert (record.status, record.reason, record.attempts[0].reason) == (0, "client_gone", "client_gone")

    run(story)


def test_many_failures_of_one_kind_do_not_push_out_other_failures() -> None:
    async def story(proxy: Proxy) -> None:
        for status in [404] * (EACH_KIND_MAX + 7) + [500]:
            exchange(proxy, status)
        recorded = taken(proxy)
        assert ([each.status for each in recorded.requests], recorded.skipped) == ([404] * EACH_KIND_MAX + [500], 7)
        proxy.server.each_second()
        exchange(proxy, 404)
        assert only(proxy).status == 404

    run(story)


def test_each_backend_gets_the_span_of_its_attempt_as_the_trace_parent(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(proxy: Proxy) -> None:
        proxy.server.snapshot.pools["p"].policy.retry = RetryRule(model.Retry(attempts=2, when=("503",)))
        proxy.server.tracer = Tracer(model.Tracing(collector="", sample=1.0), Random(1))
        sent = exchange(proxy, 503, 200).decode()
        record = only(proxy)
        assert record.trace is not None
        parents = [line for line in sent.splitlines() if line.startswith("traceparent")]
        assert parents == [f"traceparent: 00-{record.trace.trace_id}-{each.span_id}-01" for each in record.attempts]
        assert len(set(parents)) == 2
        exchange(proxy, 500)
        recorded = taken(proxy)
        assert (recorded.untraced, recorded.requests[0].trace) == (1, None)

    monkeypatch.setattr(recorder, "TRACED_MAX", 1)
    run(story)
