"""Finds the client that floods a listener of this worker, and logs it.

A flood means that one address sends most of the traffic, at a high rate, while the listener has other clients too. So a
benchmark that is the only client is not a flood. Traffic through a proxy counts for the clients behind the proxy, never
for the proxy itself.

Invariant: this module adds no cost per request. Connections count their requests anyway, and the worker reads these
numbers once a second.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Collection
from itertools import islice
from typing import TYPE_CHECKING

from balancer.protocols.http1.client_view import UNKNOWN
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

if TYPE_CHECKING:
    from balancer.proxy.downstream.client_connection import ClientConnection

log = get_logger()

RATE_MIN = 100  # requests per second; browsers reach this only briefly, and a lower rate hardly loads a backend
SHARE_MIN = 0.8  # the client then sends four times as much as all other clients together
PERIOD = 3.0  # seconds; a flood must last two periods in a row, so one page with hundreds of images is no flood
# A client counts as present for this many seconds after it was last seen, because a flood may lock it out.
COMPANY = 60.0
LOG_EVERY = 20.0  # seconds; the status shows a flood only while its events are recent
# Each second, the worker reads the request counts of at most this many open connections, and of as many closed ones.
# That takes a few milliseconds. Further open connections are read in the next seconds. Further closed connections are
# skipped, so the logged rate is then too low.
CONNECTIONS_MAX = 2000


class _Listener:
    """The recent clients of one listener. All unknown clients count as the client ""."""

    def __init__(self) -> None:
        self._requests = Counter[str]()  # the requests in this period, by client
        self._busiest = ""  # the client that had too many requests in the last period
        self._latest: dict[str, float] = {}  # the two latest clients, and when they were seen
        self._logged = "", 0.0  # the client in the last event, and the time of this event

    def count(self, client: str, requests: int) -> None:
        self._requests["" if client == UNKNOWN else client] += requests

    def recent_clients(self, now: float) -> set[str]:
        """Return up to two clients. That is enough to know whether the listener has more than one."""
        return {client for client, seen in self._latest.items() if now - seen < COMPANY}

    def end_period(self, name: str, seconds: float, now: float) -> None:
        """Log a flood of the listener `name`, if there is one."""
        requests, self._requests = self._requests, Counter()
        before, self._busiest = self._busiest, ""
        if not requests:
            return
        for client in islice(requests, 2):
            self._latest.pop(client, None)
            self._latest[client] = now
        self._latest = dict(list(self._latest.items())[-2:])
        [(client, count)] = requests.most_common(1)
        rate, share = count / seconds, count / requests.total()
        if not client or rate < RATE_MIN or share < SHARE_MIN:
            return
        self._busiest = client
        if client != before or self.recent_clients(now) == {client}:
            return
        logged, logged_at = self._logged
        if client != logged or now - logged_at >= LOG_EVERY:
            self._logged = client, now
            log.warning(
                events.CLIENT_FLOODS, listener=name, client=client, per_second=round(rate), share=round(share, 2)
            )


class BusiestClients:
    """`closed` lists the recently closed connections, each with its listener, client and uncounted requests."""

    def __init__(self, now: float) -> None:
        self.closed: deque[tuple[str, str, int]] = deque(maxlen=CONNECTIONS_MAX)
        self._listeners: defaultdict[str, _Listener] = defaultdict(_Listener)
        self._began = now
        self._turn = 0

    def each_second(self, connections: Collection[ClientConnection], now: float) -> None:
        """Count the requests since the last call. At the end of a period, log the floods.

        On a connection from a trusted proxy, all new requests count for the client that sent the latest request.
        """
        self._turn += 1
        step = len(connections) // CONNECTIONS_MAX + 1
        for each in islice(connections, self._turn % step, None, step):
            if requests := each.take_requests():
                self._listeners[each.listener.name].count(each.forwarder.client, requests)
        while self.closed:
            listener, client, requests = self.closed.pop()
            self._listeners[listener].count(client, requests or 1)  # connections without requests can flood too
        if now - self._began >= PERIOD:
            for name, clients in list(self._listeners.items()):
                clients.end_period(name, now - self._began, now)
                if not clients.recent_clients(now):  # a reload may have removed the listener
                    del self._listeners[name]
            self._began = now
