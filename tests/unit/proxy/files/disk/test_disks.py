"""What the event loop finds in the kernel's cache, and what it leaves to threads."""

import errno
import os
import resource
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from balancer.proxy.files.disk import disks, file_lookup, known_tags, private_files
from balancer.proxy.files.disk.file_lookup import Found, Lookup, Nothing
from balancer.proxy.files.disk.private_files import PrivateFiles
from balancer.proxy.files.disk.stored_file import IN_MEMORY_MAX, entity_tag
from tests.support.running.kernel_cache import KERNEL_CACHE, close, found_without_thread

pytestmark = KERNEL_CACHE
KERNEL = "balancer.proxy.files.disk._kernel_cache"
DAY = 86_400 * 10**9


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A folder whose files count as old. No test may leave one of them open."""
    monkeypatch.setattr(file_lookup, "_SETTLED_NS", 0)
    monkeypatch.setattr(disks, "_EXAMINED_AFTER", 0.0)
    root = tmp_path / "site"
    (root / "docs").mkdir(parents=True)
    for name in ("a.txt", "app.js", "app.js.gz", "docs/index.html", "run.php", "key", "key.bak", ".env", "../secret"):
        (root / name).write_text(name)
    (root / "empty").touch()
    (root / "large").write_bytes(bytes(IN_MEMORY_MAX + 1))
    (root / "hard").hardlink_to(root / "key")
    links = {"in": "docs/../a.txt", "soft": "key", "out": "../secret", "up": "..", "whole": root / "a.txt", "on": "on"}
    for name, target in links.items():
        (root / name).symlink_to(target)
    os.mkfifo(root / "pipe")
    yield root
    assert not [link for link in Path("/proc/self/fd").iterdir() if link.resolve().is_relative_to(tmp_path)]


@pytest.fixture
def lookup(root: Path) -> Lookup:
    lookup = Lookup(str(root), ["index.html"], ".txt", scripts=True)
    found_without_thread(lookup, b"/a.txt")
    return lookup


def needs_thread(lookup: Lookup, path: bytes) -> bool:
    return lookup.find_cached(path, PrivateFiles()) is None


def content(lookup: Lookup, path: bytes) -> bytes | None:
    result = found_without_thread(lookup, path).result
    assert isinstance(result, Found)
    return result.file.content


def test_usual_paths_need_no_thread(lookup: Lookup) -> None:
    for path in (b"/a", b"/app.js", b"/docs/", b"/empty", b"/large"):
        assert isinstance(found_without_thread(lookup, path).result, Found)
    for path in (b"", b"/", b"/docs", b"/none", b"/docs/none/a", b"/run.php/x", b"/run.php~", b"/.env", b"/pipe"):
        assert not isinstance(found_without_thread(lookup, path).result, Found)


def test_threads_judge_links_and_unusual_errors(lookup: Lookup, root: Path) -> None:
    (root / "large.gz").symlink_to("../secret")
    links = (b"/in", b"/soft", b"/out", b"/up/secret", b"/up/site/a.txt", b"/whole", b"/on", b"/large")
    for path in (*links, b"/a.txt/b", b"/x" * 3000):
        found_without_thread(lookup, b"/a.txt")
        close(lookup.find(path))
        assert needs_thread(lookup, path), path


def test_another_mount_needs_a_thread() -> None:
    lookup = Lookup("/", [], scripts=False)
    lookup.find(b"/dev/null")
    assert needs_thread(lookup, b"/dev/null")


def test_private_files_are_withheld_without_a_thread(lookup: Lookup, root: Path) -> None:
    private = PrivateFiles([str(root / name) for name in ("key", "large", "app.js.gz")])
    for path in (b"/key", b"/key.bak", b"/hard", b"/large", b"/app.js"):
        assert found_without_thread(lookup, path, private).result is Nothing.MISSING
    assert isinstance(found_without_thread(lookup, b"/a.txt", private).result, Found)


@pytest.mark.parametrize("change", [(private_files, "_RENEWED_AFTER", 0.0), (file_lookup, "_SETTLED_NS", DAY)])
def test_only_a_thread_searches_the_private_files_again(
    lookup: Lookup, root: Path, monkeypatch: pytest.MonkeyPatch, change: tuple[object, str, float]
) -> None:
    private = PrivateFiles([str(root / "key")])
    found_without_thread(lookup, b"/a.txt", private)
    monkeypatch.setattr(private_files, "_PATHS_PER_SECOND", float("inf"))
    monkeypatch.setattr(*change)
    assert lookup.find_cached(b"/a.txt", private) is None


@pytest.mark.parametrize("by_link", [True, False])
def test_a_deploy_that_replaces_the_folder_applies_at_once(root: Path, *, by_link: bool) -> None:
    current, new = root.with_name("current"), root.with_name("new")
    new.mkdir()
    (new / "a.txt").write_text("new")
    deploy = current.symlink_to if by_link else lambda release: release.rename(current)
    deploy(root)
    lookup = Lookup(str(current), [], scripts=False)
    assert content(lookup, b"/a.txt") == b"a.txt"
    current.rename(root.with_name("previous"))
    assert needs_thread(lookup, b"/a.txt")
    deploy(new)
    found_without_thread(Lookup(str(current), [], scripts=False), b"/a.txt")
    assert needs_thread(lookup, b"/a.txt"), "the new folder may be on a network"
    assert content(lookup, b"/a.txt") == b"new"


def test_a_new_release_needs_a_thread_until_its_private_files_are_known(root: Path) -> None:
    current = root.with_name("current")
    private = PrivateFiles([f"{current}/key"])
    private.inodes()
    current.symlink_to(root)
    lookup = Lookup(str(current), [], scripts=False)
    found_without_thread(lookup, b"/hard")
    assert lookup.find_cached(b"/hard", private) is None


def test_the_event_loop_starts_no_read_of_the_disk(lookup: Lookup, root: Path) -> None:
    """Even a read that does not wait for the content waits for a place in the queue of a disk that hangs."""
    with (root / "a.txt").open() as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    before = resource.getrusage(resource.RUSAGE_THREAD)
    lookup.find_cached(b"/a.txt", PrivateFiles())
    after = resource.getrusage(resource.RUSAGE_THREAD)
    has_loaded_code = after.ru_majflt > before.ru_majflt
    assert after.ru_inblock == before.ru_inblock or has_loaded_code
    assert content(lookup, b"/a.txt") == b"a.txt"


def test_a_name_that_the_kernel_has_not_seen_needs_a_thread(lookup: Lookup) -> None:
    assert needs_thread(lookup, b"/unseen")


@pytest.mark.parametrize(
    ("name", "replacement"),
    [
        ("balancer.proxy.files.disk.disks.COMPILED", False),
        (f"{KERNEL}.is_local", lambda *_: False),
        (f"{KERNEL}.may_try", lambda *_: False),
        (f"{KERNEL}.open_root", lambda *_: -errno.ENOSYS),
        (f"{KERNEL}.open_below", lambda *_: -errno.EPERM),
        (f"{KERNEL}.fstat", lambda *_: None),
        (f"{KERNEL}.read_cached", lambda *_: None),
        ("os.fstatvfs", lambda _: SimpleNamespace(f_flag=0)),  # strictatime
    ],
)
def test_threads_serve_where_the_system_cannot_help(
    lookup: Lookup, monkeypatch: pytest.MonkeyPatch, name: str, replacement: object
) -> None:
    monkeypatch.setattr(name, replacement)
    assert isinstance(lookup.find(b"/a.txt").result, Found)
    assert needs_thread(lookup, b"/a.txt")


def test_only_a_thread_renews_an_access_time(lookup: Lookup, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "fstatvfs", lambda _: SimpleNamespace(f_flag=os.ST_RELATIME))
    lookup.find(b"/key")
    os.utime(root / "key", (1, 1))
    assert needs_thread(lookup, b"/key")
    monkeypatch.setattr(disks, "_ATIME_LASTS", 0)
    lookup.find(b"/none")
    assert needs_thread(lookup, b"/a.txt")
    monkeypatch.setattr(os, "fstatvfs", lambda _: SimpleNamespace(f_flag=os.ST_NOATIME))
    assert content(lookup, b"/a.txt") == b"a.txt"


def test_only_a_thread_hashes_a_large_file(lookup: Lookup, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(known_tags, "TAGS_MAX", 1)
    monkeypatch.setattr(file_lookup, "_HASHED_IN_LOOP", 0)
    found_without_thread(lookup, b"/large")
    lookup.find(b"/a.txt")
    assert needs_thread(lookup, b"/large")


def test_a_rewritten_file_with_the_same_size_and_date_gets_a_new_tag(
    lookup: Lookup, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file_lookup, "_HASHED_IN_LOOP", 0)
    lookup.find(b"/a.txt")
    file = root / "a.txt"
    before = file.stat()
    while file.stat().st_ctime_ns == before.st_ctime_ns:
        file.write_text("other")
    os.utime(file, ns=(before.st_atime_ns + DAY, before.st_mtime_ns))
    assert known_tags.known_tag(disks.status_of(before)) == entity_tag(b"a.txt")
    assert known_tags.known_tag(disks.status_of(file.stat())) is None
    assert content(lookup, b"/a.txt") == b"other"


def test_the_tag_of_a_new_file_is_not_remembered(lookup: Lookup, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_lookup, "_SETTLED_NS", DAY)
    close(lookup.find(b"/large"))
    assert known_tags.known_tag(disks.status_of((root / "large").stat())) is None


def test_a_file_with_a_date_in_the_far_future_is_served(lookup: Lookup, root: Path) -> None:
    os.utime(root / "a.txt", (1, 10**10))
    assert isinstance(lookup.find(b"/a.txt").result, Found)
    if (root / "a.txt").stat().st_mtime == 10**10:  # some file systems end in 2038
        assert needs_thread(lookup, b"/a.txt")
