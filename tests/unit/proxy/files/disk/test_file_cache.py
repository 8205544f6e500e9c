"""The cache of files: its limits, and how it notices changes."""

import asyncio
import os
import threading
from functools import partial
from operator import attrgetter
from pathlib import Path

import pytest

from balancer.clock import monotonic
from balancer.proxy.files.disk import file_cache as module
from balancer.proxy.files.disk import file_lookup as lookup
from balancer.proxy.files.disk import stored_file
from balancer.proxy.files.disk.file_cache import Entries, Entry, FileCache
from balancer.proxy.files.disk.file_lookup import Found, Look, Lookup, Nothing
from balancer.proxy.files.disk.private_files import PrivateFiles
from balancer.proxy.files.disk.stubs import COPIED_MAX
from balancer.proxy.files.disk.threads import THREADS_MAX
from tests.support.running.polling import until

PATIENCE = 20.0


class Folder:
    """A folder in a cache, with the number of look-ups."""

    def __init__(self, root: Path) -> None:
        self.cache = FileCache(asyncio.get_running_loop())
        self.entries: Entries = {}
        self.lookup = Lookup(str(root), ["index.html"], scripts=False)
        self.lookups = 0

    def find(self, path: bytes) -> Look:
        self.lookups += 1
        return self.lookup.find(path)

    async def load(self, path: bytes) -> Entry:
        return await self.cache.load(self.entries, path, partial(self.find, path))

    def content(self, path: bytes) -> bytes | None:
        entry = self.cache.get(self.entries, path, monotonic())
        return entry.result.file.content if entry is not None and isinstance(entry.result, Found) else None


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Check entries often. They must not become idle or old for this reason, even if the machine is busy."""
    monkeypatch.setattr(module, "CHECK_SECONDS", 0.01)
    monkeypatch.setattr(module, "IDLE_CHECKS", 1_000_000)
    monkeypatch.setattr(module, "FRESH_SECONDS", 1000.0)


def is_open(path: Path) -> bool:
    """Whether this process has a descriptor of the file."""
    return any(link.resolve() == path.resolve() for link in Path("/proc/self/fd").iterdir())


@pytest.mark.parametrize("prefix", [b"", b"/app"])
@pytest.mark.parametrize("during_lookup", [False, True])
@pytest.mark.parametrize("path", [b"/key.bak", b"/alias", b"/run/secret", b"/page"])
async def test_a_switch_of_the_release_opens_no_private_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, prefix: bytes, path: bytes, during_lookup: bool
) -> None:
    monkeypatch.setattr(lookup, "_SETTLED_NS", 0)
    for release in (tmp_path / "1", tmp_path / "2"):
        (release / "run").mkdir(parents=True)
        (release / "alias").symlink_to("key")
        for name in ("key", "key.bak", "run/secret", "page"):
            (release / name).write_text(name)
    current = tmp_path / "current"
    current.symlink_to("1")
    folder = Folder(current)
    if prefix:
        (tmp_path / "www").mkdir()
        (tmp_path / "www/app").symlink_to(current)
        folder.lookup = Lookup(str(tmp_path / "www"), [], scripts=False, by_owner=True)
        path = prefix + path
    folder.cache.withhold([f"{current}/key", f"{current}/run"])
    await folder.load(prefix + b"/page")

    def switch() -> None:
        (tmp_path / "next").symlink_to("2")
        (tmp_path / "next").replace(current)

    def find_and_switch() -> Look:
        look = folder.find(path)
        switch()
        folder.cache.private.inodes(renew=True)
        return look

    if during_lookup:
        entry = await folder.cache.load(folder.entries, path, find_and_switch)
    else:
        switch()
        entry = await folder.load(path)
    assert isinstance(entry.result, Found) == path.endswith(b"/page")


async def test_a_switch_inside_the_folder_opens_no_copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lookup, "_SETTLED_NS", 0)
    current = tmp_path / "current"
    folder = Folder(tmp_path)
    folder.cache.withhold([f"{current}/key"])
    for release, copy in ((".1", "key.old"), (".2", "key.bak")):
        (tmp_path / release).mkdir()
        current.unlink(missing_ok=True)
        current.symlink_to(release)
        for name in ("key", copy):
            (current / name).write_text("secret")
        entry = await folder.load(f"/current/{copy}".encode())
        assert not isinstance(entry.result, Found)


async def test_private_files_are_not_sent_by_any_name(tmp_path: Path) -> None:
    site = tmp_path / "site"
    site.mkdir()
    for name in ("key", "key~", "key.bak.1", "key.dpkg-old", "key.2026-12-01", "new", "big", "page"):
        (site / name).write_text(name)
    (site / "link").symlink_to("key")
    (site / "hard").hardlink_to(site / "key")
    (site / "run").mkdir()
    (site / "run" / "secret").write_text("s")
    os.truncate(site / "big", stored_file.IN_MEMORY_MAX + 1)
    folder = Folder(site)

    async def sent() -> list[str]:
        names = [str(path.relative_to(site)) for path in site.rglob("*") if path.is_file()]
        return sorted([name for name in names if isinstance((await folder.load(f"/{name}".encode())).result, Found)])

    before = await sent()
    assert len(before) == 11
    await folder.load(b"/key")
    await folder.load(b"/big")  # a check may have dropped it, because new files are searched again
    assert is_open(site / "big")
    folder.cache.withhold([str(site / name) for name in ("key", "n*", "big", "run", "none")])
    assert folder.content(b"/key") is None
    assert await sent() == ["page"]
    await until(lambda: not is_open(site / "big"))
    # If another file replaces a private one, the new file is private. The old file, under another name, is not.
    (site / "page").rename(site / "key")
    assert await sent() == ["hard"]


async def test_a_file_that_becomes_private_leaves_the_cache(tmp_path: Path) -> None:
    (tmp_path / "old").write_text("old")
    (tmp_path / "live").symlink_to("older")
    folder = Folder(tmp_path)
    folder.cache.withhold([str(tmp_path / "live")])
    await folder.load(b"/old")
    (tmp_path / "live").unlink()
    (tmp_path / "live").symlink_to("old")
    await until(lambda: folder.content(b"/old") is None)
    assert (await folder.load(b"/old")).result is Nothing.MISSING


async def test_simultaneous_requests_for_one_path_read_the_disk_once(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("a")
    folder = Folder(tmp_path)
    impatient = asyncio.create_task(folder.load(b"/a"))
    others = [asyncio.create_task(folder.load(b"/a")) for _ in range(5)]
    await asyncio.sleep(0)
    impatient.cancel()
    assert len({id(await other) for other in others}) == 1
    assert folder.lookups == 1
    assert folder.content(b"/a") == b"a"


async def test_a_changed_file_leaves_the_cache(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("old")
    folder = Folder(tmp_path)
    await folder.load(b"/a")
    (tmp_path / "b").write_text("new!")
    os.replace(tmp_path / "b", tmp_path / "a")
    await until(lambda: folder.content(b"/a") is None)
    await folder.load(b"/a")
    assert folder.content(b"/a") == b"new!"


async def test_a_cache_entry_expires_if_it_is_not_checked_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The thread that checks entries may wait for a disk that does not answer."""
    monkeypatch.setattr(module, "CHECK_SECONDS", 1000.0)
    (tmp_path / "a").write_text("a")
    folder = Folder(tmp_path)
    await folder.load(b"/a")
    assert folder.cache.get(folder.entries, b"/a", monotonic()) is not None
    assert folder.cache.get(folder.entries, b"/a", monotonic() + module.FRESH_SECONDS) is None


async def test_unused_entries_are_dropped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "IDLE_CHECKS", 2)
    monkeypatch.setattr(lookup, "_SETTLED_NS", 0)
    (tmp_path / "a").write_text("a")
    folder = Folder(tmp_path)
    await folder.load(b"/a")
    assert folder.entries
    await until(lambda: not folder.entries)


async def test_all_paths_below_a_missing_folder_count_as_missing(tmp_path: Path) -> None:
    folder = Folder(tmp_path)
    await folder.load(b"/api/users/7")
    entry = folder.cache.get(folder.entries, b"/api/orders/8", monotonic())
    assert entry is not None
    assert entry.result is Nothing.MISSING
    assert folder.cache.get(folder.entries, b"/apix", monotonic()) is None


async def test_a_request_for_the_acme_well_known_folder_does_not_hide_the_files_in_it(tmp_path: Path) -> None:
    (tmp_path / ".well-known").mkdir()
    (tmp_path / ".well-known" / "token").write_text("a")
    folder = Folder(tmp_path)
    entry = await folder.load(b"/.well-known")
    assert entry.result is Nothing.BARE_FOLDER
    assert folder.cache.get(folder.entries, b"/.well-known/token", monotonic()) is None, "it must be looked up"


async def test_a_new_script_is_found_although_it_was_missing_before(tmp_path: Path) -> None:
    folder = Folder(tmp_path)
    folder.lookup = Lookup(str(tmp_path), [], scripts=True)
    assert (await folder.load(b"/new.php")).result is Nothing.MISSING
    (tmp_path / "new.php").write_text("<?php")
    await until(lambda: folder.cache.get(folder.entries, b"/new.php", monotonic()) is None)


async def test_a_cached_miss_with_an_escaped_percent_sign_affects_no_other_folder(tmp_path: Path) -> None:
    """The path of a missing folder is decoded, but the keys of the cache are not."""
    folder = Folder(tmp_path)
    await folder.cache.load(folder.entries, b"/100%2525/a", partial(folder.find, b"/100%25/a"))
    assert folder.cache.get(folder.entries, b"/100%25/a", monotonic()) is None


async def test_a_missing_path_does_not_hide_files_below_it(tmp_path: Path) -> None:
    (tmp_path / "old.php").mkdir()
    (tmp_path / "old.php" / "a.css").write_text("a")
    folder = Folder(tmp_path)
    assert (await folder.load(b"/old.php")).result is Nothing.MISSING  # it could be the source of a script
    assert folder.cache.get(folder.entries, b"/old.php/a.css", monotonic()) is None
    await folder.load(b"/old.php/a.css")
    assert folder.content(b"/old.php/a.css") == b"a"


@pytest.mark.parametrize(("limit", "value"), [("ENTRIES_MAX", 3), ("BYTES_MAX", 3 * 2500), ("DESCRIPTORS_MAX", 3)])
async def test_the_cache_stays_within_its_limits_and_keeps_files_in_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(module, "CHECK_SECONDS", 1000.0)
    monkeypatch.setattr(module, limit, value)
    if limit == "DESCRIPTORS_MAX":
        monkeypatch.setattr(lookup, "IN_MEMORY_MAX", 10)
        assert stored_file.IN_MEMORY_MAX > 1000
    folder = Folder(tmp_path)
    before = len(os.listdir("/proc/self/fd"))
    for number in range(12):
        (tmp_path / str(number)).write_bytes(bytes(1000))
        await folder.load(b"/%d" % number)
        for entry in folder.entries.values():
            entry.idle = 1
        assert folder.cache.get(folder.entries, b"/0", monotonic()) is not None
    assert len(folder.entries) == 3
    assert b"/0" in folder.entries
    await until(lambda: len(os.listdir("/proc/self/fd")) <= before + 3)


async def test_all_waiting_requests_get_the_error_of_a_failing_disk(tmp_path: Path) -> None:
    folder = Folder(tmp_path)

    def fail() -> Look:
        raise OSError(5, "Input/output error")

    loads = [folder.cache.load(folder.entries, b"/a", fail) for _ in range(3)]
    results = await asyncio.gather(*loads, return_exceptions=True)
    assert all(isinstance(result, OSError) for result in results)
    assert not folder.entries


@pytest.mark.parametrize(
    ("size", "requests"),
    [(1, module.ADMITTED_ONE_IN), (COPIED_MAX + 1, 1), (stored_file.IN_MEMORY_MAX + 1, 1)],
)
async def test_a_full_cache_admits_popular_files_and_those_that_clients_share(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: int, requests: int
) -> None:
    monkeypatch.setattr(module, "ENTRIES_MAX", 1)
    monkeypatch.setattr(module, "CHECK_SECONDS", 1000.0)
    (tmp_path / "a").write_bytes(bytes(size))
    folder = Folder(tmp_path)
    await folder.load(b"/none")
    for _ in range(requests):
        assert list(folder.entries) == [b"/none"]
        assert isinstance(folder.cache.offer(folder.entries, b"/a", folder.find(b"/a"), monotonic()).result, Found)
    assert list(folder.entries) == [b"/a"]
    await folder.load(b"/none")
    await until(lambda: not is_open(tmp_path / "a"))


async def test_a_route_whose_disk_hangs_leaves_threads_to_other_routes(tmp_path: Path) -> None:
    folder, answers = Folder(tmp_path), threading.Event()
    hanging: Entries = {}

    def hang() -> Look:
        answers.wait()
        return Look(Nothing.MISSING, (), b"")

    waiting = [folder.cache.load(hanging, b"/%d" % number, hang) for number in range(2 * THREADS_MAX)]
    async with asyncio.timeout(PATIENCE):
        try:
            assert (await folder.load(b"/a")).result is Nothing.MISSING
        finally:
            answers.set()
        await asyncio.gather(*waiting)


@pytest.mark.parametrize("served", [".", "www"])
@pytest.mark.parametrize("path", [b"/app/alias", b"/app/run/secret", b"/single", b"/single.bak", b"/", b"/app/page"])
def test_no_link_opens_a_private_file_of_the_next_release(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, served: str, path: bytes
) -> None:
    monkeypatch.setattr(lookup, "_SETTLED_NS", 0)
    current = tmp_path / "current"
    root = tmp_path / served
    root.mkdir(exist_ok=True)
    (root / "single.bak").write_text("key")
    for name, target in {"app": current, "single": current / "key", "index.html": current / "key"}.items():
        (root / name).symlink_to(os.path.relpath(target, root))
    files = Lookup(str(root), ["index.html"], scripts=False, by_owner=True)
    private = PrivateFiles([f"{current}/key", f"{current}/run"])
    for release in (".1", ".2"):
        (tmp_path / release / "run").mkdir(parents=True)
        current.unlink(missing_ok=True)
        current.symlink_to(release)
        (current / "alias").symlink_to("key")
        for name in ("key", "run/secret", "page"):
            (current / name).write_text(name)
        look = files.find_cached(path, private) or lookup.find_public(lambda: files.find(path), private)
        assert isinstance(look.result, Found) == path.endswith(b"/page")


@pytest.mark.parametrize("step", ["_stored", "links.refused"])
def test_a_linked_file_that_is_replaced_during_its_lookup_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """It is replaced during each reading, or during the first check of the link's owner."""
    picture = tmp_path / "picture"
    picture.touch()
    (tmp_path / "www").mkdir()
    (tmp_path / "www/latest").symlink_to(picture)
    original = attrgetter(step)(lookup)

    def replace_picture(*arguments):
        if step != "_stored":
            monkeypatch.undo()
        (tmp_path / "next").touch()
        (tmp_path / "next").replace(picture)
        return original(*arguments)

    monkeypatch.setattr(f"{lookup.__name__}.{step}", replace_picture)
    files = Lookup(str(tmp_path / "www"), [], scripts=False, by_owner=True)
    look = lookup.find_public(lambda: files.find(b"/latest"), PrivateFiles([__file__]))
    assert isinstance(look.result, Found)
