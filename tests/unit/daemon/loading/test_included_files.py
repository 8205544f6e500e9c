"""Which files match a pattern of `include`, and the errors for files that cannot be read."""

import os
from pathlib import Path

import pytest

from balancer.cli.local_config import read_local_config
from balancer.config.model import FilesAction
from balancer.config.reading.files import UnreadableError
from balancer.daemon.loading import included_files
from balancer.daemon.loading.included_files import IncludedFiles


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A folder with a main file, three files to include, and other entries that patterns must not match."""
    (tmp_path / "main.yaml").write_text("main")
    (tmp_path / "sites" / "folder.yaml").mkdir(parents=True)
    for name in ("b.yaml", "a.yaml", "é.yaml", ".hidden.yaml", "a.yaml~"):
        (tmp_path / "sites" / name).write_text(name)
    os.mkfifo(tmp_path / "sites" / "fifo.yaml")
    return tmp_path


def names(read: IncludedFiles, pattern: str) -> list[str]:
    return [os.path.basename(name) for name, _ in read(pattern)]


def test_included_files_are_sorted_by_name_and_read_once(folder: Path) -> None:
    read = IncludedFiles(str(folder / "main.yaml"))
    assert read("sites/b.yaml") == [(f"{folder}/sites/b.yaml", b"b.yaml")]
    assert names(read, "sites/*.yaml") == ["a.yaml", "é.yaml"]
    assert names(read, f"{folder}/sites/*.yaml") == []
    assert names(read, "*.yaml") == [], "not the main file itself"


@pytest.mark.parametrize(
    ("pattern", "right"),
    [
        ("gone.yaml", "does not exist"),
        ("sites", "sites/*.yaml for the files in it"),
        ("sites/fifo.yaml", "is no regular file"),
        ("a\0b", "is not the path of a file"),
        ("x" * 5000, "cannot be read"),
    ],
)
def test_an_unreadable_include_is_named(folder: Path, pattern: str, right: str) -> None:
    with pytest.raises(UnreadableError, match=right.replace("*", r"\*")):
        IncludedFiles(str(folder / "main.yaml"))(pattern)


def test_reading_stops_soon_after_a_limit(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(included_files, "FILES_MAX", 1)
    assert len(IncludedFiles(str(folder / "main.yaml"))("sites/*.yaml")) == 2


def test_relative_paths_in_included_files_start_from_the_folder_of_the_main_file(tmp_path: Path) -> None:
    (tmp_path / "sites").mkdir()
    (tmp_path / "main.yaml").write_text("listeners: {web: {bind: '127.0.0.1:80'}}\ninclude: sites/*.yaml\n")
    (tmp_path / "sites" / "a.yaml").write_text("routes: [{name: a, files: public}]\n")
    (route,) = read_local_config(str(tmp_path / "main.yaml")).config.routes
    assert isinstance(route.action, FilesAction)
    assert route.action.root == f"{tmp_path}/public"
