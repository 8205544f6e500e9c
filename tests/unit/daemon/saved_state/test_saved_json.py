"""The daemon saves state in JSON files. A file is replaced as a whole, and deleted if there is nothing to save."""

from pathlib import Path

import pytest

from balancer.disk.saved_json import replace_file


def test_replacing_and_deleting_a_file_leaves_no_other_files(tmp_path: Path) -> None:
    path = tmp_path / "state.json"
    replace_file(path, None)
    assert list(tmp_path.iterdir()) == []
    for data in (b"one", b"two"):
        replace_file(path, data)
        assert {file: file.read_bytes() for file in tmp_path.iterdir()} == {path: data}
    replace_file(path, None)
    assert list(tmp_path.iterdir()) == []


def test_the_old_file_stays_if_the_new_file_cannot_be_written(tmp_path: Path) -> None:
    path = tmp_path / "state.json"
    replace_file(path, b"old")
    (tmp_path / "state.new").mkdir()
    with pytest.raises(IsADirectoryError):
        replace_file(path, b"new")
    assert path.read_bytes() == b"old"
