"""`pytest --record=FILE` keeps each result at once, and leaves out the tests that have passed according to the file.

So the full tier can be interrupted, and go on later. pytest's own cache is written only at the end of a run, and
does not tell a passed test from one that never ran.
"""

from collections import defaultdict
from pathlib import Path

import pytest

_WORST_FIRST = ("failed", "skipped", "passed")


class Record:
    """A line has a test's result, its seconds and its id. The last line of a test counts."""

    def __init__(self, path: Path, *, writes: bool) -> None:
        self._path, self._writes = path, writes
        self._phases: defaultdict[str, list[pytest.TestReport]] = defaultdict(list)
        try:
            path.touch()
            lines = [line.split(" ", 2) for line in path.read_text(errors="replace").splitlines()]
        except OSError as error:
            raise pytest.UsageError(f"--record needs a file that it can write: {error}") from error
        if any(len(line) != 3 or line[0] not in _WORST_FIRST for line in lines):
            raise pytest.UsageError(f"--record needs a new file or an earlier record, but {path} has other lines")
        self._results = {test: result for result, _, test in lines}

    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        config.hook.pytest_deselected(items=[item for item in items if self._results.get(item.nodeid) == "passed"])
        items[:] = [item for item in items if self._results.get(item.nodeid) != "passed"]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not self._writes:
            return
        self._phases[report.nodeid].append(report)
        if report.when != "teardown":
            return
        phases = self._phases.pop(report.nodeid)
        result = min((phase.outcome for phase in phases), key=_WORST_FIRST.index)
        if result == "passed" and all(phase.when != "call" for phase in phases):  # as with --setup-only
            return
        with self._path.open("a") as file:
            file.write(f"{result} {sum(phase.duration for phase in phases):.1f} {report.nodeid}\n")
