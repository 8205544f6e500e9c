"""The gates that apply rate limits to requests. Hot path of routes with a limit."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

from balancer.config import model
from balancer.config.model.value_names import is_known
from balancer.errors import RATE_LIMITED
from balancer.proxy.gates.rate_limits import WAITING_MAX, Meter
from balancer.routing.rate_limits.shared_counts import SECOND, take
from balancer.routing.values import RequestValues, Text, getter, identity_of_client, unescaped
from balancer.telemetry.cells import add

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.local_replies import LocalReply

_take: Final = take  # compiled code would look up the imported name at each use


class ClientLimit:
    """A rate limit per client."""

    __slots__ = ("_meter", "limit")

    checks_login = False

    def __init__(self, limit: model.RateLimit) -> None:
        self.limit = limit
        self._meter: Meter | None = None

    def check(self, exchange: Exchange) -> LocalReply | Awaitable[LocalReply | None] | None:
        meter = self._meter
        if meter is None:
            meter = self._meter = exchange.server.rate_limits.meter(self.limit)
        client = exchange.client_address()
        return _judge(exchange, meter, meter.tags.of(client))


class TextLimit:
    """A rate limit with one count per value of the template `by`, which is filled in from each request."""

    __slots__ = ("_meter", "_text", "limit")

    checks_login = False

    def __init__(self, limit: model.RateLimit) -> None:
        self.limit = limit
        self._text = Text(limit.by, unescaped, known=is_known, getter_of=key_getter)
        self._meter: Meter | None = None

    def check(self, exchange: Exchange) -> LocalReply | Awaitable[LocalReply | None] | None:
        meter = self._meter
        if meter is None:
            meter = self._meter = exchange.server.rate_limits.meter(self.limit)
        return _judge(exchange, meter, meter.tag_of_text(self._text.fill(exchange.values())))


class ConcurrencyLimit:
    """A limit for the requests in flight with the same value of `by`. The exchange gives its place back."""

    __slots__ = ("_meter", "_text", "limit")

    checks_login = False

    def __init__(self, limit: model.RateLimit) -> None:
        self.limit = limit
        self._text = Text(limit.by, unescaped, known=is_known, getter_of=key_getter)
        self._meter: Meter | None = None

    def check(self, exchange: Exchange) -> LocalReply | Awaitable[LocalReply | None] | None:
        meter = self._meter
        if meter is None:
            meter = self._meter = exchange.server.rate_limits.meter(self.limit)
        tag = meter.tag_of_text(self._text.fill(exchange.values()))
        if tag and not exchange.try_take_place(tag, self.limit.count):
            return _over_limit(exchange, meter, 1)
        add(meter.passed, 0)
        return None


def limit_gate(limit: model.RateLimit) -> ClientLimit | TextLimit | ConcurrencyLimit:
    if limit.concurrent:
        return ConcurrencyLimit(limit)
    return ClientLimit(limit) if limit.by == "{client}" else TextLimit(limit)


def key_getter(name: str) -> Callable[[RequestValues], bytes]:
    if name == "client":
        return identity_of_client
    return getter(name)


def _judge(exchange: Exchange, meter: Meter, tag: bytes) -> LocalReply | Awaitable[LocalReply | None] | None:
    """Count a request of the client `tag`, and return the verdict of the gate. With the tag b"", nothing is counted."""
    delay = _take(meter.cells, meter.plan, tag, exchange.started) if tag else 0
    if meter.shared_use is not None and tag and delay <= meter.patience:
        meter.shared_use.add(tag, meter.interval)
    if not delay:
        add(meter.passed, 0)
        return None
    limits = exchange.server.rate_limits
    if delay <= meter.patience and not meter.limit.observe and limits.waiting < WAITING_MAX:
        meter.delayed[0] += 1
        return limits.wait(delay / SECOND)
    seconds = -((meter.patience - delay) // SECOND)  # rounded up
    return _over_limit(exchange, meter, max(seconds, 1))


def _over_limit(exchange: Exchange, meter: Meter, retry_after: int) -> LocalReply | None:
    downstream = exchange.downstream
    proxied = bool(exchange.head.rare.forwarding) and not downstream.trusted and "{client}" in meter.limit.by
    if exchange.server.rate_limits.exceeded(meter, downstream.listener.name, exchange.client_address(), proxied):
        return exchange.refusal(RATE_LIMITED, b"Retry-After: %d\r\n" % retry_after)
    return None
