"""What every test may use: real programs (`require_program`) and the root of the checkout (`project`).

Also how tests run: their tiers, coroutines on uvloop, files spread over processes, and the engine of their clusters.
"""

import asyncio
import gc
import inspect
import logging
import os
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from pathlib import Path
from random import Random

import pytest
import structlog
import uvloop
from hypothesis import HealthCheck, is_hypothesis_test, settings

from balancer.transport.scheduling.containment import FAILED_TASK
from tests.support.cluster.engines import DEFAULT, ENGINES, VARIABLE, chosen_engine
from tests.support.real_parts.programs import require_program as _require_program
from tests.support.running import full_tier, tiers
from tests.support.running.early_failures import EarlyFailures
from tests.support.running.large_files import LargeFileCleanup
from tests.support.running.private_state import private_state
from tests.support.running.record import Record

pytest_plugins = ["tests.support.forking.plugin", "tests.support.running.cpu_times"]

# Hundreds of daemons start. Without stored byte code, each of their processes would compile all that it imports.
if os.environ.pop("PYTHONDONTWRITEBYTECODE", ""):
    sys.dont_write_bytecode = False

# Tests and their child processes must not see the settings of this machine or its user.
_PROXIES = ("http_proxy", "https_proxy", "all_proxy", "grpc_proxy")
_OF_THE_USER = (
    *("LC_", "LANGUAGE", "NO_COLOR", "FORCE_COLOR", "COLUMNS", "LINES", "NOTIFY_SOCKET", "LISTEN_", "ETCDCTL_"),
    *("BALANCER_ADMIN", "BALANCER_ENDPOINTS", "BALANCER_ETCD_", "KUBERNETES_", "KUBECONFIG"),
)
if _proxy := os.environ.get("https_proxy") or os.environ.get("HTTPS_PROXY"):  # some tests install packages
    os.environ.setdefault("PIP_PROXY", _proxy)
    os.environ.setdefault("npm_config_https_proxy", _proxy)
for _name in [name for name in os.environ if name.lower() in _PROXIES or name.startswith(_OF_THE_USER)]:
    del os.environ[_name]
os.environ.update(LANG="C.UTF-8", TZ="UTC")
time.tzset()

# A balancer may run on this machine. Commands that do not name a daemon would find it, and change it.
os.environ["BALANCER_ADMIN"] = "unix:/the/tests/must/name/a/daemon"

# A shell starts background jobs with SIGINT ignored, and every child would inherit that. Tests interrupt commands.
if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

_DEFAULT = "not full and not ci"
"""The tests that `-m` selects if the command line does not say otherwise (pyproject.toml)."""


def pytest_runtest_logfinish() -> None:
    """A test can change how this process logs. Later tests must not notice. A fixture would cost more."""
    if structlog.is_configured():
        structlog.reset_defaults()
    logging.getLogger("balancer.client").setLevel(logging.NOTSET)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Iterator[None]:
    """A task that is started again after an error still fails the test, unless its loop has an exception handler."""
    failures = []

    def record(line: logging.LogRecord) -> bool:
        if f"\n{FAILED_TASK}: " in line.getMessage():
            failures.append(line.exc_info[1])
        return True

    logging.getLogger("asyncio").addFilter(record)
    try:
        yield
    finally:
        logging.getLogger("asyncio").removeFilter(record)
    if failures:
        raise failures[0]


@pytest.fixture
def virtual(tmp_path: Path) -> Iterator[object]:
    """A daemon on a virtual clock, which `virtual.start(YAML)` starts."""
    from tests.support.virtual.daemon import virtual_daemon  # it imports most of the product

    with virtual_daemon(tmp_path) as daemon:
        yield daemon


@pytest.fixture
def frozen_clock() -> Iterator[None]:
    """`monotonic` of `balancer.clock` stands still, also in unit tests. For code without an event loop."""
    from tests.support.virtual.clock import replaced_everywhere

    with replaced_everywhere("monotonic", time.monotonic, lambda: 1000.0, ("balancer.", "tests.unit.")):
        yield


@pytest.fixture(scope="session")
def require_program() -> Callable[[str], Path]:
    """`require_program("nginx")` gives its path; without it the test is skipped, or fails when CI is set."""
    return _require_program


@pytest.fixture(scope="session")
def project() -> Path:
    """The root of the checkout."""
    return Path(__file__).resolve().parent.parent


def pytest_addoption(parser: pytest.Parser) -> None:
    """`--engine paxos` runs the same tests with the other consensus engine."""
    parser.addoption("--engine", choices=ENGINES, default=chosen_engine(), help="consensus engine of all members")
    parser.addoption("--scale", type=int, default=1, metavar="N", help="multiply the sizes of the full tier by N")
    parser.addoption("--fair-cpu", action="store_true", help="give each running test an equal share of the CPU")
    parser.addoption("--record", type=Path, metavar="FILE", help="keep results there, and leave out passed tests")


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Default tests compute, and those of `ci` wait more than they compute. Each process collects all tests.

    None where the command line names tests.
    """
    cores = min(len(os.sched_getaffinity(0)), 6)
    by_tier = {_DEFAULT: cores, "ci": 4, "not full": 4, "full": cores + 2}
    return 0 if _names_tests(config) else by_tier.get(config.option.markexpr, 0)


def pytest_configure(config: pytest.Config) -> None:
    """Choose the engine, the tests and the number of examples for each statement.

    `pytest FILE` also runs the ci tests of the file: its reader wants to know whether the file passes.
    """
    os.environ[VARIABLE] = config.option.engine
    cleanup = ExitStack()
    cleanup.enter_context(private_state())
    config.add_cleanup(cleanup.close)
    if _names_tests(config) and config.option.markexpr == _DEFAULT:
        config.option.markexpr = "not full"
    elif config.option.markexpr == "ci":
        config.option.markexpr = "ci and not full"  # a file of the ci tier can have tests in full size
    if config.option.scale < 1:
        raise pytest.UsageError("--scale must be at least 1")
    tiers.RUN.scale = config.option.scale
    _choose_examples(explores=config.option.markexpr == "full")
    is_worker = hasattr(config, "workerinput")
    if is_worker and config.option.fair_cpu:
        os.setsid()  # Linux divides the CPU among sessions first: see "autogroup" in sched(7)
    if is_worker and config.option.markexpr == "full":
        config.pluginmanager.register(full_tier.MachineLock(Path(config.option.basetemp).parent))
    if not is_worker:
        config.pluginmanager.register(EarlyFailures(config))
    if config.option.markexpr != _DEFAULT:
        config.pluginmanager.register(LargeFileCleanup())
    if config.option.record:  # a worker's reports also reach the main process
        config.pluginmanager.register(Record(config.option.record.absolute(), writes=not is_worker))


def _choose_examples(*, explores: bool) -> None:
    """Only the full tier has new seeds. No example has a time limit, because machines differ.

    Hypothesis also draws the literals of all loaded modules. So a failure prints how to repeat it in another run.
    """
    untimed = settings(deadline=None, print_blob=True, suppress_health_check=[HealthCheck.too_slow])
    if explores:
        settings.register_profile("tier", untimed, max_examples=tiers.scaled(150), derandomize=False)
    else:
        settings.register_profile("tier", untimed, max_examples=25, derandomize=True, database=None)
    settings.load_profile("tier")


def _names_tests(config: pytest.Config) -> bool:
    """The command line names files, folders or tests."""
    return config.args_source is pytest.Config.ArgsSource.ARGS


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """A default run imports only the listed files. That saves time, and the others may need the extra `ci`."""
    if config.option.markexpr != _DEFAULT or not collection_path.match("test_*.py"):
        return None
    is_listed = collection_path.relative_to(config.rootpath).as_posix().startswith(tiers.LISTED_PATHS)
    return None if is_listed else True


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Each process goes through a folder in its own order. In a fresh clone, they then share the work of compiling."""
    report = yield
    if isinstance(collector, pytest.Directory) and hasattr(collector.config, "workerinput"):
        Random(collector.config.workerinput["workerid"]).shuffle(report.result)
    return report


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Assign tiers before `-m` selects. Tests of Raft alone are skipped with other engines.

    Statements about all inputs belong to the full tier, too.
    """
    if hasattr(config, "workerinput"):
        items.sort(key=lambda item: str(item.path))  # all processes must have the same list
    for item in items:
        tiers.assign(item)
    if config.option.engine != DEFAULT:
        for item in items:
            for marker in item.iter_markers("raft_only"):
                item.add_marker(pytest.mark.skip(reason=f"only for Raft: {marker.args[0]}"))
    if config.option.markexpr == "full":
        for item in items:
            if isinstance(item, pytest.Function) and is_hypothesis_test(item.obj):
                item.add_marker(pytest.mark.full)
            if config.option.scale > 1:
                item.add_marker(pytest.mark.timeout(0), append=False)
            elif item.get_closest_marker("timeout") is None:
                item.add_marker(pytest.mark.timeout(1200))  # the test shares the cores with builds


@pytest.hookimpl(trylast=True, specname="pytest_collection_modifyitems")
def pytest_collection_order(config: pytest.Config, items: list[pytest.Item]) -> None:
    """xdist hands out the files in this order. The long ones come first, so that all processes end together.

    A file counts as long if a test has its own timeout, and otherwise by the number of its tests.
    """
    if not hasattr(config, "workerinput"):
        return
    if config.option.markexpr == "full":
        items.sort(key=full_tier.rank)
        return
    with_timeout = {item.path for item in items if item.get_closest_marker("timeout")}
    counts = Counter(item.path for item in items)
    items.sort(key=lambda item: (item.path not in with_timeout, -counts[item.path]))


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Collect tests without the garbage collector, and leave them out of its later work.

    A run has thousands of tests, which live until its end. A test that collects garbage would look at all of them.
    """
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()
        gc.freeze()
        gc.set_threshold(20_000, 5)  # the default searches large syntax trees and simulations too often


def pytest_runtest_setup(item: pytest.Item) -> None:
    """`@pytest.mark.real_part("nginx", "wrk")` asks for programs before the test starts."""
    for marker in item.iter_markers("real_part"):
        for name in marker.args:
            _require_program(name)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """One line for each reason of skipped tests. With `-rs`, pytest also lists their places."""
    skipped = terminalreporter.stats.get("skipped", [])
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ") for report in skipped)
    for reason, count in reasons.most_common():
        terminalreporter.write_line(f"SKIPPED [{count}] {reason}", yellow=True)


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run `async def test_...` on the loop of the product."""
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    parameters = inspect.signature(pyfuncitem.obj).parameters.values()
    names = [parameter.name for parameter in parameters if parameter.default is parameter.empty]
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(pyfuncitem.obj(**{name: pyfuncitem.funcargs[name] for name in names}))
    return True
