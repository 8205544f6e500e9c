"""Chooses the requests that are traced, and begins their journals.

Invariant: an untraced request only updates a counter. Its head is not searched, and no random number is drawn for it.
This does not hold if the configuration lets clients decide about tracing.
"""

from collections.abc import Iterator
from random import Random
from typing import Final

from balancer.config import model
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.trace_context import parent_of
from balancer.proxy.upstream.journal import Journal, new_id
from balancer.telemetry.request_record import Trace

_RUN_MAX: Final = 1e18  # no worker ever serves this many requests


class Tracer:
    """Chooses the traced requests of one worker. `_skip` is the number of requests before the next traced one."""

    __slots__ = ("_follows", "_gaps", "_rng", "_skip", "settings")

    def __init__(self, settings: model.Tracing, rng: Random) -> None:
        """Do not use `rng` for anything else, because backends see its numbers."""
        self.settings = settings
        self._rng = rng
        self._follows = settings.follow_clients
        self._gaps = _gaps(settings.sample, rng)
        self._skip = next(self._gaps)

    def journal_for(self, head: RequestHead, now: float) -> Journal | None:
        """Return the journal of a request that begins now, or None if the request is not traced."""
        parent = parent_of(head.raw) if self._follows else None
        if parent is None:
            if self._skip > 0:
                self._skip -= 1
                return None
            self._skip = next(self._gaps)
            parent = None if self._follows else parent_of(head.raw)
        elif not parent.sampled:
            return None
        rng = self._rng
        if parent is None:
            return Journal(now, Trace(new_id(rng, 128), new_id(rng, 64)), rng)
        return Journal(now, Trace(parent.trace_id, new_id(rng, 64), parent.span_id, parent.state, parent.random), rng)


def _gaps(share: float, rng: Random) -> Iterator[int]:
    """Yield the number of requests to skip before each traced request. The requests are divided into groups of 1 /
    `share` consecutive requests, and one request per group is traced.

    The position of the traced request in its group is random. Otherwise, if a client repeats a cycle of requests, the
    same request would be traced each time.
    """
    owed = 0.0  # the fraction of a request that is carried over from earlier runs
    after = 0  # the number of requests that follow the traced request in the previous group
    while True:
        owed += 1.0 / max(share, 1.0 / _RUN_MAX)
        length = int(owed)
        owed -= length
        before = int(rng.random() * length)
        yield after + before
        after = length - before - 1
