"""A file is replaced as a whole, or not at all."""

import os
from pathlib import Path

import pytest

from balancer.disk.atomic_file import replacing


@pytest.mark.parametrize("durable", [False, True])
def test_only_a_durable_file_is_synced(durable: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "file"
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append((os.fstat(descriptor).st_ino, path.exists())))
    with replacing(path, durable=durable) as file:
        file.write(b"new")
    assert synced == ([(path.stat().st_ino, False), (tmp_path.stat().st_ino, True)] if durable else [])
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"new", 0o600)


def test_a_failure_leaves_only_the_old_file(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"old")
    with pytest.raises(KeyboardInterrupt), replacing(path, durable=True):
        raise KeyboardInterrupt
    assert {file: file.read_bytes() for file in tmp_path.iterdir()} == {path: b"old"}
