"""A plugin: `pytest --cpu-times=N` lists the N test files that took the most CPU time, with all their processes.

getrusage(2) would miss running daemons, and the workers of killed ones. A counter of perf_event_open(2) has both,
because each new thread and process inherits it.
"""

import ctypes
import os
import struct
import sys
from collections import Counter
from collections.abc import Generator

import pytest

_PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}
_TYPE_SOFTWARE, _TASK_CLOCK, _CLOSE_ON_EXEC = 1, 1, 8
_INHERIT = 1 << 1
_EXCLUDE_KERNEL = 1 << 5  # other users than root must ask for this; the clock includes system time all the same
_ATTRIBUTES = struct.Struct("IIQ24xQ16x")  # type, size, config and flags of perf_event_attr


def open_task_clock() -> int:
    """Return a descriptor that reads as the CPU nanoseconds of this thread and its future descendants."""
    number = _PERF_EVENT_OPEN.get(os.uname().machine)
    if number is None:
        raise OSError(f"perf_event_open has no known number on {os.uname().machine}")
    attributes = _ATTRIBUTES.pack(_TYPE_SOFTWARE, _ATTRIBUTES.size, _TASK_CLOCK, _INHERIT | _EXCLUDE_KERNEL)
    this_thread, any_core, no_group = 0, -1, -1
    arguments = map(ctypes.c_long, (this_thread, any_core, no_group, _CLOSE_ON_EXEC))
    descriptor: int = ctypes.CDLL(None, use_errno=True).syscall(ctypes.c_long(number), attributes, *arguments)
    if descriptor < 0:
        raise OSError(f"perf_event_open: {os.strerror(ctypes.get_errno())}")
    return descriptor


class Meter:
    """Runs beside the tests, and adds the times to their reports, which xdist sends to the main process."""

    def __init__(self) -> None:
        self._clock = open_task_clock()
        self._last = 0
        self._unreported: dict[str, float] = {}

    def _charge(self, name: str) -> None:
        now = int.from_bytes(os.read(self._clock, 8), sys.byteorder)
        self._unreported[name] = (now - self._last) / 1e9
        self._last = now

    def pytest_collection_finish(self) -> None:
        self._charge("(collection)")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "teardown":
            self._charge(item.nodeid.partition("::")[0])
            vars(report)["cpu_times"] = self._unreported
            self._unreported = {}
        return report

    def pytest_unconfigure(self) -> None:
        os.close(self._clock)


class Summary:
    def __init__(self, rows: int) -> None:
        self._rows = rows
        self._seconds: Counter[str] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds.update(getattr(report, "cpu_times", {}))

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.write_sep("=", f"costliest files, of {self._seconds.total():.0f}s of CPU time")
        for name, seconds in self._seconds.most_common(self._rows or None):
            terminalreporter.write_line(f"{seconds:7.1f}s CPU {name}")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--cpu-times", type=int, metavar="N", help="list the N files with the most CPU time (0: all)")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.cpu_times is None:
        return
    try:
        os.close(open_task_clock())
    except OSError as error:  # containers often forbid it, and the tests can run without it
        config.issue_config_time_warning(pytest.PytestWarning(f"--cpu-times has no effect: {error}"), stacklevel=2)
        return
    config.pluginmanager.register(Summary(config.option.cpu_times))
    if not config.getoption("numprocesses", None):
        config.pluginmanager.register(Meter())
