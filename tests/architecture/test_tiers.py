"""Tiers are chosen by kind: `full` has only larger sizes, and default tests start no programs."""

import inspect
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.conftest import pytest_terminal_summary
from tests.support.running import tiers

TESTS = Path(__file__).resolve().parent.parent

# Tests in `full` that have no small form: for each reason, the files and the number of such tests in them.
EXCEPTIONS = {
    "needs a program that CI does not install": {
        "integration/balancing/test_sticky_clients.py": 1,
        "integration/coordination/test_patroni.py": 4,
        "integration/discovery/test_real_kubernetes.py": 1,
        "integration/etcd/test_kubernetes.py": 1,
        "integration/grpc/test_grpc_web_browser.py": 1,
        "integration/grpc/test_real_clients.py": 1,
        "integration/monitoring/test_zabbix.py": 2,
        "integration/udp/test_radius.py": 1,
        "integration/zookeeper/test_answers.py": 1,
        "integration/zookeeper/test_java_clients.py": 3,
        "integration/zookeeper/test_vault.py": 1,
        "unit/loadtest/proxy/test_instructions.py": 1,
    },
    "installs or builds the product, or runs an earlier version of it": {
        "fuzz/test_versions.py": 1,
        "integration/cache/test_cache_store.py": 1,
        "integration/coordination/test_cluster_upgrade.py": 2,
        "integration/coordination/test_same_member.py": 1,
        "integration/operations/test_operations.py": 1,
        "integration/operations/test_upgrade.py": 1,
        "integration/operations/test_upgrade_from_releases.py": 2,
        "integration/releases/test_readme.py": 2,
        "integration/releases/test_release_files.py": 6,
        "integration/zookeeper/test_upgrade.py": 2,
    },
    "checks the tests, not the product": {
        "integration/etcd/test_differential.py": 1,
        "integration/etcd/test_etcdctl.py": 1,
        "mutation/test_mutation.py": 6,
    },
    "its property shows only in a long run or under a large load": {
        "integration/diagnosis/test_simulate_log.py": 1,
        "integration/logins/test_rate_limits_sizes.py": 3,
        "integration/operations/test_all_parts_together.py": 1,
        "integration/operations/test_million_connections.py": 1,
        "integration/operations/test_year_of_operation.py": 17,
        "simulation/test_adaptive.py": 3,
        "simulation/test_overload.py": 1,
        "simulation/test_published_prequal.py": 2,
        "simulation/test_published_two_choices.py": 1,
    },
    "limits real time, so it needs a quiet machine": {
        "integration/coordination/test_duties.py": 4,
        "integration/coordination/test_registered_backends.py": 1,
        "integration/tls/test_automatic_certificates.py": 1,
    },
}


def marks_of(owner: object) -> list[pytest.Mark]:
    found = getattr(owner, "pytestmark", [])
    return [getattr(each, "mark", each) for each in (found if isinstance(found, list) else [found])]


@cache
def marks_by_test(file: str) -> dict[str, list[pytest.Mark]]:
    """The marks of each test function in a file below tests/, including those of the module."""
    module = import_module("tests." + file.removesuffix(".py").replace("/", "."))
    functions = inspect.getmembers(module, inspect.isfunction)
    return {name: marks_of(test) + marks_of(module) for name, test in functions if name.startswith("test_")}


def has_only(marks: list[pytest.Mark], *names: str) -> bool:
    """Whether each case of a test has one of these marks."""

    def is_marked(case: Any) -> bool:
        return any(mark.name in names for mark in getattr(case, "marks", ()))

    tables = [mark.args[1] for mark in marks if mark.name == "parametrize"]
    return any(mark.name in names for mark in marks) or any(table and all(map(is_marked, table)) for table in tables)


def only_in_full() -> Iterator[tuple[str, str, str | None]]:
    """Yield the file, the name and the small form of each test that has no case outside `full`."""
    for path in sorted(TESTS.rglob("test_*.py")):
        if "mark.full" in path.read_text(encoding="utf-8"):
            file = path.relative_to(TESTS).as_posix()
            for name, marks in marks_by_test(file).items():
                if has_only(marks, "full"):
                    yield file, name, next((mark.kwargs.get("small") for mark in marks if mark.name == "full"), None)


@pytest.mark.ci  # the files that it imports need the extra `ci`
def test_a_test_in_full_names_its_small_form_or_is_a_listed_exception() -> None:
    found: dict[str, list[str]] = {}
    for file, name, small in only_in_full():
        if small is None:
            found.setdefault(file, []).append(name)
    listed = {file: count for files in EXCEPTIONS.values() for file, count in files.items()}
    differing = {file: found.get(file) for file in {*found, *listed} if len(found.get(file, ())) != listed.get(file)}
    assert differing == {}, "write `full(small=...)`, or correct EXCEPTIONS"


@pytest.mark.ci
def test_each_small_form_stands_in_the_same_file_and_runs_in_ci() -> None:
    named = [(file, small) for file, _, small in only_in_full() if small is not None]
    assert named
    assert [(file, small) for file, small in named if small not in marks_by_test(file)] == []
    assert [(file, small) for file, small in named if has_only(marks_by_test(file)[small], "full")] == []


@pytest.mark.parametrize("protocol", tiers.SMOKE)
def test_each_smoke_test_exists_and_runs_by_default(protocol: str) -> None:
    file, _, name = tiers.SMOKE[protocol].partition("::")
    assert not has_only(marks_by_test(f"integration/{file}")[name], "ci", "full")
    assert tiers.may_have_default_tests(f"tests/integration/{file}")


def test_a_mark_that_the_text_of_its_file_does_not_show_is_noticed() -> None:
    files = ["tests/architecture/test_docs.py", "tests/architecture/test_tiers.py", "tests/integration/test_a.py"]
    marked = [SimpleNamespace(nodeid=f"{file}::test_a", get_closest_marker=lambda _: True) for file in files]
    assert tiers.hidden_from_ci(marked) == {files[0]}


def test_skipped_tests_have_one_line_for_each_reason() -> None:
    skips = [("a.py", 1, "Skipped: no nginx"), ("a.py", 2, "Skipped: no QUIC"), ("b.py", 3, "Skipped: no QUIC")]
    stats = {"skipped": [SimpleNamespace(longrepr=skip) for skip in skips]}
    lines: list[str] = []
    pytest_terminal_summary(SimpleNamespace(stats=stats, write_line=lambda line, **_: lines.append(line)))
    assert lines == ["SKIPPED [2] no QUIC", "SKIPPED [1] no nginx"]


@pytest.mark.parametrize(
    "command", [[sys.executable, "-c", ""], "true", Path("/bin/true")], ids=["list", "str", "path"]
)
def test_a_default_test_cannot_start_a_program(command: Any) -> None:
    with pytest.raises(pytest.fail.Exception, match="mark it with"):
        subprocess.run(command, check=True)


@pytest.mark.ci
@pytest.mark.real_part("openssl")
def test_the_guard_lets_tools_and_other_threads_pass() -> None:
    with tiers.programs_refused(), ThreadPoolExecutor(1) as thread:
        assert subprocess.run(["openssl", "version"], capture_output=True, check=False).returncode == 0
        assert thread.submit(lambda: subprocess.run(["true"], check=False)).result().returncode == 0
