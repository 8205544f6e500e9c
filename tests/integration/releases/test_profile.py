"""A profile-guided build has a profile that fits, or fails. Two small C files stand in for the data path."""

import os
import runpy
import shlex
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from balancer.version import version

pytestmark = pytest.mark.ci

PROJECT = Path(__file__).resolve().parents[3]
RELEASE = runpy.run_path(str(PROJECT / ".ci" / "release"))
FILES = {
    "balancer/__init__.py": "",
    "balancer/version.py": "COMMIT = commit = None\ndef version(): return '1'",
    "balancer/_part.c": "int part;",
    "balancer/__native_data_path.h": "",
    "balancer/__native_internal_data_path.h": "",
    "Python.h": "",
    "first.c": "int first(int number) { return number; }",
    "second.c": "int second(int number) { return number; }",
    "mypyc/__init__.py": "",
    "mypyc/build.py": """
from setuptools import Extension
def mypycify(*arguments, **options):
    large = Extension("balancer.large", ["first.c", "second.c"], include_dirs=[".", "."])
    return [large, Extension("balancer.small", ["balancer/_part.c"])]
""",
}
LOAD = "import ctypes, glob, sys; ctypes.CDLL(*glob.glob(sys.argv[1] + '/balancer/large*'))"
EDIT = "open('first.c', 'w').write('int other(int); int first(int number) { return number ? other(1) : 2; }')"


@pytest.mark.parametrize(
    ("training", "error"),
    [(LOAD, ""), ("pass", "missing-profile"), (f"{LOAD}; {EDIT}", "coverage-mismatch"), (f"{LOAD}; 1 / 0", "by zero")],
    ids=["trained", "missing", "mismatched", "failed"],
)
def test_only_a_build_with_a_fitting_profile_succeeds(tmp_path: Path, training: str, error: str) -> None:
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    shutil.copy(PROJECT / "setup.py", tmp_path)
    build = [sys.executable, "setup.py", "-q", "build_ext", "--build-lib=built"]
    command = shlex.join([sys.executable, "-c", training])
    environ = os.environ | {"BALANCER_COMPILE": "", "BALANCER_TRAINING": command, "CPPFLAGS": "-I."}
    done = subprocess.run(build, cwd=tmp_path, env=environ, capture_output=True, text=True, timeout=120, check=False)
    assert bool(done.returncode) == bool(error), done.stderr
    assert error in done.stderr
    assert (tmp_path / "built" / RELEASE["PROFILE_MARK"]).exists() == (not error)


def test_a_release_keeps_no_wheel_without_a_profile(tmp_path: Path) -> None:
    for tag, member in (("cp311", "balancer/version.py"), ("cp312", RELEASE["PROFILE_MARK"])):
        with zipfile.ZipFile(tmp_path / f"balancer-{version()}-{tag}.whl", "w") as wheel:
            wheel.writestr(member, "")
    RELEASE["remove_wheels_without_profile"](tmp_path)
    assert [file.name for file in tmp_path.iterdir()] == [f"balancer-{version()}-cp312.whl"]
