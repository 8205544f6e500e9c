"""One line of text per pool, for balancers with many pools.

A table from the library `rich` takes a millisecond per row. One of these lines takes only microseconds.
"""

from collections.abc import Iterator, Sequence

from balancer.admin.pool_summary import PoolSummary
from balancer.admin.status import Lately
from balancer.cli.terminal import printable, styled

_HEADINGS = ("pool", "backends", "in flight", "req/s", "errors", "4xx", "failed attempts")


def pool_lines(pools: Sequence[PoolSummary]) -> Iterator[str]:
    """Yield a line with headings, and then one line for each pool."""
    rows = [_HEADINGS, *map(_cells, pools)]
    name, state, *numbers = (max(map(len, column)) for column in zip(*rows, strict=True))
    colours = (None, *map(_colour, pools))
    formats = {
        colour: "  ".join((f"%-{name}s", styled(f"%-{state}s", fg=colour), *(f"%{width}s" for width in numbers)))
        for colour in set(colours)
    }
    for row, colour in zip(rows, colours, strict=True):
        yield formats[colour] % row


def _cells(pool: PoolSummary) -> tuple[str, ...]:
    up = f"{pool.up}/{pool.backends} up"
    return (
        printable(pool.name),
        f"{up}, {pool.unchecked} unchecked" if pool.unchecked else up,
        f"{pool.in_flight:,}",
        rate(pool.per_second),
        failures(pool.errors, pool.requests),
        f"{pool.client_errors:,}",
        failures(pool.failed_attempts, pool.attempts),
    )


def _colour(pool: PoolSummary) -> str | None:
    in_use = pool.up + pool.unchecked
    if in_use == pool.backends:
        return None if pool.unchecked else "green"
    return "yellow" if in_use else "red"


def clients_text(lately: Lately) -> str:
    requests = "1 request" if lately.requests == 1 else f"{lately.requests:,} requests"
    failed = styled(failures(lately.errors, lately.requests), fg="red") if lately.errors else "0"
    unanswered = f", {lately.unanswered:,} ended without a response" if lately.unanswered else ""
    return f"{requests}, {failed} failed, {lately.client_errors:,} got 4xx{unanswered}"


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
