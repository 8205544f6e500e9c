"""Finds the connection limits that caused new clients to be refused, or requests to wait, in the last minute."""

from balancer.admin.problems.kinds import CONNECTIONS_FULL, DESCRIPTORS_SHORT, STREAMS_FULL, Problem
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.last_minute import LastMinute
from balancer.telemetry.metrics import IDLE_CLOSED, LIMIT_REJECTIONS

DESCRIPTORS = "descriptors"
CONFIGURED = {
    "max_connections": "`max_connections` of the file",
    "listener_max_connections": "`limits.max_connections` of a listener",
}


class FullConnections:
    """The refused clients and closed idle connections of the last minute. The caller must keep `counts` up to date."""

    def __init__(self, counted: Aggregate, now: float) -> None:
        self._refused = LastMinute(counted, now, LIMIT_REJECTIONS)
        self._closed = LastMinute(counted, now, IDLE_CLOSED)
        self._streams = {
            "http2": LastMinute(counted, now, metrics.STREAMS_FULL),
            "http3": LastMinute(counted, now, metrics.HTTP3_STREAMS_FULL),
        }
        self.counts = (self._refused, self._closed, *self._streams.values())

    def problems(self) -> list[Problem]:
        """Return one problem for each limit that was reached.

        A limit may close idle connections without refusing any client. This counts as a problem only if the cause is a
        lack of file descriptors. If the operator has configured the limit, closing idle connections is intended.
        """
        found = []
        text = self._text(DESCRIPTORS)
        if text:
            found.append(DESCRIPTORS_SHORT.problem(f"file descriptors are short: {text}", reason=DESCRIPTORS))
        for limit, name in CONFIGURED.items():
            if self._refused.of(limit) is not None:
                found.append(CONNECTIONS_FULL.problem(f"{name} is reached: {self._text(limit)}", reason=limit))
        return found

    def stream_problems(self) -> list[Problem]:
        text = "connections were at `{}.max_streams` for {:,.0f} s in the last minute, so further requests wait"
        return [
            STREAMS_FULL.problem(text.format(key, cells[0]), listener=listener)
            for key, counts in self._streams.items()
            for (listener,), cells in counts.each()
            if cells
        ]

    def _text(self, limit: str) -> str:
        refused, closed = self._refused.of(limit), self._closed.of(limit)
        parts = [] if refused is None else [f"{refused[0]:,.0f} new clients were refused"]
        parts += [] if closed is None else [f"{closed[0]:,.0f} idle connections were closed to make room"]
        return " and ".join(parts) + " in the last minute" if parts else ""
