"""Lowers xdist's own work, which is more than that of most default tests.

Invariant: the main process learns each result, and all output of a test.
"""

from collections.abc import Sequence
from typing import Any

import pytest
from xdist.scheduler import LoadFileScheduling
from xdist.workermanage import WorkerController


class _IndexedIds(list[str]):
    def __init__(self, ids: Sequence[str]) -> None:
        super().__init__(ids)
        self._places = {test: place for place, test in enumerate(ids)}

    def index(self, test: str) -> int:  # type: ignore[override]
        return self._places[test]


class LinearScheduling(LoadFileScheduling):  # type: ignore[misc]
    """For each test, xdist searches the list of all tests, and counts all that the process ever got."""

    def _assign_work_unit(self, node: WorkerController) -> None:
        if not isinstance(self.registered_collections[node], _IndexedIds):
            self.registered_collections[node] = _IndexedIds(self.registered_collections[node])
        files = self.assigned_work[node]
        for finished in [file for file, is_done in files.items() if all(is_done.values())]:
            del files[finished]
        super()._assign_work_unit(node)


def shows_only_results(config: pytest.Config) -> bool:
    """Whether no option needs the start of a test, or the times of its setup and teardown."""
    option = config.option
    return option.verbose < 0 and option.durations is None and not (option.xmlpath or option.record or option.setupshow)


class ResultsOnly:
    """A worker sends six messages for each test. This plugin drops the four that say nothing about a usual one."""

    def __init__(self, config: pytest.Config) -> None:
        # xdist sends the source of this class to the worker, so `isinstance` does not know it.
        [link] = [each for each in config.pluginmanager.get_plugins() if type(each).__name__ == "WorkerInteractor"]
        self._send = link.sendevent
        self._is_routine = False
        link.sendevent = self._filter

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._is_routine = report.passed and report.when != "call" and not report.sections

    def _filter(self, name: str, **content: Any) -> None:
        if name in ("logstart", "logfinish") or (name == "testreport" and self._is_routine):
            return
        self._send(name, **content)
