"""Deletes the large temporary files of a test file that has passed.

Each member of a cluster reserves 64 MiB for its log, and pytest keeps three runs. That would fill a disk.
pytest's own `tmp_path_retention_policy` deletes after each test, while a daemon of the module may still need the files.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

LARGE_BYTES = 32 * 1024 * 1024


class LargeFileCleanup:
    def __init__(self) -> None:
        self._folders: list[Path] = []
        self._has_failed = False

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._has_failed |= report.failed

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(self, item: pytest.Function, nextitem: pytest.Item | None) -> Iterator[None]:
        tmp_path = item.funcargs.get("tmp_path")
        if isinstance(tmp_path, Path):
            self._folders.append(tmp_path)
        yield
        if nextitem is not None and nextitem.path == item.path:
            return
        if not self._has_failed:
            for folder in self._folders:
                _delete_large_files(folder)
        self._folders.clear()
        self._has_failed = False


def _delete_large_files(folder: Path) -> None:
    for parent, _, names in os.walk(folder):
        for name in names:
            path = Path(parent, name)
            with suppress(OSError):  # tests leave closed folders and overlong paths on purpose
                if path.lstat().st_size >= LARGE_BYTES:
                    path.unlink()
