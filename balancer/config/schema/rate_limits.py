"""The schema of rate limits."""

import re
from collections.abc import Mapping, Sequence
from typing import Annotated, ClassVar

from balancer.config import model
from balancer.config.schema import scalars
from balancer.config.schema.base import Base, key
from balancer.config.schema.fields import Text, choice, duration_or_off, integer, of
from balancer.config.schema.scalars import shown

Rate = tuple[int, float]
"""A number of requests or connections, and the time for them in seconds."""

# In the shortest period (1 ms), this is one request per nanosecond; the counters cannot measure less.
COUNT_MAX = 1_000_000
_RATE = re.compile(r"([0-9]+) ?/ ?([0-9.]*) ?([a-z]+)", re.ASCII | re.IGNORECASE)
_NGINX = re.compile(r"([0-9]+)r/([sm])", re.ASCII)
_UNITS = {"second": "s", "sec": "s", "minute": "m", "min": "m", "hour": "h", "hr": "h", "day": "d"}


def rate(text: str) -> Rate:
    """Parse a rate such as `10/s`, `600/m` or `100/10s`."""
    found = _RATE.fullmatch(text)
    if found is None:
        like_nginx = _NGINX.fullmatch(text)
        if like_nginx:
            right = f"{like_nginx[1]}/{like_nginx[2]}"
        elif text.isdecimal():
            right = f"{text}/s"
        else:
            right = "10/s"
        raise ValueError(
            f"{shown(text)} is not a rate; write a whole number and a time, such as {right}, 600/m or 100/10s"
        )
    count, number, unit = found.groups()
    unit = _UNITS.get(unit.lower().removesuffix("s"), unit)
    seconds = scalars.duration(f"{number or 1}h") * 24 if unit == "d" else scalars.duration(f"{number or 1}{unit}")
    if not 1 <= int(count) <= COUNT_MAX:
        raise ValueError(f"{shown(text)} is out of range; the number is 1 to {COUNT_MAX:,}")
    if not 0.001 <= seconds <= 86400:
        raise ValueError(f"{shown(text)} is out of range; the time is 1ms to 24h")
    return int(count), seconds


class RateLimit(Base):
    """A limit for requests or new connections per time, or for concurrent requests. A single value is `requests`."""

    short: ClassVar[str] = "requests"

    requests: Annotated[Rate, of("rate, such as 10/s", rate)] | None = key(
        None,
        description="Requests per time, such as 10/s, 600/m or 100/10s. Unset: none.",
    )
    connections: Annotated[Rate, of("rate, such as 10/s", rate)] | None = key(
        None,
        description="New connections per time. Only listeners can use such a limit. Unset: none.",
    )
    concurrent: Annotated[int, integer(1, COUNT_MAX)] | None = key(
        None,
        description="Requests that may be in flight at the same time, also WebSockets. Unset: none.",
    )
    burst: Annotated[int, integer(1, 1_000_000)] | None = key(
        None,
        description="Requests or connections that may come at once. Unset: the number of the rate, so that 600/m also "
        "allows 600 requests at once.",
    )
    by: Text = key(
        "{client}",
        description="Text with values of the request. Requests with the same text share a limit, and requests for "
        "which the text is empty are not limited. {client}: each client has its own limit. An IPv6 /64 is one client, "
        "because each customer gets such a network.",
    )
    wait: Annotated[float | None, duration_or_off("1ms", "1m")] = key(
        "off",
        description="Time for which a request over the limit may wait until the limit allows it. A request that would "
        "have to wait longer gets 429 at once. off: waiting requests keep connections busy.",
    )
    mode: Annotated[str, choice("enforce", "observe")] = key(
        "enforce",
        description="observe: requests over the limit are counted and logged, but served. enforce: they are refused.",
    )
    share: Annotated[str, choice("machine", "cluster")] = key(
        "machine",
        description="cluster: all balancers count together. machine: the workers of each balancer count together, "
        "which is exact.",
    )


def plain_limits(names: Sequence[str], limits: Mapping[str, RateLimit]) -> tuple[model.RateLimit, ...]:
    """Return the limits with these names. Unknown names are left out, because another check reports them."""
    return tuple(_plain_limit(name, limits[name]) for name in dict.fromkeys(names) if name in limits)


def _plain_limit(name: str, limit: RateLimit) -> model.RateLimit:
    count, period = limit.requests or limit.connections or (limit.concurrent or 1, 0.0)
    return model.RateLimit(
        name=name,
        count=count,
        period=period,
        burst=limit.burst or count,
        of_connections=limit.connections is not None,
        concurrent=limit.concurrent is not None,
        by=limit.by,
        wait=limit.wait or 0.0,
        observe=limit.mode == "observe",
        shared=limit.share == "cluster",
    )
