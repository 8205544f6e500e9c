"""Builds use pinned versions, and a failed compilation stops only those that require it."""

import os
import re
import runpy
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

PROJECT = Path(__file__).resolve().parents[2]
REQUIREMENTS = runpy.run_path(str(PROJECT / ".ci" / "requirements.py"))
RECIPES = (PROJECT / "tests/integration/coordination/recipes/requirements.txt").read_text().splitlines()
PINNED = {
    "constraints.txt": REQUIREMENTS["all_requirements"](),
    "recipe-constraints.txt": [line for line in RECIPES if not line.startswith("#")],
}

FAKE_MYPYC = """
from setuptools import Extension
def mypycify(*arguments, **options):
    {}
"""
FAULTS = {
    "in an extension": {"balancer/_part.c": "#error planted"},
    "of types": {"mypyc/build.py": FAKE_MYPYC.format("raise SystemExit('planted')")},
    "in generated code": {
        "mypyc/build.py": FAKE_MYPYC.format("return [Extension('balancer.clock', ['generated.c'])]"),
        "generated.c": "#error planted",
    },
}


def pins_in(file: str) -> list[str]:
    return (PROJECT / ".ci" / file).read_text().splitlines()[1:]


@pytest.mark.parametrize("file", PINNED)
def test_the_constraints_have_one_version_for_each_name_and_nothing_else(file: str) -> None:
    pins = pins_in(file)
    assert [pin for pin in pins if not re.fullmatch(r"[a-z0-9-]+==[\w.]+", pin)] == []
    assert len({pin.partition("==")[0] for pin in pins}) == len(pins)


@pytest.mark.parametrize("file", PINNED)
def test_each_requirement_is_pinned_within_its_bounds(file: str) -> None:
    versions = dict(pin.split("==") for pin in pins_in(file))
    for requirement in map(Requirement, PINNED[file]):
        version = versions.get(canonicalize_name(requirement.name))
        assert version is not None, f"run .ci/pin for {requirement}"
        assert version in requirement.specifier, f"run .ci/pin for {requirement}"


def test_each_requirement_of_the_default_tests_has_a_lower_bound() -> None:
    assert [line for line in REQUIREMENTS["lowest_constraints"]() if "==" not in line] == []


def test_the_client_has_the_bounds_that_are_tested_with_the_daemon() -> None:
    client = tomllib.loads((PROJECT / ".ci" / "client" / "pyproject.toml").read_text())
    assert set(client["project"]["dependencies"]) <= set(REQUIREMENTS["RUNTIME"])
    assert set(client["build-system"]["requires"]) <= set(REQUIREMENTS["BUILD"])


@pytest.mark.ci
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(("mode", "status"), [("", 0), ("required", 1)])
def test_an_error_stops_only_a_build_that_requires_compiled_code(
    tmp_path: Path, fault: str, mode: str, status: int
) -> None:
    files = {
        "balancer/__init__.py": "",
        "balancer/version.py": "COMMIT = commit = None\ndef version(): return '1'",
        "balancer/_part.c": "int part;",
        "mypyc/__init__.py": "",
    }
    for name, text in (files | FAULTS[fault]).items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    shutil.copy(PROJECT / "setup.py", tmp_path)
    build = [sys.executable, "setup.py", "-q", "build_ext", "--build-lib=built"]
    environ = os.environ | {"BALANCER_COMPILE": mode}
    done = subprocess.run(build, cwd=tmp_path, env=environ, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == status, done.stderr
    assert "planted" in done.stderr
