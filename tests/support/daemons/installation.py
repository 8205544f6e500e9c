"""A folder with the package, for tests that replace it while a daemon runs from it."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

import balancer
from tests.support.real_parts.programs import in_ci

SOURCES = Path(balancer.__file__).parent
_BYTE_CODE = Path(__file__).with_name("__pycache__") / "commits"


def require_commit(commit: str) -> None:
    """If this clone lacks the commit, the test is skipped, or fails when CI is set."""
    lookup = subprocess.run(["git", "cat-file", "-e", commit], cwd=SOURCES.parent, capture_output=True, text=True)
    if lookup.returncode == 0:
        return
    reason = f"this clone lacks {commit} ({lookup.stderr.strip()}): git fetch --unshallow"
    if in_ci():
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


def _link_or_copy(source: str, target: str) -> None:
    """Python replaces byte code and never edits it, so a link is enough for it."""
    if source.endswith(".pyc"):
        with suppress(OSError):  # the target is on another file system
            os.link(source, target)
            return
    shutil.copy2(source, target)


class Installation:
    """The package in `folder`, as pip leaves it. `environ` makes Python use it; each `put` replaces it."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(exist_ok=True)
        self.folder = folder
        self.package = folder / "balancer"
        self.environ = {"PYTHONPATH": str(folder)}

    def put(self, version: str, *, broken: str = "") -> None:
        """Install today's code with this version. `broken` is code that runs when a supervisor starts."""
        with self._replacement() as staged:
            shutil.copytree(SOURCES, staged.package, copy_function=_link_or_copy)
            with (staged.package / "__init__.py").open("a") as file:
                file.write(f"\n__version__ = {version!r}\n")
            if broken:
                path = staged.package / "daemon" / "startup.py"
                path.write_text(f"{path.read_text()}\n{broken}\n")

    def put_copy(self, package: Path) -> None:
        """Install a copy of a package that pip has built."""
        with self._replacement() as staged:
            shutil.copytree(package, staged.package)

    def put_commit(self, commit: str) -> None:
        """Install the code of a commit, without the compiled parts."""
        require_commit(commit)
        archive = subprocess.check_output(["git", "archive", commit, "balancer"], cwd=SOURCES.parent)
        with self._replacement() as staged:
            subprocess.run(["tar", "x"], cwd=staged.folder, input=archive, check=True)
            staged._share_byte_code(_BYTE_CODE / commit)

    @contextmanager
    def _replacement(self) -> Iterator[Installation]:
        """Swap the package by renaming. A running daemon may import just now, and so write byte code into it."""
        with TemporaryDirectory(dir=self.folder) as folder:
            staged = Installation(Path(folder))
            yield staged
            if self.package.exists():
                self.package.rename(staged.folder / "replaced")
            staged.package.rename(self.package)

    def _share_byte_code(self, cache: Path) -> None:
        """Without byte code, a daemon's start costs several times as much."""
        for folder in {source.parent for source in self.package.rglob("*.py")}:
            shared = cache / ".".join(folder.relative_to(self.folder).parts)
            shared.mkdir(parents=True, exist_ok=True)
            (folder / "__pycache__").symlink_to(shared)
