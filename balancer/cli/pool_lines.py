"""One line of text per pool, for balancers with many pools.

A table from the library `rich` takes a millisecond per row. One of these lines takes only microseconds.
"""

from collections.abc import Iterator, Sequence

import click

from balancer.admin.status import UNCHECKED, UP, Lately, PoolStatus
from balancer.cli.terminal import printable

_HEADINGS = ("pool", "backends", "in flight", "req/s", "errors", "4xx", "failed attempts")


def pool_lines(pools: Sequence[PoolStatus]) -> Iterator[str]:
    """Yield a line with headings, and then one line for each pool."""
    rows = [_HEADINGS, *map(_cells, pools)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for (name, state, *numbers), colour in zip(rows, (None, *map(_colour, pools)), strict=True):
        aligned = (number.rjust(width) for number, width in zip(numbers, widths[2:], strict=True))
        yield "  ".join((name.ljust(widths[0]), click.style(state.ljust(widths[1]), fg=colour), *aligned))


def _cells(pool: PoolStatus) -> tuple[str, ...]:
    backends = pool.backends
    attempts = Lately(
        requests=sum(backend.last_minute.requests for backend in backends),
        per_second=sum(backend.last_minute.per_second for backend in backends),
        errors=sum(backend.last_minute.errors for backend in backends),
        client_errors=sum(backend.rejected for backend in backends),
    )
    clients = pool.last_minute or attempts  # an old daemon counts only attempts
    unchecked = sum(backend.word == UNCHECKED for backend in backends)
    up = f"{sum(backend.word == UP for backend in backends)}/{len(backends)} up"
    return (
        printable(pool.name),
        f"{up}, {unchecked} unchecked" if unchecked else up,
        f"{sum(backend.in_flight for backend in backends):,}",
        rate(clients.per_second),
        failures(clients.errors, clients.requests),
        f"{clients.client_errors:,}",
        failures(attempts.errors, attempts.requests),
    )


def _colour(pool: PoolStatus) -> str | None:
    words = {backend.word for backend in pool.backends}
    if words <= {UP, UNCHECKED}:
        return None if UNCHECKED in words else "green"
    return "yellow" if words & {UP, UNCHECKED} else "red"


def failures(errors: int, requests: int) -> str:
    """Streams count as requests when they begin, so a minute can have more errors than requests."""
    return f"{errors:,} ({share(errors / requests)})" if 0 < errors <= requests else f"{errors:,}"


def rate(per_second: float) -> str:
    return f"{per_second:,.0f}" if per_second >= 10 or not per_second else f"{per_second:.1f}"


def share(part: float) -> str:
    return f"{part:.1%}" if part >= 0.001 else "<0.1%"


def milliseconds(value: float | None) -> str:
    if value is None:
        return "-"
    if value >= 1000:
        return f"{value / 1000:.1f} s"
    return f"{value:.1f} ms" if value < 100 else f"{value:.0f} ms"
