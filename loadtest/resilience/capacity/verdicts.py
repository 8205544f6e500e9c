"""Judges the rows by the medians of their rounds, in percentage points."""

from collections.abc import Iterator, Mapping, Sequence
from statistics import median

from loadtest.harness.proxies import OURS, PEERS
from loadtest.resilience.capacity.conditions import Condition, Figure
from loadtest.resilience.capacity.proxies import EARLIER, Proxy
from loadtest.resilience.capacity.run import Run

ROUNDS = 3
MOST_ENDED = 2
TOLERANCE = {
    Figure.FAILED: 0.5,
    Figure.ENDED: 0.0,
    Figure.DELAYED: 3.0,
    Figure.CAPACITY: 3.0,
    Figure.EXPORT: 0.0,
    Figure.CANARY: 1.0,
}
"""The points by which two medians may differ and still be a tie. Medians of builds with equal rules differed by up to
2.7 points of delayed requests, and by 0.4 points of the capacity. A needless ejection costs about 25 points of it.
"""
type Row = Mapping[str, Sequence[Run]]


def lead(condition: Condition, ours: Sequence[Run], theirs: Sequence[Run]) -> float:
    """The points by which `ours` is better. Negative if it is worse."""
    more = median(run.percent for run in ours) - median(run.percent for run in theirs)
    return round(more if condition.figure is Figure.CAPACITY else -more, 6)  # rounding errors must decide nothing


def standing(condition: Condition, row: Row, ours: str, other: str) -> str:
    """`won`, `tie` or `lost` for the column `ours`, or `-` if one of the columns is missing."""
    if ours not in row or other not in row:
        return "-"
    points = lead(condition, row[ours], row[other])
    return "tie" if abs(points) <= TOLERANCE[condition.figure] else "won" if points > 0 else "lost"


def unmet(condition: Condition, row: Row) -> list[str]:
    """The gates that a row does not meet. A missing or disturbed run proves nothing, so it fails the row."""
    due = [name for name in (OURS, *PEERS) if Proxy(name).can_run(condition)]
    found = [f"{name} has fewer than {ROUNDS} rounds" for name in {*due, *row} if len(row.get(name, ())) < ROUNDS]
    found += [f"a run of {name} was disturbed" for name, runs in row.items() if any(run.disturbed for run in runs)]
    if OURS in row:
        found += _losses(condition, row)
    return [f"{condition.name}: {text}" for text in sorted(found)]


def _losses(condition: Condition, row: Row) -> Iterator[str]:
    if condition.figure is Figure.ENDED and (ended := max(run.count for run in row[OURS])) > MOST_ENDED:
        yield f"{ended} backends ended, {MOST_ENDED} are allowed"
    for other in PEERS if condition.figure in (Figure.FAILED, Figure.EXPORT, Figure.CANARY) else (EARLIER,):
        if standing(condition, row, OURS, other) == "lost":
            yield f"{-lead(condition, row[OURS], row[other]):.1f} points behind {other}"
    for peer in PEERS:
        if standing(condition, row, EARLIER, peer) == "won" and standing(condition, row, OURS, peer) != "won":
            yield f"only the earlier build wins against {peer}"
