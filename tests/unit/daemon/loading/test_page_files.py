"""Files with error pages: each problem is reported with its place, and only valid pages are used."""

from pathlib import Path

import pytest

from balancer.config.load import load
from balancer.daemon.loading.file_checks import check_named_files
from balancer.daemon.loading.file_contents import read_replaced
from balancer.daemon.loading.page_files import PAGE_BYTES
from balancer.daemon.loading.worker_files import read_files
from balancer.errors import Problem

CONFIG = """
listeners:
  web:
    bind: 127.0.0.1:8080
    error_pages: {5XX: %s}
routes:
  - {name: unused, enabled: false, respond: {}}
  - {name: all, respond: {}, error_pages: %s}
"""


def problems(folder: Path, first: str, second: str) -> list[Problem]:
    loaded = load((CONFIG % (first, second)).encode(), "f", {}, base=str(folder))
    return check_named_files(loaded)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "good.html").write_text("schön")
    (tmp_path / "large.html").write_bytes(bytes(PAGE_BYTES + 1))
    (tmp_path / "latin.html").write_bytes("schön".encode("latin-1"))
    (tmp_path / "folder.html").mkdir()
    return tmp_path


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("gone.html", " does not exist; relative paths start from the folder of the main configuration file"),
        ("large.html", " is larger than 256 KiB; make its pictures smaller, or link to them"),
        ("latin.html", ":1:4: the byte 0xf6 is not UTF-8; save the file as UTF-8"),
        ("folder.html", " is not a file; give the path of a page"),
    ],
)
def test_an_unusable_page_is_reported_at_its_place(folder: Path, name: str, words: str) -> None:
    (found,) = problems(folder, name, "good.html")
    assert (found.path, found.line, found.message) == ("listeners.web.error_pages.5XX", 5, f"{folder}/{name}{words}")
    (found,) = problems(folder, "good.html", name)
    assert (found.path, found.line) == ("routes[1].error_pages", 8)
    assert len(problems(folder, name, name)) == 1


def test_an_empty_page_causes_a_warning(folder: Path) -> None:
    (folder / "empty.html").write_bytes(b"\xef\xbb\xbf\r\n")
    (found,) = problems(folder, "good.html", "empty.html")
    assert (found.path, found.warning) == ("routes[1].error_pages", True)
    assert "empty.html is empty, so clients see an empty page" in found.message


def test_a_loaded_configuration_contains_its_pages(folder: Path) -> None:
    config = load((CONFIG % ("good.html", "on")).encode(), "f", {}, base=str(folder)).config
    assert read_files(config) == {f"{folder}/good.html": "schön".encode()}


def test_a_replaced_error_page_is_used_if_it_is_valid(folder: Path) -> None:
    answer = read_replaced([f"{folder}/good.html", f"{folder}/large.html"])
    assert answer.files == {f"{folder}/good.html": "schön".encode()}
    assert answer.problems == (
        f"{folder}/large.html is larger than 256 KiB; make its pictures smaller, or link to them",
    )
