"""A worker is overloaded only while it lacks CPU time for more than a moment."""

from balancer.admin.problems.worker_load import Reading, WorkerLoad


def overloaded(*readings: tuple[int, float, float]) -> list[bool]:
    """Return the result after each reading: a process, its CPU time and its delay. They are 15 s apart."""
    load, results = WorkerLoad(), []
    for number, reading in enumerate(readings):
        load.look([Reading(0, *reading)], 15.0 * number)
        results.append(bool(load.problems))
    return results


def test_a_worker_is_reported_as_overloaded_only_while_it_uses_a_whole_core() -> None:
    assert overloaded((7, 99, 0), (7, 113, 0), (7, 120, 0), (8, 500, 0)) == [False, True, False, False]


def test_a_worker_is_overloaded_only_after_several_delays_in_a_row() -> None:
    assert overloaded(*((7, 0, lag) for lag in (2, 0, 1, 1, 1))) == [False, False, False, False, True]
