"""What every test may use: real programs (`require_program`) and the root of the checkout (`project`).

Also how tests run: their tiers, coroutines on uvloop, files spread over processes, and the engine of their clusters.
"""

import asyncio
import gc
import inspect
import logging
import os
import pickle
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, nullcontext, suppress
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
import structlog
import uvloop
from hypothesis import HealthCheck, is_hypothesis_test, settings
from hypothesis.internal.conjecture import providers
from xdist.remote import Producer
from xdist.scheduler import Scheduling
from xdist.workermanage import WorkerController

from loadtest.private_state import private_state
from tests.support.cluster.engines import DEFAULT, ENGINES, VARIABLE, chosen_engine
from tests.support.real_parts.programs import require_program as _require_program
from tests.support.running import tiers
from tests.support.running.full_tier import LoadsLast, MachineLock
from tests.support.running.large_files import LargeFileCleanup
from tests.support.running.lean_xdist import LinearScheduling, ResultsOnly, shows_only_results
from tests.support.running.record import Record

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

_WAITING = tiers.WITH_PROCESSES
"""Folders whose tests wait for real processes and timeouts most of the time."""
_LONG = (
    *("tests/simulation/", "tests/property/", "tests/fuzz/", "tests/architecture/"),
    "tests/integration/sites/test_visitors.py",
)
"""Folders and files with few tests that take many seconds each."""


_DEFAULT = "not full and not ci"
"""The tests that `-m` selects if the command line does not say otherwise (pyproject.toml)."""
_CI = "ci and not full"
_FILE_FILTERS = {_DEFAULT: tiers.may_have_default_tests, _CI: tiers.may_have_ci_tests}


class Spread(LinearScheduling):
    """Every second process takes files that wait, and the others files that compute, while there are both.

    Both cores are busy from the first second then, and at first only half of the processes start daemons. Within a
    kind, files with long tests come first and then files with many tests, so that the last files of a run are short.
    """

    def _assign_work_unit(self, node: WorkerController) -> None:
        waits = self.nodes.index(node) % 2 == 0
        chosen = min(self.workqueue, key=lambda file: (file.startswith(_WAITING) != waits, not file.startswith(_LONG)))
        self.workqueue.move_to_end(chosen, last=False)
        super()._assign_work_unit(node)


def pytest_runtest_logfinish() -> None:
    """A test can change how this process logs. Later tests must not notice. A fixture would cost more."""
    if structlog.is_configured():
        structlog.reset_defaults()
    logging.getLogger("balancer.client").setLevel(logging.NOTSET)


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
    parser.addoption("--record", type=Path, metavar="FILE", help="keep results there, and leave out passed tests")


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Default tests compute, and those of `ci` wait more than they compute. Each process collects all tests.

    None where the command line names tests.
    """
    cores = min(len(os.sched_getaffinity(0)), 6)
    by_tier = {_DEFAULT: cores, "ci": 4, "not full": 4, "full": cores + 2}
    return 0 if _names_tests(config) else by_tier.get(config.option.markexpr, 0)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> Scheduling | None:
    """Files that wait and files that compute run beside each other."""
    scheduler = LoadsLast if config.option.markexpr == "full" else Spread
    return scheduler(config, log) if config.option.dist == "loadfile" else None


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
        config.option.markexpr = _CI  # a file of the ci tier can have tests in full size
    if config.option.scale < 1:
        raise pytest.UsageError("--scale must be at least 1")
    tiers.RUN.scale = config.option.scale
    tiers.RUN.is_default = config.option.markexpr == _DEFAULT
    tiers.RUN.is_ci = config.option.markexpr == _CI
    _choose_examples(explores=config.option.markexpr == "full")
    is_worker = hasattr(config, "workerinput")
    if is_worker and config.option.markexpr == "full":
        config.pluginmanager.register(MachineLock(Path(config.option.basetemp).parent))
    if is_worker and shows_only_results(config):
        config.pluginmanager.register(ResultsOnly(config))
    if not tiers.RUN.is_default:
        config.pluginmanager.register(LargeFileCleanup())
    if config.option.record:  # a worker's reports also reach the main process
        config.pluginmanager.register(Record(config.option.record.absolute(), writes=not is_worker))


def _choose_examples(*, explores: bool) -> None:
    """Only the full tier draws new examples. No example has a time limit, because machines differ."""
    untimed = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
    if explores:
        settings.register_profile("tier", untimed, max_examples=tiers.scaled(150), derandomize=False)
    else:
        settings.register_profile("tier", untimed, max_examples=25, derandomize=True, database=None)
        # Hypothesis also draws the literals of all loaded modules, so examples would depend on earlier tests.
        # It has no setting for this.
        providers._get_local_constants = lambda: providers._local_constants
    settings.load_profile("tier")


def _names_tests(config: pytest.Config) -> bool:
    """The command line names files, folders or tests."""
    return config.args_source is pytest.Config.ArgsSource.ARGS


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave out the files that have no test of the chosen tier."""
    may_have_tests = _FILE_FILTERS.get(config.option.markexpr)
    if may_have_tests is None or not collection_path.match("test_*.py"):
        return None
    return None if may_have_tests(collection_path.relative_to(config.rootpath).as_posix()) else True


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Assign tiers before `-m` selects. Tests of Raft alone are skipped with other engines.

    Statements about all inputs belong to the full tier, too.
    """
    for item in items:
        tiers.assign(item)
    if config.option.markexpr == _DEFAULT and (hidden := tiers.hidden_from_ci(items)):
        raise pytest.UsageError(f"`-m ci` would miss tests: write `pytest.mark.ci` in {', '.join(sorted(hidden))}")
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


def _import_in_turn(config: pytest.Config) -> None:
    """Import the chosen test files, each process from another one on.

    So in a fresh clone, each process compiles some of them and finds the others compiled. This halves the CPU time
    until the first test.
    """
    process = getattr(config, "workerinput", None)
    if process is None:
        return
    ignored = tuple(map(os.path.abspath, config.option.ignore or ()))
    folders = [Path(os.path.abspath(argument)) for argument in config.args]
    chosen = (path for path in Path(__file__).parent.rglob("test_*.py") if any(map(path.is_relative_to, folders)))
    paths = sorted(path for path in chosen if not str(path).startswith(ignored))
    files = [path.relative_to(config.rootpath) for path in paths if not pytest_ignore_collect(path, config)]
    first = len(files) * int(process["workerid"].removeprefix("gw")) // process["workercount"]
    for path in files[first:] + files[:first]:
        with suppress(Exception, pytest.skip.Exception):  # pytest imports it again and reports the error
            import_module(".".join(path.with_suffix("").parts))


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Iterator[None]:
    """Collect tests without the garbage collector, and leave them out of its later work.

    A run has over ten thousand tests, which live until its end. A test that collects garbage would look at all of them.
    """
    gc.disable()
    try:
        _import_in_turn(session.config)
        return (yield)
    finally:
        gc.enable()
        gc.freeze()
        gc.set_threshold(20_000, 5)  # the default searches large syntax trees and simulations too often


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Iterator[None]:
    """A default test starts no program."""
    with tiers.programs_refused() if tiers.must_stay_in_process(item) else nullcontext():
        return (yield)


@pytest.hookimpl(wrapper=True, specname="pytest_runtest_setup")
def pytest_runtest_setup_in_process(item: pytest.Item) -> Iterator[None]:
    """Nor do its fixtures. The teardown is free, because it also ends the fixtures of earlier tests."""
    return (yield from pytest_runtest_call(item))


def pytest_runtest_setup(item: pytest.Item) -> None:
    """`@pytest.mark.real_part("nginx", "wrk")` asks for programs before the test starts."""
    for marker in item.iter_markers("real_part"):
        for name in marker.args:
            _require_program(name)


@pytest.hookimpl(wrapper=True)
def pytest_report_to_serializable() -> Generator[None, dict[str, Any], dict[str, Any]]:
    """xdist's own encoding of reports takes longer than most tests."""
    report = yield
    return {"pickled": pickle.dumps(report)}


@pytest.hookimpl(tryfirst=True)
def pytest_report_from_serializable(data: dict[str, Any]) -> None:
    if "pickled" in data:
        data.update(pickle.loads(data.pop("pickled")))


def pytest_terminal_summary(terminalreporter: "pytest.TerminalReporter") -> None:
    """One line for each reason of skipped tests. With `-rs`, pytest also lists their places."""
    skipped = terminalreporter.stats.get("skipped", [])
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ") for report in skipped)
    for reason, count in reasons.most_common():
        terminalreporter.write_line(f"SKIPPED [{count}] {reason}", yellow=True)


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run `async def test_...` on the loop of the product."""
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    names = pyfuncitem._fixtureinfo.argnames
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(pyfuncitem.obj(**{name: pyfuncitem.funcargs[name] for name in names}))
    return True
