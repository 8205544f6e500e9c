"""The figures of one run. Requests of the warm-up never count.

A request that gets no 200 in time counts with the time after which its client leaves. So an error never improves a
percentile.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from balancer.diagnosis.simulation.load import Load
from loadtest.balancing.uneven.program import PATIENCE, Arrival, Ending
from loadtest.harness.open_loop import quantile

NOTICE_SECONDS = 1.0  # from the start of a fault until its errors count in `failed_in_fault`


@dataclass(frozen=True, slots=True)
class Figures:
    """Times are in milliseconds, and shares in percent.

    - `deadline`: the time of a request that has failed.
    - `failed_in_fault`: the requests that failed while a backend returned errors, without the first second.
    - `attempts`: how often a request reached a backend, on average.
    - `shares`: the first attempts that each backend got.
    - `work_p99`, `work_p999`: the percentiles of the work alone, at the fastest backend and without any wait.
    - `late_p99`, `late_p999`: how late the client sent its requests.
    - `busy`: how busy the proxy was in its worst second (see `saturation`), or None if that was not measured.
    """

    requests: int
    deadline: float
    in_time: float
    failed_in_fault: float
    p50: float
    p90: float
    p99: float
    p999: float
    attempts: float
    shares: dict[str, float]
    work_p99: float
    work_p999: float
    late_p99: float
    late_p999: float
    busy: float | None = None


def figures_of(load: Load, arrivals: Sequence[Arrival], endings: Sequence[Ending]) -> Figures:
    """Calculate the figures. `endings` belong to `arrivals`, in the same order."""
    counted = [(arrival, ending) for arrival, ending in zip(arrivals, endings, strict=True) if arrival.at >= 0]
    count, deadline = len(counted), load.deadline or PATIENCE
    took = sorted(ending.took if ending.status == 200 else deadline for _, ending in counted)
    late = sorted(ending.late for _, ending in counted)
    fastest = min((backend.phases[0].time for backend in load.backends), key=lambda time: time.median)
    work = sorted(fastest.at(arrival.score) * arrival.route.cost for arrival, _ in counted)
    firsts = Counter(ending.backend for _, ending in counted)
    faults = _faults(load)
    in_fault = [ending.status != 200 for (at, _, _), ending in counted for start, end in faults if start <= at < end]
    return Figures(
        requests=count,
        deadline=_milliseconds([deadline], 1.0),
        in_time=_percent(sum(ending.status == 200 for _, ending in counted), count),
        failed_in_fault=_percent(sum(in_fault), len(in_fault)),
        p50=_milliseconds(took, 0.5),
        p90=_milliseconds(took, 0.9),
        p99=_milliseconds(took, 0.99),
        p999=_milliseconds(took, 0.999),
        attempts=round(sum(ending.attempts for _, ending in counted) / count, 4),
        shares={backend.name: _percent(firsts[index], count) for index, backend in enumerate(load.backends)},
        work_p99=_milliseconds(work, 0.99),
        work_p999=_milliseconds(work, 0.999),
        late_p99=_milliseconds(late, 0.99),
        late_p999=_milliseconds(late, 0.999),
    )


def _faults(load: Load) -> list[tuple[float, float]]:
    """The start and the end of each time in which errors count in `failed_in_fault`."""
    faults = []
    for backend in load.backends:
        ends = [*(phase.start for phase in backend.phases[1:]), load.duration]
        phases = zip(backend.phases, ends, strict=True)
        faults += [(phase.start + NOTICE_SECONDS, end) for phase, end in phases if phase.fails]
    return faults


def _milliseconds(seconds: Sequence[float], share: float) -> float:
    return round(quantile(seconds, share) * 1000, 2)


def _percent(part: int, whole: int) -> float:
    return round(100 * part / whole, 4) if whole else 0.0
