"""What a scrape of /metrics costs the supervisor, in milliseconds of CPU time.

The supervisor does nothing else during a turn of its event loop, so the longest turn matters most. The times include
garbage collections. They leave out the reports of the workers. CPU time does not contain the time of other programs.
"""

import time
from collections.abc import Iterator
from statistics import median

import click

from balancer.admin.scrape import compressed
from balancer.daemon.processes.process_setup import settle_memory
from balancer.telemetry import exposition, metrics
from balancer.telemetry.aggregate import Aggregate, Exemplar
from balancer.telemetry.exposition import OPENMETRICS, TEXT, Selection
from balancer.telemetry.metrics import FAMILIES, SHOWN_BOUNDS
from balancer.telemetry.registry import CELL_COUNTS, Sample

RUNS = 5
_VALUES = ("active", "failed")  # labels such as `state`, `result` and `direction` have about two values


def busy_balancer(backends: int, pools: int) -> Aggregate:
    """Return metrics in which each backend has every series, and an exemplar in each bucket."""
    aggregate = Aggregate()
    for number in range(backends):
        backend = f"pool-{number % pools}", f"10.0.{number // 250}.{number % 250}:8080"
        for name, family in FAMILIES.items():
            if family.labels[:2] == ("pool", "backend"):
                further = [(value,) for _ in family.labels[2:] for value in _VALUES] or [()]
                values = [12345.0] * CELL_COUNTS[family.kind]
                aggregate.add(0, [Sample(name, (*backend, *more), values) for more in further])
        for bound in SHOWN_BOUNDS:
            aggregate.keep_exemplar(metrics.BACKEND_DURATION, backend, Exemplar(time.time(), bound, "a" * 32))
    return aggregate


def measure(pieces: Iterator[bytes]) -> tuple[float, float, int]:
    """Return the milliseconds of all turns and of the longest one, and the bytes."""
    turns, size, began = [], 0, time.process_time()
    for piece in pieces:
        size += len(piece)
        turns.append((time.process_time() - began) * 1000)
        began = time.process_time()
    return sum(turns), max(turns), size


@click.command(help=__doc__)
@click.option("--backends", default=2000, type=click.IntRange(1), show_default=True, help="Backends of all pools.")
@click.option("--pools", default=1, type=click.IntRange(1), show_default=True, help="Pools that share them.")
def main(backends: int, pools: int) -> None:
    settle_memory()
    exposition.import_library()
    aggregate = busy_balancer(backends, pools)
    print(f"{'scrape':40}{'total':>8}{'longest turn':>14}{'KiB':>8}")
    for title, selection, content_type, gzip in (
        ("text", Selection(), TEXT, False),
        ("text, durations=all", Selection(all_durations=True), TEXT, False),
        ("OpenMetrics, gzip", Selection(), OPENMETRICS, True),
        ("OpenMetrics, gzip, durations=all", Selection(all_durations=True), OPENMETRICS, True),
        ("text, name[]=balancer_backend_up", Selection(names=frozenset({metrics.BACKEND_UP})), TEXT, False),
    ):
        scrapes = [exposition.pieces(aggregate, selection, content_type) for _ in range(RUNS)]
        totals, longest, sizes = zip(*(measure(compressed(each) if gzip else each) for each in scrapes), strict=True)
        print(f"{title:40}{median(totals):8.0f}{max(longest):14.1f}{sizes[0] / 1024:8.0f}")
