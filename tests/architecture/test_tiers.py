"""Each test has one tier, and `full` has only larger sizes."""

import inspect
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.conftest import pytest_terminal_summary
from tests.support.running import tiers

TESTS = Path(__file__).resolve().parent.parent
FAILING_TESTS = """
import pytest

async def test_plain(): assert False

@pytest.mark.ci
def test_marked(): assert False

@pytest.mark.ci
@pytest.mark.full
def test_large(): assert False
"""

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
        "integration/coordination/test_cluster_upgrade.py": 1,
        "integration/coordination/test_same_member.py": 1,
        "integration/operations/test_operations.py": 1,
        "integration/operations/test_upgrade.py": 1,
        "integration/operations/test_upgrade_from_releases.py": 2,
        "integration/releases/test_readme.py": 2,
        "integration/releases/test_release_files.py": 8,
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


def test_the_listed_tests_exist_and_run_by_default() -> None:
    assert [path for path in tiers.LISTED_PATHS if not (TESTS.parent / path).exists()] == []
    named = [line.removeprefix("tests/").split("::") for line in tiers.LISTED if "::" in line]
    assert [name for file, name in named if has_only(marks_by_test(file)[name], "ci", "full")] == []


@pytest.mark.ci
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ([], {"health plain"}),
        (["-m", "ci"], {"health marked", "unlisted plain", "unlisted marked"}),
        (["-m", "full"], {"health large", "unlisted large"}),
        (["tests/unit/unlisted"], {"unlisted plain", "unlisted marked"}),
    ],
    ids=["default", "ci", "full", "named"],
)
def test_a_command_runs_its_tier_and_names_failures(tmp_path: Path, options: list[str], expected: set[str]) -> None:
    shutil.copy(TESTS.parent / "pyproject.toml", tmp_path)
    for folder in (tmp_path / "tests/unit/health", tmp_path / "tests/unit/unlisted"):
        folder.mkdir(parents=True)
        (folder / "test_a.py").write_text(FAILING_TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-n0", *options]
    environ = {**os.environ, "PYTHONPATH": str(TESTS.parent)}
    done = subprocess.run(command, cwd=tmp_path, env=environ, capture_output=True, text=True, timeout=200, check=False)
    failed = re.findall(r"failed in call: tests/unit/(\w+)/test_a.py::test_(\w+)", done.stdout)
    assert set(map(" ".join, failed)) == expected, done.stdout + done.stderr


def test_skipped_tests_have_one_line_for_each_reason() -> None:
    skips = [("a.py", 1, "Skipped: no nginx"), ("a.py", 2, "Skipped: no QUIC"), ("b.py", 3, "Skipped: no QUIC")]
    stats = {"skipped": [SimpleNamespace(longrepr=skip) for skip in skips]}
    lines: list[str] = []
    pytest_terminal_summary(SimpleNamespace(stats=stats, write_line=lambda line, **_: lines.append(line)))
    assert lines == ["SKIPPED [2] no QUIC", "SKIPPED [1] no nginx"]
