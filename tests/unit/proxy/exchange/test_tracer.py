"""Which requests are traced."""

from random import Random

import pytest

from balancer.config import model
from balancer.protocols.http1.request import parse_request_head
from balancer.proxy.exchange.tracer import Tracer
from balancer.telemetry.request_record import Trace

TRACE, SPAN = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"


def traces(count: int, sample: float, flags: str = "", *, follow: bool = False) -> dict[int, Trace]:
    """Return the traces of `count` equal requests, by their position. With `flags`, they have a traceparent."""
    tracer = Tracer(model.Tracing(collector="", sample=sample, follow_clients=follow), Random(1))
    field = f"traceparent: 00-{TRACE}-{SPAN}-{flags}\r\n" if flags else ""
    head = parse_request_head(f"GET / HTTP/1.1\r\nHost: a\r\n{field}\r\n".encode(), model.ListenerLimits())
    journals = [tracer.journal_for(head, 0.0) for _ in range(count)]
    return {place: each.trace for place, each in enumerate(journals) if each is not None and each.trace is not None}


@pytest.mark.parametrize("sample", [0.0, 1e-30, 0.01, 0.3, 0.7, 1.0])
def test_the_configured_share_is_traced(sample: float) -> None:
    found = traces(2000, sample)
    assert len(found) == pytest.approx(2000 * sample, abs=1)
    assert len({each.trace_id for each in found.values()}) == len(found)


def test_sampling_traces_every_position_of_a_repeating_request_pattern() -> None:
    assert {place % 10 for place in traces(2000, 0.1)} == set(range(10))


@pytest.mark.parametrize("flags", ["00", "01"])
def test_clients_cannot_force_tracing_but_their_trace_is_continued(flags: str) -> None:
    assert [(each.trace_id, each.parent_id) for each in traces(300, 0.01, flags).values()] == [(TRACE, SPAN)] * 3


def test_when_following_clients_only_requests_without_a_traceparent_are_sampled() -> None:
    assert [len(traces(100, 0.1, flags, follow=True)) for flags in ("01", "00", "")] == [100, 0, 10]
