"""Files with passwords: problems are reported with their place, but without the content of the file. Replaced files are
read again.
"""

import os
from pathlib import Path

import pytest

from balancer.config.load import load
from balancer.daemon.loading.file_checks import check_named_files
from balancer.daemon.loading.file_contents import read_replaced
from balancer.daemon.loading.password_files import FILE_BYTES, PREFIX
from balancer.daemon.loading.worker_files import read_files
from balancer.errors import Problem
from balancer.proxy.gates import password_hashes

GOOD = "ann:$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC\n"
CONFIG = """
listeners:
  web: {bind: 127.0.0.1:8080, basic_auth: %s}
routes:
  - {name: unused, enabled: false, respond: {}}
  - name: all
    respond: {}
    basic_auth: {file: %s}
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "good").write_text(GOOD)
    (tmp_path / "empty").write_text("# nobody\n")
    (tmp_path / "wrong").write_text(f"{GOOD}bob:hunter2\neve:hunter2\nold:AcWiIfHrTJz7A\n")
    (tmp_path / "large").write_bytes(bytes(FILE_BYTES + 1))
    os.mkfifo(tmp_path / "pipe")
    return tmp_path


def problems(folder: Path, first: str, second: str) -> list[Problem]:
    return check_named_files(load((CONFIG % (first, second)).encode(), "f", {}, base=str(folder)))


@pytest.mark.parametrize(
    ("name", "words", "warning"),
    [
        ("none", "does not exist", False),
        ("pipe", "is a named pipe; give the path of a regular file", False),
        ("large", "is larger than 4 MiB", False),
        ("empty", "has no users, so every login fails; add one with `htpasswd -B ", True),
    ],
)
def test_an_unusable_file_is_reported_at_its_place(folder: Path, name: str, words: str, warning: bool) -> None:
    (found,) = problems(folder, name, "good")
    assert (found.path, found.line, found.warning) == ("listeners.web.basic_auth", 3, warning)
    assert words in found.message
    (found,) = problems(folder, "good", name)
    assert (found.path, found.line) == ("routes[1].basic_auth.file", 8)
    assert len(problems(folder, name, name)) == 1


def test_wrong_lines_are_named_by_their_numbers(folder: Path) -> None:
    wrong, old = problems(folder, "good", "wrong")
    assert "lines 2, 3: no hash that the balancer can read" in wrong.message
    assert "line 4: an old kind of hash" in old.message
    assert wrong.warning
    assert old.warning
    assert not any(word in f"{wrong}{old}" for word in ("hunter2", "bob", "eve", "AcWi"))


def test_hashes_that_the_system_does_not_know_are_a_problem(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stored = "$y$j9T$F5Jx5fExrKuPp53xLKQ..1$y3qMoYbZ3XhiY..2l2fkE5oGTJX4ZyPtWtG0DNrW8D5"
    (folder / "new").write_text(f"ann:{stored}\n")
    assert problems(folder, "new", "good") == []
    monkeypatch.setattr(password_hashes, "system_crypt", lambda: lambda password, stored: None)
    (found,) = problems(folder, "new", "good")
    assert "does not know; make new ones with `htpasswd -B FILE NAME`" in found.message


def test_files_are_read_with_the_configuration_and_when_they_are_replaced(folder: Path) -> None:
    good, none = str(folder / "good"), str(folder / "none")
    config = load((CONFIG % ("good", "good")).encode(), "f", {}, base=str(folder)).config
    assert read_files(config) == {good: GOOD.encode()}
    answer = read_replaced([PREFIX + good, PREFIX + none])
    assert answer.files == {good: GOOD.encode()}
    assert len(answer.problems) == 1
    assert f"{none} does not exist" in answer.problems[0]
