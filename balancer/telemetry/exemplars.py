"""Links the buckets of the histograms to traces.

The supervisor takes the exemplars from the records that workers send for the export of traces. So exemplars cost the
workers nothing, and each of them names a trace that is exported.
"""

from collections.abc import Iterable, Iterator

from balancer.errors import OVERTAKEN
from balancer.telemetry.aggregate import Aggregate, Exemplar
from balancer.telemetry.metrics import BACKEND_DURATION, QUEUE_WAIT, REQUEST_DURATION
from balancer.telemetry.request_record import QUEUE, RequestRecord


def add_exemplars(aggregate: Aggregate, records: Iterable[RequestRecord]) -> None:
    for record in records:
        if record.trace is None:
            continue
        began = record.time.timestamp()
        for family, labels, at_ms, duration_ms in _durations(record):
            ended = round(began + (at_ms + duration_ms) / 1000, 3)
            aggregate.keep_exemplar(
                family, labels, Exemplar(ended, round(duration_ms / 1000, 6), record.trace.trace_id)
            )


def _durations(record: RequestRecord) -> Iterator[tuple[str, tuple[str, ...], float, float]]:
    """Yield the family, the labels, the start and the duration of each value that a request added to a histogram."""
    head_ms = record.head_ms
    yield REQUEST_DURATION, (record.route,), 0.0, record.duration_ms if head_ms is None else head_ms
    for attempt in record.attempts:
        duration_ms = attempt.duration_ms
        if head_ms is not None and attempt.status == record.status:
            duration_ms = head_ms - attempt.at_ms
        if attempt.reason != OVERTAKEN.reason:
            yield BACKEND_DURATION, (attempt.pool, attempt.backend), attempt.at_ms, duration_ms
    if not record.left_pool:  # a wait does not name its pool
        for wait in record.waits:
            if wait.kind == QUEUE:
                yield QUEUE_WAIT, (record.pool,), wait.at_ms, wait.duration_ms
