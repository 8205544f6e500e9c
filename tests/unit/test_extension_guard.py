"""Compiled extensions in a clone are not used if their sources changed after the extensions were built."""

import importlib
import os
import subprocess
import sys
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

import pytest

from balancer.extension_guard import FOLDERS, leave_out
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.stalled_output import StalledOutput

BUILT = 1_700_000_000


@pytest.fixture
def package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A package with two folders, each with an extension that is newer than its source."""
    monkeypatch.setattr(sys, "modules", dict(sys.modules))
    for folder in ("one", "two"):
        files = [tmp_path / "web" / folder / f"_{folder}{suffix}" for suffix in (".c", EXTENSION_SUFFIXES[0])]
        files[0].parent.mkdir(parents=True)
        for file in files:
            file.touch()
            os.utime(file, (BUILT, BUILT))
    return tmp_path / "web"


def test_each_folder_with_c_sources_is_checked(project: Path) -> None:
    package = project / "balancer"
    assert {str(file.parent.relative_to(package)) for file in package.rglob("*.c")} == set(FOLDERS)


def test_extensions_that_are_newer_than_their_sources_are_used(package: Path) -> None:
    leave_out(str(package), ("one", "two"))
    assert not any(name.startswith("web.") for name in sys.modules)


@pytest.mark.parametrize("changed", ["one/_one.c", "one/_part.h"])
def test_an_extension_with_newer_sources_cannot_be_imported(
    package: Path, changed: str, capfd: pytest.CaptureFixture[str]
) -> None:
    (package / changed).touch()
    leave_out(str(package), ("one", "two"))
    assert wait_until(lambda: capfd.readouterr().err.endswith(f"To build it: pip install -e {package.parent}\n"), 60)
    with pytest.raises(ImportError):
        importlib.import_module("web.one._one")
    assert "web.two._two" not in sys.modules


@pytest.mark.ci
def test_the_warning_does_not_wait_for_a_stalled_log(package: Path) -> None:
    (package / "one" / "_one.c").touch()
    script = f"from balancer.extension_guard import leave_out; leave_out({str(package)!r}, ('one',))"
    with StalledOutput() as output:
        subprocess.run([sys.executable, "-c", script], stderr=output.writing, timeout=60, check=True)


def test_an_extension_is_used_if_its_sources_are_not_installed(package: Path) -> None:
    (package / "one" / "_one.c").unlink()
    leave_out(str(package), ("one", "two"))
    assert "web.one._one" not in sys.modules
